//! One worker's connections to backends.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};

use foundation::task;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::body::{Progress, Upload};
use super::direct::{self, Stream};
use crate::hash::HashMap;
use crate::limits::{HANDSHAKE_TIMEOUT, HEAD_BYTES_MAX, RESPONSE_HEAD_BYTES_MAX, STALL_TIMEOUT};
use crate::liveness::{Link, Links, Watched};
use crate::tables::avoided::Avoided;
use crate::tcp::{allow_stall, connect};
use crate::tls::{BackendVerifier, Certificate};
use crate::unverified;

/// Time for which an unused HTTP/1 connection is kept. It is below the 5 s after which Node.js and Apache close theirs,
/// because a request that crosses such a close cannot always be repeated.
const IDLE_MAX: Duration = Duration::from_secs(4);
/// The same for HTTP/2, where servers announce a close.
const SHARED_IDLE_MAX: Duration = Duration::from_secs(60);
/// Least time between two searches for unused connections to close.
const SWEEP_PAUSE: Duration = Duration::from_millis(50);
/// Unused HTTP/1 connections of one kind to one endpoint.
const IDLE_PER_ENDPOINT_MAX: usize = 512;
/// Concurrent streams that an HTTP/2 connection gets before another one is opened. Servers allow at least 100.
const STREAMS_PER_CONNECTION: usize = 100;

/// The protocol towards a backend.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub http2: bool,
    pub tls: Option<(Arc<BackendVerifier>, Option<Certificate>)>,
    pub timeout: Duration,
    /// Time for which the backend may accept nothing of a request's body; `None` for the idle timeout.
    pub send_ms: Option<u64>,
    /// The rule's longest timeout. The kernel must not end a stalled connection before it.
    pub patience_ms: u64,
}

/// The endpoint, the ids of the TLS settings, [`Dialer::patience_ms`], and whether the connection is [`direct`].
type PoolKey = (SocketAddr, u64, u64, u64, bool);

impl Dialer {
    fn key(&self, endpoint: SocketAddr, is_direct: bool) -> PoolKey {
        let Some((verifier, identity)) = &self.tls else {
            return (endpoint, 0, 0, self.patience_ms, is_direct);
        };
        (
            endpoint,
            verifier.id,
            identity.as_ref().map_or(0, |identity| identity.id),
            self.patience_ms,
            is_direct,
        )
    }

    async fn dial(&self, links: &Links, endpoint: SocketAddr, is_direct: bool) -> io::Result<(Sender, Arc<Link>)> {
        let (link, stream): (_, Box<dyn Stream>) = match &self.tls {
            None => {
                let stream = links.watch(endpoint, self.connect(endpoint).await?);
                (stream.link(), Box::new(stream))
            }
            Some((verifier, identity)) => {
                // Boxed, because a TLS handshake is large.
                let stream = Box::pin(self.secure(links, endpoint, verifier, identity.as_ref())).await?;
                (stream.get_ref().0.link(), stream)
            }
        };
        let sender = self.handshake(stream, is_direct).await.map_err(io::Error::other)?;
        Ok((sender, link))
    }

    async fn secure(
        &self,
        links: &Links,
        endpoint: SocketAddr,
        verifier: &Arc<BackendVerifier>,
        identity: Option<&Certificate>,
    ) -> io::Result<Box<TlsStream<Watched>>> {
        let config = verifier.client_config(identity, self.http2).map_err(io::Error::other)?;
        let mut secured = self.connect_tls(links, endpoint, verifier, config).await;
        if secured.as_ref().is_err_and(unverified::is_refusal) {
            let config = verifier.p521_config(identity, self.http2).map_err(io::Error::other)?;
            secured = self.connect_tls(links, endpoint, verifier, config).await;
        }
        secured
    }

    async fn connect(&self, endpoint: SocketAddr) -> io::Result<TcpStream> {
        let stream = connect(endpoint, self.timeout).await?;
        let stall = Duration::from_millis(self.patience_ms.saturating_add(1_000));
        if stall > STALL_TIMEOUT {
            allow_stall(&stream, stall)?;
        }
        Ok(stream)
    }

