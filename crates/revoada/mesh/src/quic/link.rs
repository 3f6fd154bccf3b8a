//! One established connection to a peer: opens and accepts streams, and carries gossip.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use foundation::task;
use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, RecvStream, SendDatagramError, SendStream, VarInt};
use revoada_core::MemberId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tracing::debug;

use super::keep_alive::{Activity, Frames, Verdict};
use super::paths::{Paths, ends};
use crate::error::{MeshError, Refusal};
use crate::mesh::{GOSSIP_MESSAGE_BYTES_MAX, HEARTBEAT_RTT_MAX, IncomingStream};
use crate::report::{LinkPath, LinkReport};
use crate::router::{HeartbeatKind, NewSession, PathStatus, SessionId};
use crate::stream::{MeshStream, StreamClass};

/// TLS exporter label (RFC 8446, section 7.5) of the secret from which the router derives its keys.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-engenho-mesh-frames-1";
/// QUIC priority of Raft and gossip streams, which are sent before all others.
const URGENT: i32 = 1;
/// First byte of each datagram and unidirectional stream.
const KIND_GOSSIP: u8 = 1;
/// The only byte of a datagram that just asks for an acknowledgement.
const KIND_PING: u8 = 0;
/// The close code of a silent link. It is no [`Refusal`].
const CODE_SILENT: u32 = 0;
/// Timeout for the first byte of a stream, or for a whole gossip message.
const FIRST_BYTES_DEADLINE: Duration = Duration::from_secs(3);
/// Time that an incoming stream waits for the higher layer to accept it.
const ACCEPT_DEADLINE: Duration = Duration::from_secs(10);
/// Time that a superseded connection stays open after its last stream ends, so that sent data arrives.
const LINGER: Duration = Duration::from_secs(1);
/// Maximum time that a superseded connection stays open.
const DRAIN_DEADLINE: Duration = Duration::from_secs(15);

/// The properties that break the tie between duplicate connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkOrigin {
    /// The member that dialled.
    pub(crate) dialled_by: MemberId,
    /// The peer's boot id.
    pub(crate) peer_boot: u64,
    /// True if it was dialled through a relay.
    pub(crate) is_circuit: bool,
}

/// The remote address of a direct link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerAddress {
    pub(crate) address: SocketAddr,
    /// True if it belongs to a NAT, and not to the peer's host.
    pub(crate) is_mapped: bool,
}

/// Queues for the streams, gossip messages and Raft heartbeats from peers.
#[derive(Clone)]
pub(crate) struct Inbox {
    pub(crate) streams: mpsc::Sender<IncomingStream>,
    pub(crate) gossip: mpsc::Sender<(MemberId, Bytes)>,
    pub(crate) heartbeats: mpsc::Sender<(MemberId, Bytes)>,
}

/// An established connection.
pub(crate) struct Link {
    pub(crate) peer: MemberId,
    pub(crate) origin: LinkOrigin,
    pub(crate) connection: Connection,
    pub(crate) session: SessionId,
    paths: Arc<Paths>,
    /// The cluster epoch that both sides agreed on in the hello exchange.
    epoch: u64,
    streams: AtomicUsize,
    /// See [`MeshStream::draining`].
    is_draining: Arc<AtomicBool>,
    activity: Mutex<Activity>,
    has_expired: AtomicBool,
}

impl Link {
    /// Creates the link and its session in the router. Returns `None` if the router refuses the connection's circuit.
    pub(crate) fn new(
        peer: MemberId,
        origin: LinkOrigin,
        epoch: u64,
        connection: Connection,
        paths: Arc<Paths>,
        is_preferred_relay: bool,
    ) -> Option<Arc<Self>> {
        let mut secret = [0; 32];
        connection
            .export_keying_material(&mut secret, EXPORTER_LABEL, &[])
            .ok()?;
        let session = NewSession {
            peer,
            is_preferred_relay,
            secret,
            is_dialler: origin.dialled_by != peer,
            ends: ends(connection.remote_address(), connection.local_ip()),
        };
        Some(Arc::new(Self {
            peer,
            origin,
            connection,
            session: paths.with(|router| router.open(&session))?,
            paths,
            epoch,
            streams: AtomicUsize::new(0),
            is_draining: Arc::default(),
            activity: Mutex::new(Activity::new(Instant::now())),
            has_expired: AtomicBool::new(false),
        }))
    }

