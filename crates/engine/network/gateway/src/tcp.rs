//! TCP socket options, and connections to endpoints.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::limits::STALL_TIMEOUT;

/// Largest write whose parts are joined.
const JOINED_BYTES_MAX: usize = 4_096;
/// Idle time before a connection to an endpoint is probed, and the interval of unanswered probes.
const PROBE_IDLE: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Makes the kernel end a client's connection if the client is gone, or has stopped reading.
pub(crate) fn configure(stream: &TcpStream) -> io::Result<()> {
    set_options(stream, STALL_TIMEOUT / 2, STALL_TIMEOUT / 6)
}

fn set_options(stream: &TcpStream, probe_idle: Duration, probe_interval: Duration) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(probe_idle).with_interval(probe_interval);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(STALL_TIMEOUT))?;
    stream.set_nodelay(true)
}

/// Connects to an endpoint.
pub(crate) async fn connect(endpoint: SocketAddr, deadline: Duration) -> io::Result<TcpStream> {
    let stream = timeout(deadline, TcpStream::connect(endpoint)).await??;
    set_options(&stream, PROBE_IDLE, PROBE_INTERVAL)?;
    Ok(stream)
}

/// Shortens or restores the idle time after which the kernel probes an endpoint.
pub(crate) fn probe_eagerly(stream: &TcpStream, is_eager: bool) -> io::Result<()> {
    let idle = if is_eager { PROBE_INTERVAL } else { PROBE_IDLE };
    SockRef::from(stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(idle))
}

/// Changes the time for which the peer may accept no data.
pub(crate) fn allow_stall(stream: &TcpStream, stall: Duration) -> io::Result<()> {
    // The kernel takes milliseconds in 31 bits.
    SockRef::from(stream).set_tcp_user_timeout(Some(stall.min(Duration::from_millis(i32::MAX as u64))))
}

/// Writes several slices. Small ones are joined, because the copy costs less than `writev`'s way through the VFS.
pub(crate) fn poll_write_joined(
    stream: Pin<&mut TcpStream>,
    cx: &mut Context<'_>,
    slices: &[io::IoSlice<'_>],
) -> Poll<io::Result<usize>> {
    thread_local!(static JOINED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) });
    if slices.iter().map(|slice| slice.len()).sum::<usize>() > JOINED_BYTES_MAX {
        return stream.poll_write_vectored(cx, slices);
    }
    JOINED.with_borrow_mut(|joined| {
        joined.clear();
        slices.iter().for_each(|slice| joined.extend_from_slice(slice));
        stream.poll_write(cx, joined)
    })
}

/// Implements `AsyncWrite` through the field `stream`, with the given function for vectored writes.
macro_rules! write_to_stream {
    ($vectored:path) => {
        fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            Pin::new(&mut self.stream).poll_write(cx, bytes)
        }

        fn poll_write_vectored(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            slices: &[io::IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            $vectored(Pin::new(&mut self.stream), cx, slices)
        }

        fn is_write_vectored(&self) -> bool {
            self.stream.is_write_vectored()
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.stream).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.stream).poll_shutdown(cx)
        }
    };
}
pub(crate) use write_to_stream;
