//! The HTTP proxy. This file serves a client's connection; `exchange.rs` passes each request to `route/`.

mod body;
mod claims;
mod direct;
mod exchange;
mod headers;
pub(crate) mod pool;
mod repeats;
mod reply;
pub(crate) mod route;
mod targets;
mod upstream;

use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use engenho_gateway_config::{Key, Socket};
use foundation::cork::Corked;
use foundation::task;
use http::HeaderValue;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::{Instant, interval_at, sleep, timeout};

use self::pool::Pool;
use self::route::Presented;
use self::targets::Escaping;
use crate::limits::{CANCELS_MAX, HEAD_BYTES_MAX, HEAD_TIMEOUT, Permit, STREAMS_MAX};
use crate::shared::Shared;

/// While draining, an HTTP/1 connection is closed after its next response, which announces that. Closing an idle one
/// could cross a request, so that waits for this long.
const DRAIN_IDLE: Duration = Duration::from_secs(5);
/// The same if its address is about to leave this host. The address stays for twice as long.
const LEAVING_IDLE: Duration = Duration::from_millis(200);
/// Time for an idle HTTP/2 client to react to GOAWAY.
const GOAWAY_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of one worker thread.
pub(crate) struct Worker {
    pub shared: Arc<Shared>,
    pub pool: Arc<Pool>,
}

/// One connection of a client.
pub(crate) struct Client {
    worker: Arc<Worker>,
    socket: Socket,
    address: SocketAddr,
    /// The address of this host that accepted the connection.
    local: IpAddr,
    /// True once that address is about to leave.
    is_leaving: AtomicBool,
    /// The port that the client connected to.
    port: u16,
    /// The Service that a pod has called, if the connection belongs to a contract.
    destination: Option<SocketAddr>,
    /// The values of `X-Forwarded-For` and `X-Forwarded-Port`.
    forwarded_for: HeaderValue,
    forwarded_port: HeaderValue,
    /// The listener that SNI selected; `None` without TLS.
    tls_listener: Option<Key>,
    /// Set if the handshake asked for a certificate on behalf of the rules.
    presented: Option<Box<Presented>>,
    /// Requests whose response has not ended.
    open: AtomicU32,
    /// Requests since the last check that got a response, and that the client gave up before that.
    answered: AtomicU32,
    cancelled: AtomicU32,
    is_flooding: Notify,
    _permit: Permit,
}

impl Client {
    pub(crate) fn new(
        worker: Arc<Worker>,
        socket: Socket,
        address: SocketAddr,
        local: IpAddr,
        port: u16,
        destination: Option<SocketAddr>,
        tls_listener: Option<Key>,
        presented: Option<Box<Presented>>,
        permit: Permit,
    ) -> Arc<Self> {
        let forwarded_for = HeaderValue::from_maybe_shared(bytes::Bytes::from(address.ip().to_string()));
        Arc::new(Self {
            worker,
            socket,
            address,
            local,
            is_leaving: AtomicBool::new(false),
            forwarded_for: forwarded_for.expect("an IP address is a valid header value"),
            destination,
            forwarded_port: port.into(),
            port,
            presented,
            tls_listener,
            open: AtomicU32::new(0),
            answered: AtomicU32::new(0),
            cancelled: AtomicU32::new(0),
            is_flooding: Notify::new(),
            _permit: permit,
        })
    }