    fn path_status(&self) -> Option<PathStatus> {
        let mut status = self.paths.with(|router| router.status(self.session))?;
        if !self.origin.is_circuit {
            let address = ends(self.connection.remote_address(), None).remote;
            status.path = LinkPath::Direct { address };
        }
        Some(status)
    }

    /// Returns the address that this link sends to, unless it is relayed.
    pub(crate) fn address(&self) -> Option<PeerAddress> {
        let status = self.path_status()?;
        let LinkPath::Direct { address } = status.path else {
            return None;
        };
        Some(PeerAddress {
            address,
            is_mapped: status.is_peer_mapped,
        })
    }

    pub(crate) fn report(&self) -> Option<LinkReport> {
        let status = self.path_status()?;
        Some(LinkReport {
            is_translated: status.is_translated,
            carries_datagrams: status.is_confirmed,
            ..LinkReport::new(self.peer, status.path, self.connection.rtt())
        })
    }

    /// Gives the router the connection's current address, because quinn does not announce a migration.
    pub(crate) fn follow_migration(&self) {
        if !self.origin.is_circuit {
            let ends = ends(self.connection.remote_address(), self.connection.local_ip());
            self.paths.with(|router| router.follow(self.session, ends));
        }
    }

    /// Closes the connection if it was established in an epoch other than `epoch`, and returns true if so. On the next
    /// dial, the side that is behind gets the proof.
    pub(crate) fn close_unless_of(&self, epoch: u64) -> bool {
        let over = self.epoch != epoch && self.is_open();
        if over {
            self.close(
                Refusal::Fenced,
                &format!("the cluster is at epoch {epoch}, connect again"),
            );
        }
        over
    }

    pub(crate) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    pub(crate) fn close(&self, refusal: Refusal, reason: &str) {
        self.connection
            .close(VarInt::from_u32(refusal.code()), reason.as_bytes());
    }

    pub(crate) async fn open(self: &Arc<Self>, class: StreamClass) -> Result<MeshStream, MeshError> {
        let lost = |cause: String| MeshError::Lost { peer: self.peer, cause };
        let (mut send, recv) = self
            .connection
            .open_bi()
            .await
            .map_err(|error| lost(error.to_string()))?;
        prioritize(&send, class);
        send.write_all(&[class.to_byte()])
            .await
            .map_err(|error| lost(error.to_string()))?;
        let stream = MeshStream::new(LinkStream::new(self.clone(), send, recv));
        Ok(stream.with_draining(Arc::clone(&self.is_draining)))
    }

    /// Records QUIC's activity. Returns the address that it sends to, if it is fast enough for heartbeats and not stalled.
    fn heartbeat_address(&self, now: Instant) -> Option<SocketAddr> {
        let mut activity = self.activity.lock();
        let stats = self.connection.stats();
        activity.observe(Frames::of(&stats), now);
        let is_prompt = stats.path.rtt <= HEARTBEAT_RTT_MAX && !activity.is_stalled(now);
        is_prompt.then(|| ends(self.connection.remote_address(), None).remote)
    }

    /// Sends a message past QUIC. Returns false if this link cannot carry it now.
    pub(crate) fn heartbeat(&self, kind: HeartbeatKind, message: &[u8]) -> bool {
        let send = |to| {
            self.paths
                .with(|router| router.send_heartbeat(self.session, to, kind, message))
        };
        self.heartbeat_address(Instant::now()).and_then(send).is_some()
    }

