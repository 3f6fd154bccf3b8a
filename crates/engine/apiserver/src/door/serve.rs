//! HTTP over one stream, whatever carries it: TLS at the door, a mesh stream, a pipe in a test.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::GracefulConnection;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tower::util::BoxCloneService;
use tower_service::Service;

use super::cork::Corked;
use super::io::PoliteIo;
use crate::protocol::body::{Body, BoxError, boxed};

/// Bounds of one connection.
#[derive(Debug, Clone)]
pub struct ServeOptions {
    /// For how long a peer may take to send a request's head, or stay idle between two (HTTP/1).
    pub head_timeout: Duration,
    /// Bytes of a request's head at most.
    pub head_bytes_max: usize,
    /// Requests at once on one HTTP/2 connection.
    pub streams_max: u32,
    /// Interval of HTTP/2 pings, by which dead peers are found.
    pub ping_interval: Duration,
    /// For how long requests may finish when the connection is told to stop.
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

/// Which HTTP the peer speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
    /// Told by the first bytes.
    Unknown,
}

/// Serves HTTP/1.1 or HTTP/2 (told apart by the first bytes) over `stream` until the peer leaves or `stop`;
/// then requests may finish within the drain timeout.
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
    )
}

/// Has `speak` serve HTTP/2 over `stream`: what it writes at about the same time leaves together.
pub fn serve_corked(
    stream: Box<dyn Connection>,
    options: &ServeOptions,
    speak: impl FnOnce(Box<dyn Connection>) -> Serving + Send + 'static,
) -> Serving {
    Corked::drive(polite(stream, options), |stream| speak(Box::new(stream)))
        .map(|ended| ended?)
        .boxed()
}

fn polite(stream: Box<dyn Connection>, options: &ServeOptions) -> PoliteIo<Box<dyn Connection>> {
    PoliteIo::new(stream, options.head_timeout, Duration::from_secs(2))
}

/// A stream of any kind.
pub trait Connection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Connection for S {}

/// With one type of stream and one of service, HTTP is compiled once.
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

pub(super) fn serve(
    stream: Box<dyn Connection>,
    service: AnyService,
    protocol: Protocol,
    options: ServeOptions,
    stop: CancellationToken,
) -> Serving {
    let bounds = options.clone();
    let speak = move |stream| speak(stream, Boxing(service), protocol, options, stop);
    match protocol {
        Protocol::Http2 => serve_corked(stream, &bounds, speak),
        // These may be upgraded, and then the stream is somebody else's.
        Protocol::Http1 | Protocol::Unknown => speak(Box::new(polite(stream, &bounds))),
    }
}

fn speak(
    stream: Box<dyn Connection>,
    service: Boxing,
    protocol: Protocol,
    options: ServeOptions,
    stop: CancellationToken,
) -> Serving {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(options.head_timeout)
        .max_buf_size(options.head_bytes_max)
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(options.streams_max)
        // After a pause a client may have given up all its requests.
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
    until(connection.into_owned(), stop, options.drain_timeout)
}

fn until<C: GracefulConnection<Error: Send> + Send + 'static>(
    connection: C,
    stop: CancellationToken,
    drain_timeout: Duration,
) -> BoxFuture<'static, Result<(), C::Error>> {
    Box::pin(async move {
        let mut connection = std::pin::pin!(connection);
        if let Some(ended) = stop.run_until_cancelled(connection.as_mut()).await {
            return ended;
        }
        connection.as_mut().graceful_shutdown();
        tokio::time::timeout(drain_timeout, connection).await.unwrap_or(Ok(()))
    })
}
