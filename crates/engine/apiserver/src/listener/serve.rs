//! HTTP/1.1 and HTTP/2 server over any byte stream: a TLS connection, a mesh stream or a pipe in a test.

use std::convert::Infallible;
use std::time::Duration;

use foundation::cork::Corked;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::GracefulConnection;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tower::util::BoxCloneService;
use tower_service::Service;

use super::io::LingeringIo;
use crate::flowcontrol::pacing::PacedExecutor;
use crate::protocol::body::{Body, BoxError, boxed};

/// Limits of one connection.
#[derive(Debug, Clone)]
pub struct ServeOptions {
    /// Timeout for receiving a request's headers, and HTTP/1 idle timeout.
    pub head_timeout: Duration,
    /// Maximum size of a request's headers.
    pub head_bytes_max: usize,
    /// Maximum number of concurrent streams of an HTTP/2 connection.
    pub streams_max: u32,
    /// Interval of the HTTP/2 keep-alive pings that detect dead peers.
    pub ping_interval: Duration,
    /// Time for requests to finish during a graceful shutdown.
    pub drain_timeout: Duration,
}

impl Default for ServeOptions {
    fn default() -> Self {
        Self {
            head_timeout: Duration::from_secs(60),
            head_bytes_max: 1 << 20,
            streams_max: 1000,
            ping_interval: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(10),
        }
    }
}

/// HTTP version of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
    /// Detected from the first bytes.
    Unknown,
}

/// Serves HTTP/1.1 or HTTP/2, detected from the first bytes, until the peer disconnects or `stop` is cancelled.
/// Requests then have the drain timeout to finish.
pub fn serve_stream<S>(
    stream: impl Connection + 'static,
    service: S,
    options: &ServeOptions,
    stop: CancellationToken,
) -> Serving
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send + 'static>
        + Clone
        + Send
        + 'static,
{
    serve(
        Box::new(stream),
        BoxCloneService::new(service),
        Protocol::Unknown,
        options.clone(),
        stop,
        CancellationToken::new(),
    )
}

/// Runs the HTTP/2 server `speak` over `stream` with write coalescing.
pub fn serve_corked(
    stream: Box<dyn Connection>,
    options: &ServeOptions,
    speak: impl FnOnce(Box<dyn Connection>) -> Serving + Send + 'static,
) -> Serving {
    Corked::drive(lingering(stream, options), |stream| speak(Box::new(stream)))
        .map(|ended| ended?)
        .boxed()
}

fn lingering(stream: Box<dyn Connection>, options: &ServeOptions) -> LingeringIo<Box<dyn Connection>> {
    LingeringIo::new(stream, options.head_timeout, Duration::from_secs(2))
}

/// Any bidirectional byte stream.
pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Connection for S {}

/// Type-erased service. With one stream type and one service type, hyper's server is compiled once.
type AnyService = BoxCloneService<Request<Body>, Response<Body>, Infallible>;
type Serving = BoxFuture<'static, Result<(), BoxError>>;

/// Boxes the body of each request.
#[derive(Clone)]
struct Boxing(AnyService);

impl Service<Request<hyper::body::Incoming>> for Boxing {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, cx: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Infallible>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<hyper::body::Incoming>) -> Self::Future {
        self.0.call(request.map(boxed))
    }
}

/// Serves a connection. After `go_away`, it takes no new requests, but open ones have no time limit.
pub(super) fn serve(
    stream: Box<dyn Connection>,
    service: AnyService,
    protocol: Protocol,
    options: ServeOptions,
    stop: CancellationToken,
    go_away: CancellationToken,
) -> Serving {
    let bounds = options.clone();
    let speak = move |stream| speak(stream, Boxing(service), protocol, options, stop, go_away);
    match protocol {
        Protocol::Http2 => serve_corked(stream, &bounds, speak),
        // No coalescing: an HTTP/1 upgrade hands the stream to another task.
        Protocol::Http1 | Protocol::Unknown => speak(Box::new(lingering(stream, &bounds))),
    }
}

fn speak(
    stream: Box<dyn Connection>,
    service: Boxing,
    protocol: Protocol,
    options: ServeOptions,
    stop: CancellationToken,
    go_away: CancellationToken,
) -> Serving {
    let mut builder = auto::Builder::new(PacedExecutor);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(options.head_timeout)
        .max_buf_size(options.head_bytes_max)
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(options.streams_max)
        // After a pause, a client may have reset all its streams at once.
        .max_pending_accept_reset_streams(options.streams_max as usize)
        .max_header_list_size(u32::try_from(options.head_bytes_max).unwrap_or(u32::MAX))
        .keep_alive_interval(options.ping_interval)
        .keep_alive_timeout(options.ping_interval)
        .initial_stream_window_size(256 * 1024)
        .initial_connection_window_size(2 * 1024 * 1024);
    let builder = match protocol {
        Protocol::Http1 => builder.http1_only(),
        Protocol::Http2 => builder.http2_only(),
        Protocol::Unknown => builder,
    };
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), TowerToHyperService::new(service));
    until(connection.into_owned(), stop, go_away, options.drain_timeout)
}

fn until<C: GracefulConnection<Error: Send> + Send + 'static>(
    connection: C,
    stop: CancellationToken,
    go_away: CancellationToken,
    drain_timeout: Duration,
) -> BoxFuture<'static, Result<(), C::Error>> {
    Box::pin(async move {
        let mut connection = std::pin::pin!(connection);
        let serving = async {
            if let Some(ended) = go_away.run_until_cancelled(connection.as_mut()).await {
                return ended;
            }
            connection.as_mut().graceful_shutdown();
            connection.as_mut().await
        };
        if let Some(ended) = stop.run_until_cancelled(serving).await {
            return ended;
        }
        connection.as_mut().graceful_shutdown();
        tokio::time::timeout(drain_timeout, connection).await.unwrap_or(Ok(()))
    })
}