    /// Sends the keep-alives that are due, or closes the link if it is silent. Returns the time of its expiry if that
    /// is near.
    pub(super) fn keep_alive(&self, now: Instant) -> Option<Instant> {
        if self.origin.is_circuit || !self.is_open() {
            return None;
        }
        let send = |to| self.paths.with(|router| router.keep_alive(self.session, to));
        let heartbeat_age = self.heartbeat_address(now).and_then(send);
        let rtt = self.connection.rtt();
        let verdict = self.activity.lock().check(heartbeat_age, rtt, now);
        match verdict {
            Verdict::Alive => None,
            Verdict::Ping(expires_at) => {
                // Fails only if the connection has closed.
                let _ = self.connection.send_datagram(Bytes::from_static(&[KIND_PING]));
                Some(expires_at)
            }
            Verdict::Expired => {
                self.has_expired.store(true, Ordering::Relaxed);
                self.connection.close(VarInt::from_u32(CODE_SILENT), b"timed out");
                None
            }
        }
    }

    /// Sends a gossip message: as a heartbeat or a datagram if it fits in one, and otherwise on a stream.
    pub(crate) async fn gossip(&self, message: &[u8]) -> Result<(), MeshError> {
        if self.heartbeat(HeartbeatKind::Gossip, message) {
            return Ok(());
        }
        let lost = |cause: String| MeshError::Lost { peer: self.peer, cause };
        if self
            .connection
            .max_datagram_size()
            .is_some_and(|max| message.len() < max)
        {
            let mut datagram = BytesMut::with_capacity(message.len() + 1);
            datagram.put_u8(KIND_GOSSIP);
            datagram.extend_from_slice(message);
            match self.connection.send_datagram(datagram.freeze()) {
                Ok(()) => return Ok(()),
                // The path MTU may shrink between the two calls.
                Err(SendDatagramError::TooLarge | SendDatagramError::UnsupportedByPeer) => {}
                Err(error) => return Err(lost(error.to_string())),
            }
        }
        let mut stream = self
            .connection
            .open_uni()
            .await
            .map_err(|error| lost(error.to_string()))?;
        let _ = stream.set_priority(URGENT);
        stream
            .write_all(&[KIND_GOSSIP])
            .await
            .map_err(|error| lost(error.to_string()))?;
        stream
            .write_all(message)
            .await
            .map_err(|error| lost(error.to_string()))?;
        let _ = stream.finish();
        Ok(())
    }

    /// Accepts the peer's streams and datagrams until the connection closes, and returns the close reason.
    pub(crate) async fn serve(self: &Arc<Self>, inbox: &Inbox, tasks: &TaskTracker) -> ConnectionError {
        match self.receive(inbox, tasks).await {
            ConnectionError::LocallyClosed if self.has_expired.load(Ordering::Relaxed) => ConnectionError::TimedOut,
            error => error,
        }
    }

    async fn receive(self: &Arc<Self>, inbox: &Inbox, tasks: &TaskTracker) -> ConnectionError {
        loop {
            tokio::select! {
                stream = self.connection.accept_bi() => match stream {
                    Ok((send, recv)) => {
                        let stream = LinkStream::new(self.clone(), send, recv);
                        let accept = accept_stream(self.peer, stream, inbox.streams.clone());
                        task::isolated("mesh stream header", accept).spawn_tracked(tasks);
                    }
                    Err(error) => return error,
                },
                stream = self.connection.accept_uni() => match stream {
                    Ok(recv) => {
                        let read = read_message(self.peer, recv, inbox.gossip.clone());
                        task::isolated("gossip receive", read).spawn_tracked(tasks);
                    }
                    Err(error) => return error,
                },
                datagram = self.connection.read_datagram() => match datagram {
                    Ok(datagram) => deliver(self.peer, datagram, &inbox.gossip),
                    Err(error) => return error,
                },
            }
        }
    }

    pub(crate) fn set_draining(&self, is_draining: bool) {
        self.is_draining.store(is_draining, Ordering::Relaxed);
    }