    /// Returns whether the connection should close after its current requests.
    fn must_close(&self) -> bool {
        self.worker.shared.is_draining() || self.is_leaving.load(Ordering::Relaxed)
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
pub(crate) async fn serve(
    client: Arc<Client>,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    is_http2: bool,
) {
    let owner = Arc::clone(&client);
    let service = service_fn(move |request| {
        let open = OpenRequest::new(&owner);
        // Boxed, because hyper moves this future and it is large.
        Box::pin(exchange::handle(open, request))
    });
    if is_http2 {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .max_concurrent_streams(STREAMS_MAX)
            // A busy worker reads requests together with their resets. By default, h2 closes the connection after 20.
            .max_pending_accept_reset_streams(CANCELS_MAX as usize)
            .max_header_list_size(HEAD_BYTES_MAX as u32);
        let serving = Corked::drive(stream, |stream| {
            let connection = Box::pin(builder.serve_connection(TokioIo::new(stream), service));
            supervise(&client, connection, Duration::ZERO, |connection| {
                connection.graceful_shutdown()
            })
        });
        let _ = serving.await;
    } else {
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX);
        let stream = TokioIo::new(Escaping::new(stream));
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
        let leaving = async {
            owner.worker.shared.until_leaving(owner.local).await;
            owner.is_leaving.store(true, Ordering::Relaxed);
            sleep(drain_after.min(LEAVING_IDLE)).await;
        };
        tokio::select! {
            () = owner.is_flooding.notified() => Duration::ZERO,
            () = owner.idle() => GOAWAY_TIMEOUT,
            () = draining => Duration::MAX,
            () = leaving => Duration::MAX,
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

#[cfg(test)]
mod tests {
    use engenho_gateway_config::Transport;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    // Frame types, flags and error codes of RFC 9113.
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    const END_STREAM_AND_HEADERS: u8 = 5;
    const CANCEL: u32 = 8;
    const ENHANCE_YOUR_CALM: u32 = 11;
    /// `GET http://a/` in HPACK.
    const GET: &[u8] = &[0x82, 0x86, 0x84, 1, 1, b'a'];

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0, 0, u8::try_from(payload.len()).unwrap(), kind, flags];
        bytes.extend(stream.to_be_bytes());
        bytes.extend_from_slice(payload);
        bytes
    }

    /// Cancels `cancelled` requests and sends one more, all before the server reads anything. Fails with the code of
    /// the GOAWAY frame if that request gets no response.
    async fn request_after_cancelling(cancelled: u32) -> Result<(), u32> {
        let last = 2 * cancelled + 1;
        let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        sent.extend(frame(SETTINGS, 0, 0, &[]));
        for stream in (1..last).step_by(2) {
            sent.extend(frame(HEADERS, END_STREAM_AND_HEADERS, stream, GET));
            sent.extend(frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes()));
        }
        sent.extend(frame(HEADERS, END_STREAM_AND_HEADERS, last, GET));
        let (mut near, far) = tokio::io::duplex(1 << 20);
        near.write_all(&sent).await.unwrap();

        let worker = Arc::new(Worker {
            shared: Arc::default(),
            pool: Arc::default(),
        });
        let (transport, address) = (Transport::Tcp, SocketAddr::from(([192, 0, 2, 1], 80)));
        let permit = worker.shared.connections.admit(address.ip()).unwrap();
        let client = Client::new(
            worker,
            Socket { transport, address },
            address,
            address.ip(),
            80,
            None,
            None,
            None,
            permit,
        );
        tokio::spawn(serve(client, far, true));
        // The server closes an idle connection, which bounds this loop.
        loop {
            let mut head = [0_u8; 9];
            near.read_exact(&mut head).await.unwrap();
            let mut payload = vec![0_u8; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            near.read_exact(&mut payload).await.unwrap();
            match head[3] {
                HEADERS if head.ends_with(&last.to_be_bytes()) => return Ok(()),
                GOAWAY => return Err(u32::from_be_bytes(payload[4..8].try_into().unwrap())),
                _ => {}
            }
        }
    }

    #[tokio::test]
    async fn unread_cancellations_up_to_the_limit_keep_the_connection() {
        assert_eq!(request_after_cancelling(CANCELS_MAX).await, Ok(()));
    }

    #[tokio::test]
    async fn unread_cancellations_beyond_the_limit_close_the_connection() {
        assert_eq!(request_after_cancelling(CANCELS_MAX + 1).await, Err(ENHANCE_YOUR_CALM));
    }
}
