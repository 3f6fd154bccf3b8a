//! API listener without TLS: HTTP over simulated TCP.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use engenho_apiserver::{Body, Listener, ServeOptions, serve_stream};
use tokio_util::sync::CancellationToken;
use turmoil::net::TcpListener;

/// Serves clients until `stop` is cancelled.
pub(crate) async fn serve(listener: TcpListener, door: Listener, stop: CancellationToken) {
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = stop.cancelled() => return,
        };
        let Ok((stream, _)) = accepted else { continue };
        let (door, stop) = (door.clone(), stop.clone());
        tokio::spawn(async move {
            // Ignore client disconnects.
            let _ = serve_stream(stream, ApiService(door), &ServeOptions::default(), stop).await;
        });
    }
}

/// Adapts the API listener's request handler to a tower service.
#[derive(Clone)]
struct ApiService(Listener);

impl tower::Service<http::Request<Body>> for ApiService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let door = self.0.clone();
        Box::pin(async move { Ok(door.handle(request, None).await) })
    }
}
