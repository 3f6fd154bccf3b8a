//! The HTTP proxy. This file serves a client's connection; `exchange.rs` passes each request to `route/`.

mod body;
mod claims;
mod exchange;
mod headers;
pub mod pool;
mod reply;
pub mod route;
mod upstream;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use engenho_gateway_config::{Key, Socket};
use foundation::task;
use http::HeaderValue;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::{Instant, interval_at, sleep, timeout};

use self::pool::Pool;
use crate::limits::{CANCELS_MAX, HEAD_BYTES_MAX, HEAD_TIMEOUT, Permit, STREAMS_MAX};
use crate::shared::Shared;

/// While draining, an HTTP/1 connection is closed after its next response, which announces that. Closing an idle one
/// could cross a request, so that waits for this long.
const DRAIN_IDLE: Duration = Duration::from_secs(5);
/// Time for an idle HTTP/2 client to react to GOAWAY.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of one worker thread.
pub struct Worker {
    pub shared: Arc<Shared>,
    pub pool: Arc<Pool>,
}

/// One connection of a client.
pub struct Client {
    worker: Arc<Worker>,
    socket: Socket,
    address: SocketAddr,
    /// The Service that a pod has called, if the connection belongs to a contract.
    destination: Option<SocketAddr>,
    /// The values of `X-Forwarded-For` and `X-Forwarded-Port`.
    forwarded_for: HeaderValue,
    forwarded_port: HeaderValue,
    /// The listener that SNI selected; `None` without TLS.
    tls_listener: Option<Key>,
    /// Requests whose response has not ended.
    open: AtomicU32,
    /// Requests since the last check that got a response, and that the client gave up before that.
    answered: AtomicU32,
    cancelled: AtomicU32,
    is_flooding: Notify,
    _permit: Permit,
}

impl Client {
    pub fn new(
        worker: Arc<Worker>,
        socket: Socket,
        address: SocketAddr,
        destination: Option<SocketAddr>,
        tls_listener: Option<Key>,
        permit: Permit,
    ) -> Arc<Self> {
        let forwarded_for = HeaderValue::from_maybe_shared(bytes::Bytes::from(address.ip().to_string()));
        Arc::new(Self {
            worker,
            socket,
            address,
            forwarded_for: forwarded_for.expect("an IP address is a valid header value"),
            destination,
            forwarded_port: destination.unwrap_or(socket.address).port().into(),
            tls_listener,
            open: AtomicU32::new(0),
            answered: AtomicU32::new(0),
            cancelled: AtomicU32::new(0),
            is_flooding: Notify::new(),
            _permit: permit,
        })
    }

    /// Completes when a whole interval has passed without a request.
    async fn idle(&self) {
        let mut checks = interval_at(Instant::now() + HEAD_TIMEOUT, HEAD_TIMEOUT);
        loop {
            checks.tick().await;
            self.cancelled.store(0, Ordering::Relaxed);
            if self.answered.swap(0, Ordering::Relaxed) == 0 && self.open.load(Ordering::Relaxed) == 0 {
                return;
            }
        }
    }
}

/// Counts a request as open until it is dropped, which is at the end of the response.
struct OpenRequest {
    client: Arc<Client>,
    is_answered: bool,
}

impl OpenRequest {
    fn new(client: &Arc<Client>) -> Self {
        client.open.fetch_add(1, Ordering::Relaxed);
        Self {
            client: Arc::clone(client),
            is_answered: false,
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let client = &self.client;
        client.open.fetch_sub(1, Ordering::Relaxed);
        if self.is_answered {
            client.answered.fetch_add(1, Ordering::Relaxed);
        } else if client.cancelled.fetch_add(1, Ordering::Relaxed)
            > CANCELS_MAX.saturating_add(client.answered.load(Ordering::Relaxed))
        {
            client.is_flooding.notify_one();
        }
    }
}

/// Serves HTTP on a connection until it ends.
pub async fn serve(client: Arc<Client>, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static, is_http2: bool) {
    let (stream, owner) = (TokioIo::new(stream), Arc::clone(&client));
    let service = service_fn(move |request| {
        let open = OpenRequest::new(&owner);
        // Boxed, because hyper moves this future and it is large.
        Box::pin(async move { Ok::<_, Infallible>(exchange::handle(open, request).await) })
    });
    if is_http2 {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEAD_BYTES_MAX as u32);
        let connection = Box::pin(builder.serve_connection(stream, service));
        supervise(&client, connection, Duration::ZERO, |connection| {
            connection.graceful_shutdown()
        })
        .await;
    } else {
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX);
        let connection = Box::pin(builder.serve_connection(stream, service).with_upgrades());
        supervise(&client, connection, DRAIN_IDLE, |connection| {
            connection.graceful_shutdown()
        })
        .await;
    }
}

/// Drives a connection, and ends it when it is idle, floods the gateway, or must drain.
async fn supervise<C: Future>(
    client: &Arc<Client>,
    mut connection: Pin<Box<C>>,
    drain_after: Duration,
    shut_down: fn(Pin<&mut C>),
) {
    let owner = Arc::clone(client);
    // A task of its own, so that the connection's many wakeups do not poll these futures.
    let watching = async move {
        let draining = async {
            owner.worker.shared.draining.cancelled().await;
            sleep(drain_after).await;
        };
        tokio::select! {
            () = owner.is_flooding.notified() => Duration::ZERO,
            () = owner.idle() => GOAWAY_TIMEOUT,
            () = draining => Duration::MAX,
        }
    };
    let watchdog = task::isolated("gateway connection watchdog", watching).spawn();
    let watchdog = pin!(tokio_util::task::AbortOnDropHandle::new(watchdog));
    let grace = tokio::select! {
        biased;
        grace = watchdog => grace.unwrap_or_default(),
        _ = &mut connection => return,
    };
    shut_down(connection.as_mut());
    // A request may have arrived just before the shutdown.
    while timeout(grace, &mut connection).await.is_err() && !grace.is_zero() && client.open.load(Ordering::Relaxed) > 0
    {
    }
}
