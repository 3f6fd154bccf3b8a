//! Minimal HTTP/1 server for health checks, with a bounded number and duration of connections.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foundation::task;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Maximum number of open connections that share one semaphore. Further connections wait.
pub(crate) const CONNECTIONS_MAX: usize = 128;
/// Maximum lifetime of a connection.
const CONNECTION_DEADLINE: Duration = Duration::from_secs(5);
/// Listen backlog.
const BACKLOG: i32 = 64;
/// Delay after a failure to accept a connection.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A response with its whole body.
pub(crate) type Response = hyper::Response<Full<Bytes>>;

/// Listens on one address. The unspecified IPv6 address also accepts IPv4.
pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Listens on all addresses, of both IP families if the kernel has both.
pub(crate) fn listen_everywhere(port: u16) -> io::Result<TcpListener> {
    listen((Ipv6Addr::UNSPECIFIED, port).into()).or_else(|_| listen((Ipv4Addr::UNSPECIFIED, port).into()))
}

/// Answers one request on each connection until dropped. `respond` gets the request's path.
pub(crate) async fn serve<F>(listener: TcpListener, connections: Arc<Semaphore>, respond: F)
where
    F: Fn(&str) -> Response + Clone + Send + Sync + 'static,
{
    let mut answering = JoinSet::new();
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::debug!(%error, "failed to accept a health check connection");
                tokio::time::sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let Ok(permit) = connections.clone().acquire_owned().await else {
            return;
        };
        while answering.try_join_next().is_some() {}
        let respond = respond.clone();
        let service = service_fn(move |request: Request<hyper::body::Incoming>| {
            std::future::ready(Ok::<_, Infallible>(respond(request.uri().path())))
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        let serving = async move {
            // A slower client gets no response.
            let _ = tokio::time::timeout(CONNECTION_DEADLINE, connection).await;
            drop(permit);
        };
        task::isolated("kube-proxy health check connection", serving).spawn_in(&mut answering);
    }
}

/// A plain text response.
pub(crate) fn text(status: StatusCode, body: &'static str) -> Response {
    response(status, "text/plain; charset=utf-8", body.into())
}

/// A JSON response to a health check: 200 if healthy, else 503.
pub(crate) fn health(is_healthy: bool, json: String) -> Response {
    let status = match is_healthy {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    response(status, "application/json", json.into())
}

fn response(status: StatusCode, content_type: &'static str, body: Bytes) -> Response {
    let mut response = Response::new(Full::new(body));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
