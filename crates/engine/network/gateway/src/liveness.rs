//! Detection of connections whose endpoint is gone.
//!
//! The evidence is the peer's kernel, which acknowledges data and keepalive probes however slow the application is. An
//! endpoint that has only been removed therefore keeps its connections. A short `TCP_USER_TIMEOUT` would not do, because
//! it also ends a connection whose peer is alive and does not read.

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::tables::avoided::{Avoided, Rank};
use crate::{os, tcp};

/// Interval at which waits and doubtful connections are checked.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Checks that a connection skips while there is no doubt about it.
const SKIPS_MAX: u8 = 3;
/// Silence that ends a connection, if the member cannot reach the endpoint either.
const UNREACHABLE_SILENCE_MAX: Duration = Duration::from_secs(5);
/// Silence that ends any connection. A server with a full accept queue can be silent for 16 s.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// A period in which the kernel has asked the peer for an answer, and received nothing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Silence {
    since: Instant,
    /// The count of received segments, which stands still meanwhile.
    received: u32,
    /// Retransmissions or probes without an answer.
    unanswered: u8,
    pub lasted: Duration,
}

impl Silence {
    /// Returns the state after a reading of the kernel's counters.
    fn after(before: Option<Self>, unanswered: u8, received: u32, now: Instant) -> Option<Self> {
        let before = before.filter(|before| before.received == received);
        let since = before.map_or(now, |before| before.since);
        (unanswered > 0).then_some(Self {
            since,
            received,
            unanswered,
            lasted: now - since,
        })
    }

    /// Returns whether one lost packet cannot explain it.
    pub(crate) fn is_repeated(self) -> bool {
        self.unanswered >= 2
    }

    fn is_fatal(self, is_unreachable: bool) -> bool {
        // Probes of a closed window can be minutes apart, so time alone proves nothing.
        self.unanswered >= 3 && (self.lasted >= SILENCE_MAX || is_unreachable && self.lasted >= UNREACHABLE_SILENCE_MAX)
    }
}

/// A TCP connection to an endpoint. Only one worker uses it, so its lock is never contended.
#[derive(Default)]
pub(crate) struct Link {
    state: Mutex<State>,
    is_silent: AtomicBool,
}

#[derive(Default)]
struct State {
    /// `None` once the [`Watched`] stream is dropped.
    socket: Option<TcpStream>,
    silence: Option<Silence>,
    skips: u8,
    is_probed_eagerly: bool,
    is_aborted: bool,
}

impl Link {
    /// Asks the kernel whether the peer still answers.
    pub(crate) fn silence(&self) -> Option<Silence> {
        let mut state = self.state.lock();
        let info = os::tcp_info(state.socket.as_ref()?).ok()?;
        let unanswered = info.tcpi_retransmits.max(info.tcpi_probes);
        state.silence = Silence::after(state.silence, unanswered, info.tcpi_segs_in, Instant::now());
        self.is_silent
            .store(state.silence.is_some_and(Silence::is_repeated), Ordering::Relaxed);
        state.silence
    }

    /// Returns whether the last check found the peer silent. The connection should then get no new request.
    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    /// Fails the stream's reads and writes. Closing it then discards unsent data, which must not arrive later.
    pub(crate) fn abort(&self) {
        let mut state = self.state.lock();
        state.is_aborted = true;
        if let Some(socket) = state.socket.as_ref().map(SockRef::from) {
            let _ = socket.set_linger(Some(Duration::ZERO));
            let _ = socket.shutdown(Shutdown::Both);
        }
    }

    /// Aborts the connection if its peer is gone. Returns false once it needs no more checks.
    fn check(&self, is_unreachable: bool) -> bool {
        {
            let state = &mut *self.state.lock();
            let Some(socket) = state.socket.as_ref().filter(|_| !state.is_aborted) else {
                return false;
            };
            if std::mem::replace(&mut state.is_probed_eagerly, is_unreachable) != is_unreachable {
                let _ = tcp::probe_eagerly(socket, is_unreachable);
            }
            if !is_unreachable && state.silence.is_none() && state.skips < SKIPS_MAX {
                state.skips += 1;
                return true;
            }
            state.skips = 0;
        }
        if self.silence().is_some_and(|silence| silence.is_fatal(is_unreachable)) {
            self.abort();
        }
        true
    }
}