    /// Closes a superseded connection once its streams have ended.
    pub(crate) async fn drain(self: Arc<Self>) {
        let deadline = Instant::now() + DRAIN_DEADLINE;
        let mut quiet = Duration::ZERO;
        let step = Duration::from_millis(250);
        while quiet < LINGER && Instant::now() < deadline {
            tokio::select! {
                _ = self.connection.closed() => return,
                () = tokio::time::sleep(step) => {}
            }
            quiet = if self.streams.load(Ordering::Relaxed) == 0 {
                quiet + step
            } else {
                Duration::ZERO
            };
        }
        self.close(Refusal::Superseded, "another connection of this pair is used");
    }
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Link({}, {:?})", self.peer.short(), self.origin)
    }
}

fn prioritize(send: &SendStream, class: StreamClass) {
    if class == StreamClass::Raft {
        // Fails only if the stream is closed.
        let _ = send.set_priority(URGENT);
    }
}

async fn accept_stream(peer: MemberId, mut stream: LinkStream, streams: mpsc::Sender<IncomingStream>) {
    let mut first = [0; 1];
    let class = match tokio::time::timeout(FIRST_BYTES_DEADLINE, stream.recv.read_exact(&mut first)).await {
        Ok(Ok(())) => StreamClass::from_byte(first[0]),
        _ => None,
    };
    let Some(class) = class else {
        debug!(peer = %peer.short(), byte = first[0], "reset a stream with an unknown class");
        stream.abort(Refusal::Protocol);
        return;
    };
    prioritize(&stream.send, class);
    match tokio::time::timeout(ACCEPT_DEADLINE, streams.reserve()).await {
        Ok(Ok(place)) => place.send(IncomingStream {
            peer,
            class,
            stream: MeshStream::new(stream),
        }),
        Ok(Err(_)) => stream.abort(Refusal::ShuttingDown),
        Err(_) => {
            debug!(peer = %peer.short(), %class, "reset a stream that was not accepted in time");
            stream.abort(Refusal::Busy);
        }
    }
}

async fn read_message(peer: MemberId, mut recv: RecvStream, gossip: mpsc::Sender<(MemberId, Bytes)>) {
    match tokio::time::timeout(FIRST_BYTES_DEADLINE, recv.read_to_end(GOSSIP_MESSAGE_BYTES_MAX + 1)).await {
        Ok(Ok(message)) => deliver(peer, message.into(), &gossip),
        Ok(Err(error)) => debug!(peer = %peer.short(), %error, "failed to read a gossip message"),
        Err(_) => debug!(peer = %peer.short(), "timed out reading a gossip message"),
    }
}

/// Queues a gossip message, or drops it if the queue is full.
fn deliver(peer: MemberId, mut message: Bytes, gossip: &mpsc::Sender<(MemberId, Bytes)>) {
    if message.first() == Some(&KIND_GOSSIP) {
        let _ = gossip.try_send((peer, message.split_off(1)));
    }
}

/// A bidirectional stream that counts as open on its link until dropped.
struct LinkStream {
    link: Arc<Link>,
    send: SendStream,
    recv: RecvStream,
}

impl LinkStream {
    fn new(link: Arc<Link>, send: SendStream, recv: RecvStream) -> Self {
        link.streams.fetch_add(1, Ordering::Relaxed);
        Self { link, send, recv }
    }

    fn abort(&mut self, refusal: Refusal) {
        let _ = self.send.reset(VarInt::from_u32(refusal.code()));
        let _ = self.recv.stop(VarInt::from_u32(refusal.code()));
    }
}

impl Drop for LinkStream {
    fn drop(&mut self) {
        self.link.streams.fetch_sub(1, Ordering::Relaxed);
    }
}

impl AsyncRead for LinkStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.recv), cx, buf)
    }
}

impl AsyncWrite for LinkStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.send), cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.send), cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_shutdown(Pin::new(&mut self.send), cx)
    }
}