    async fn connect_tls(
        &self,
        links: &Links,
        endpoint: SocketAddr,
        verifier: &BackendVerifier,
        config: ClientConfig,
    ) -> io::Result<Box<TlsStream<Watched>>> {
        let stream = links.watch(endpoint, self.connect(endpoint).await?);
        let name = verifier
            .server_name()
            .unwrap_or_else(|| ServerName::from(endpoint.ip()));
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream);
        Ok(Box::new(tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await??))
    }

    async fn handshake(&self, stream: Box<dyn Stream>, is_direct: bool) -> hyper::Result<Sender> {
        if is_direct {
            return Ok(Sender::Direct(Box::new(direct::Connection::new(stream))));
        }
        let stream = TokioIo::new(stream);
        if self.http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            let (sender, connection) = builder
                .max_header_list_size(HEAD_BYTES_MAX as u32)
                .handshake(stream)
                .await?;
            task::isolated("gateway HTTP/2 backend connection", connection).spawn();
            return Ok(Sender::Http2(sender, Arc::default()));
        }
        let (sender, connection) = http1::Builder::new()
            .max_buf_size(RESPONSE_HEAD_BYTES_MAX)
            .handshake(stream)
            .await?;
        task::isolated("gateway HTTP/1 backend connection", connection.with_upgrades()).spawn();
        Ok(Sender::Http1(sender))
    }
}

/// A connection that can take a request.
pub(crate) enum Sender {
    Direct(Box<direct::Connection>),
    Http1(http1::SendRequest<Upload>),
    /// The reference count tells how many streams are open.
    Http2(http2::SendRequest<Upload>, Arc<()>),
}

impl Sender {
    /// Returns true for an HTTP/1 connection that may wait for another request.
    fn is_reusable(&mut self, waker: &Waker) -> bool {
        match self {
            Self::Direct(connection) => connection.is_reusable(waker),
            Self::Http1(sender) => !sender.is_closed(),
            Self::Http2(..) => false,
        }
    }
}

/// A connection that a request is using.
pub(crate) struct Lease {
    pool: Arc<Pool>,
    key: PoolKey,
    pub sender: Sender,
    pub link: Arc<Link>,
    /// True if an earlier request used it, so that the backend may have closed it meanwhile.
    pub is_reused: bool,
    pub upload: Option<Arc<Progress>>,
}

impl Lease {
    /// Returns the connection to the pool. Call it once the whole response has been read.
    pub(crate) fn release(mut self) {
        let is_sent = self
            .upload
            .is_none_or(|upload| upload.has_ended.load(Ordering::Relaxed));
        if is_sent && self.sender.is_reusable(&self.pool.waker) {
            let mut idle = self.pool.idle.lock();
            if idle.is_empty() {
                self.pool.has_first.notify_one();
            }
            let idle = idle.entry(self.key).or_default();
            if idle.len() < IDLE_PER_ENDPOINT_MAX {
                idle.push((self.sender, self.link, Instant::now()));
            }
        }
    }
}

struct Multiplexed {
    sender: http2::SendRequest<Upload>,
    link: Arc<Link>,
    streams: Arc<()>,
    used: Instant,
}

/// The signal that a backend has closed an unused direct connection, which has no task that would notice.
#[derive(Default)]
struct Closed(Notify);

impl Wake for Closed {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

pub(crate) struct Pool {
    pub avoided: Arc<Avoided>,
    pub links: Links,
    idle: Mutex<HashMap<PoolKey, Vec<(Sender, Arc<Link>, Instant)>>>,
    shared: Mutex<HashMap<PoolKey, Vec<Multiplexed>>>,
    /// Notified when `idle` or `shared` may have been empty, and gains a connection.
    has_first: Notify,
    closed: Arc<Closed>,
    /// The waker of `closed`.
    waker: Waker,
}

impl Default for Pool {
    fn default() -> Self {
        Self::new(Arc::default())
    }
}

impl Pool {
    pub(crate) fn new(avoided: Arc<Avoided>) -> Self {
        let closed = Arc::<Closed>::default();
        Self {
            avoided,
            links: Links::default(),
            idle: Mutex::default(),
            shared: Mutex::default(),
            has_first: Notify::new(),
            waker: Arc::clone(&closed).into(),
            closed,
        }
    }

    /// Returns an open connection to an endpoint, if there is one.
    pub(crate) async fn reuse(
        self: &Arc<Self>,
        dialer: &Dialer,
        endpoint: SocketAddr,
        is_direct: bool,
    ) -> Option<Lease> {
        let key = dialer.key(endpoint, is_direct);
        let (sender, link) = match dialer.http2 {
            true => self.share(&key),
            false => self.take_idle(&key).await,
        }?;
        Some(self.lend(key, sender, link, true))
    }

