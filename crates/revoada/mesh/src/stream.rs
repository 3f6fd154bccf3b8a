//! The kinds of traffic between members (stream classes), and the type-erased byte stream that hides the transport.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The kind of traffic on a stream, sent as the first byte of each bidirectional stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum StreamClass {
    /// Raft messages.
    Raft = 1,
    /// Other RPCs between members (proposals, ReadIndex, chain).
    Rpc = 2,
    /// Forwarded API requests.
    Api = 3,
    /// A snapshot of the replicated state.
    Snapshot = 4,
    /// Byte tunnels to a member's kubelet (exec, logs, port-forward).
    Tunnel = 5,
    /// Store client connections, proxied by a member without a replica.
    Store = 6,
    /// An API client's TLS connection, which a node passes through without terminating it.
    Tls = 7,
}

impl StreamClass {
    /// All classes.
    pub const ALL: [StreamClass; 7] = [
        StreamClass::Raft,
        StreamClass::Rpc,
        StreamClass::Api,
        StreamClass::Snapshot,
        StreamClass::Tunnel,
        StreamClass::Store,
        StreamClass::Tls,
    ];

    /// Returns the byte on the wire.
    pub const fn to_byte(self) -> u8 {
        self as u8
    }

    /// Converts a byte from the wire. Returns `None` for an unknown class.
    pub fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.to_byte() == byte)
    }
}

impl fmt::Display for StreamClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StreamClass::Raft => "raft",
            StreamClass::Rpc => "rpc",
            StreamClass::Api => "api",
            StreamClass::Snapshot => "snapshot",
            StreamClass::Tunnel => "tunnel",
            StreamClass::Store => "store",
            StreamClass::Tls => "tls",
        })
    }
}

trait Duplex: AsyncRead + AsyncWrite + Unpin + Send + 'static {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Duplex for T {}

/// A bidirectional byte stream with a peer. After a shutdown the peer reads the data already written, then EOF.
pub struct MeshStream(Box<dyn Duplex>, Option<Arc<AtomicBool>>);

impl MeshStream {
    /// Wraps any byte stream, for example a TCP stream of a simulation.
    pub fn new(io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Self {
        Self(Box::new(io), None)
    }

    /// Sets the flag of [`Self::draining`].
    #[must_use]
    pub fn with_draining(self, is_draining: Arc<AtomicBool>) -> Self {
        Self(self.0, Some(is_draining))
    }

    /// Returns a flag that is set while the stream's connection drains, because another one has superseded it. It is
    /// then closed within seconds, so a session must move its new requests to a new stream.
    pub fn draining(&self) -> Option<Arc<AtomicBool>> {
        self.1.clone()
    }
}

impl fmt::Debug for MeshStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MeshStream")
    }
}

impl AsyncRead for MeshStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for MeshStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn class_byte_round_trips(byte: u8) {
            match StreamClass::from_byte(byte) {
                Some(class) => prop_assert_eq!(class.to_byte(), byte),
                None => prop_assert!(byte == 0 || byte > 5),
            }
        }
    }
}