/// One worker's connections to endpoints.
#[derive(Default)]
pub(crate) struct Links {
    all: Mutex<Vec<(SocketAddr, Arc<Link>)>>,
    has_first: Notify,
}

impl Links {
    /// Adds a connection that [`tcp::connect`] has opened.
    pub(crate) fn watch(&self, endpoint: SocketAddr, socket: TcpStream) -> Watched {
        let link = Arc::<Link>::default();
        link.state.lock().socket = Some(socket);
        let mut all = self.all.lock();
        if all.is_empty() {
            self.has_first.notify_one();
        }
        all.push((endpoint, Arc::clone(&link)));
        Watched(link)
    }

    /// Aborts the connections whose peers are gone. Never returns.
    pub(crate) async fn abort_dead(&self, avoided: &Avoided) {
        loop {
            if self.all.lock().is_empty() {
                self.has_first.notified().await;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
            let (ranks, mut all) = (avoided.ranks(), self.all.lock());
            all.retain(|(endpoint, link)| link.check(ranks.of(*endpoint) == Rank::Unreachable));
        }
    }
}

/// The stream of a [`Link`]. Dropping it closes the socket.
pub(crate) struct Watched(Arc<Link>);

impl Watched {
    pub(crate) fn link(&self) -> Arc<Link> {
        Arc::clone(&self.0)
    }

    fn write<T>(&self, poll: impl FnOnce(Pin<&mut TcpStream>) -> Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        let state = &mut *self.0.state.lock();
        match &mut state.socket {
            Some(socket) if !state.is_aborted => poll(Pin::new(socket)),
            _ => Poll::Ready(Err(aborted())),
        }
    }
}

fn aborted() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the endpoint has stopped answering")
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.0.state.lock().socket = None;
    }
}

impl AsyncRead for Watched {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let (mut state, room) = (self.0.state.lock(), buffer.remaining());
        ready!(Pin::new(state.socket.as_mut().ok_or_else(aborted)?).poll_read(cx, buffer))?;
        // An abort must not look like the end of a response.
        Poll::Ready(match state.is_aborted && buffer.remaining() == room {
            true => Err(aborted()),
            false => Ok(()),
        })
    }
}

impl AsyncWrite for Watched {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.write(|socket| socket.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.write(|socket| socket.poll_write_vectored(cx, slices))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.write(|socket| socket.poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first second at which a connection ends, given its unanswered and received counts in each.
    fn ends_at(is_unreachable: bool, counts: impl Fn(u8) -> (u8, u8)) -> Option<u8> {
        let (start, mut silence) = (Instant::now(), None);
        (0..200).find(|second| {
            let ((unanswered, received), now) = (counts(*second), start + Duration::from_secs((*second).into()));
            silence = Silence::after(silence, unanswered, received.into(), now);
            silence.is_some_and(|silence| silence.is_fatal(is_unreachable))
        })
    }

    #[test]
    fn only_lasting_silence_ends_a_connection() {
        let dead = |second| (second, 7);
        assert_eq!((ends_at(true, dead), ends_at(false, dead)), (Some(6), Some(21)));
        let idle = |_| (0, 7);
        let lost_window_probe = |_| (1, 7);
        let full_accept_queue = |second: u8| (second, second / 16);
        let flapping = |second: u8| (second % 5, second / 5);
        assert_eq!(ends_at(true, idle), None);
        assert_eq!(ends_at(true, lost_window_probe), None);
        assert_eq!(ends_at(false, full_accept_queue), None);
        assert_eq!(ends_at(true, flapping), None);
    }
}
