//! Notification of other processes' changes to the nftables ruleset, such as a firewall's flush.
//!
//! The kernel marks each notification with the netlink port ID of the socket that made the change. All sockets of this
//! process have port IDs with one prefix, and a socket filter drops their notifications before they wake anything.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use netlink_sys::protocols::NETLINK_NETFILTER;
use netlink_sys::{AsyncSocket, AsyncSocketExt, Socket, SocketAddr, TokioSocket};
use nix::libc::{BPF_ABS, BPF_ALU, BPF_AND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, MSG_DONTWAIT, NFNLGRP_NFTABLES};
use socket2::{SockFilter, SockRef};
use tokio::time::Instant;

use crate::Error;
use crate::wire::HEADER_BYTES;

/// Delay of a report, so that a burst of changes causes one.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// Minimum interval between reports, because some programs change their tables all the time.
const PAUSE: Duration = Duration::from_secs(2);
/// Maximum number of notifications that one report consumes. The rest cause another.
const DRAINED_MAX: usize = 4096;
/// Offset of `nlmsg_pid` in a message.
const PORT_OFFSET: u32 = 12;
/// The bits of a port ID that differ between the sockets of one process.
const SOCKET_BITS: u32 = 0xfff;

/// The other bits. The kernel assigns process IDs and negative numbers, and this range is between them.
static PORT_PREFIX: LazyLock<u32> =
    LazyLock::new(|| (1 << 30) | ((RandomState::new().hash_one(0) as u32 >> 2) & !SOCKET_BITS));

/// Binds a socket to a port ID that marks its changes as this process's.
pub(crate) fn bind_as_own(socket: &mut Socket) -> io::Result<()> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    for _ in 0..=SOCKET_BITS {
        let port = *PORT_PREFIX | (NEXT.fetch_add(1, Ordering::Relaxed) & SOCKET_BITS);
        match socket.bind(&SocketAddr::new(port, 0)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return bound,
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// Returns a classic BPF program that passes only the headers of other processes' notifications.
fn filter() -> [SockFilter; 5] {
    let step = |code: u32, skipped_if_true, value| SockFilter::new(code as u16, skipped_if_true, 0, value);
    // BPF loads words in network byte order, but the header is in host byte order.
    [
        step(BPF_LD | BPF_ABS, 0, PORT_OFFSET),
        step(BPF_ALU | BPF_AND, 0, (!SOCKET_BITS).to_be()),
        step(BPF_JMP | BPF_JEQ, 1, PORT_PREFIX.to_be()),
        step(BPF_RET, 0, HEADER_BYTES as u32),
        step(BPF_RET, 0, 0),
    ]
}

/// A subscription to other processes' changes to the ruleset of the network namespace in which it was opened.
pub struct Monitor {
    socket: TokioSocket,
    /// The time of the next report, once there is a change.
    due_at: Option<Instant>,
    paused_until: Instant,
}

impl Monitor {
    /// Subscribes. Requires `CAP_NET_ADMIN` and a tokio runtime.
    pub fn open() -> Result<Self, Error> {
        let open = || {
            let mut socket = TokioSocket::new(NETLINK_NETFILTER)?;
            SockRef::from(socket.socket_ref()).attach_filter(&filter())?;
            socket.socket_mut().bind_auto()?;
            socket.socket_ref().add_membership(NFNLGRP_NFTABLES.cast_unsigned())?;
            Ok(socket)
        };
        Ok(Self {
            socket: open().map_err(Error::Socket)?,
            due_at: None,
            paused_until: Instant::now(),
        })
    }

    /// Waits until another process has changed the ruleset since the last return. Cancel safe.
    pub async fn changed(&mut self) {
        let mut header = Vec::with_capacity(HEADER_BYTES);
        let due_at = match self.due_at {
            Some(due_at) => due_at,
            None => {
                // An error means that notifications were lost.
                let _ = self.socket.recv(&mut header).await;
                *self.due_at.insert(self.paused_until.max(Instant::now() + DEBOUNCE))
            }
        };
        tokio::time::sleep_until(due_at).await;
        for _ in 0..DRAINED_MAX {
            header.clear();
            let received = self.socket.socket_ref().recv(&mut header, MSG_DONTWAIT);
            if received.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
                break;
            }
        }
        self.due_at = None;
        self.paused_until = Instant::now() + PAUSE;
    }
}