    /// Returns a connection to an endpoint. With `is_fresh`, it is a new one.
    pub(crate) async fn lease(
        self: &Arc<Self>,
        dialer: &Dialer,
        endpoint: SocketAddr,
        is_direct: bool,
        is_fresh: bool,
    ) -> io::Result<Lease> {
        if !is_fresh && let Some(lease) = self.reuse(dialer, endpoint, is_direct).await {
            return Ok(lease);
        }
        let (sender, link) = dialer.dial(&self.links, endpoint, is_direct).await?;
        let key = dialer.key(endpoint, is_direct);
        if let Sender::Http2(sender, streams) = &sender {
            self.shared.lock().entry(key).or_default().push(Multiplexed {
                sender: sender.clone(),
                link: Arc::clone(&link),
                streams: Arc::clone(streams),
                used: Instant::now(),
            });
            self.has_first.notify_one();
        }
        Ok(self.lend(key, sender, link, false))
    }

    fn lend(self: &Arc<Self>, key: PoolKey, sender: Sender, link: Arc<Link>, is_reused: bool) -> Lease {
        Lease {
            pool: Arc::clone(self),
            key,
            sender,
            link,
            is_reused,
            upload: None,
        }
    }

    async fn take_idle(&self, key: &PoolKey) -> Option<(Sender, Arc<Link>)> {
        loop {
            let (mut sender, link, since) = self.idle.lock().get_mut(key)?.pop()?;
            let is_ready = since.elapsed() < IDLE_MAX
                && match &mut sender {
                    // The connection's task may not have seen the end of the last response yet.
                    Sender::Http1(sender) => sender.ready().await.is_ok(),
                    other => other.is_reusable(&self.waker),
                };
            if is_ready {
                return Some((sender, link));
            }
        }
    }

    fn share(&self, key: &PoolKey) -> Option<(Sender, Arc<Link>)> {
        let mut shared = self.shared.lock();
        let all = shared.get_mut(key)?;
        all.retain(|connection| !connection.sender.is_closed());
        let found = all.iter_mut().find(|connection| {
            Arc::strong_count(&connection.streams) <= STREAMS_PER_CONNECTION && !connection.link.is_silent()
        })?;
        found.used = Instant::now();
        let sender = Sender::Http2(found.sender.clone(), Arc::clone(&found.streams));
        Some((sender, Arc::clone(&found.link)))
    }

    /// Closes unused connections. Never returns.
    pub(crate) async fn close_idle(self: Arc<Self>) {
        loop {
            while self.idle.lock().is_empty() && self.shared.lock().is_empty() {
                self.has_first.notified().await;
            }
            if tokio::time::timeout(IDLE_MAX, self.closed.0.notified()).await.is_ok() {
                tokio::time::sleep(SWEEP_PAUSE).await;
            }
            self.idle.lock().retain(|_, all| {
                all.retain_mut(|(sender, _, since)| since.elapsed() < IDLE_MAX && sender.is_reusable(&self.waker));
                !all.is_empty()
            });
            self.shared.lock().retain(|_, all| {
                all.retain(|connection| connection.used.elapsed() < SHARED_IDLE_MAX);
                !all.is_empty()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unused_connection_is_closed_soon_after_the_backend_closes_it() {
        let (pool, (near, mut far)) = (Arc::<Pool>::default(), tokio::io::duplex(1_024));
        let mut connection = Box::new(direct::Connection::new(Box::new(near)));
        far.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        connection.send(&http::Request::default()).await.unwrap();
        let lease = Lease {
            pool: Arc::clone(&pool),
            key: (SocketAddr::from(([192, 0, 2, 1], 80)), 0, 0, 0, true),
            sender: Sender::Direct(connection),
            link: Arc::default(),
            is_reused: false,
            upload: None,
        };
        tokio::spawn(pool.close_idle());
        // The sweeper has gone to sleep on an empty pool.
        tokio::time::sleep(IDLE_MAX / 2).await;
        lease.release();
        let started = tokio::time::Instant::now();
        far.shutdown().await.unwrap();
        far.read_to_end(&mut Vec::new()).await.unwrap();
        assert_eq!(started.elapsed(), SWEEP_PAUSE);
    }

    #[tokio::test]
    async fn kernel_waits_longer_than_the_rule() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (patience_ms, seconds) in [(0, 60), (60_000, 61), (600_000, 601)] {
            let dialer = Dialer {
                http2: false,
                tls: None,
                timeout: STALL_TIMEOUT,
                send_ms: None,
                patience_ms,
            };
            let stream = dialer.connect(listener.local_addr().unwrap()).await.unwrap();
            let stall = socket2::SockRef::from(&stream).tcp_user_timeout().unwrap();
            assert_eq!(stall, Some(Duration::from_secs(seconds)));
        }
    }
}
