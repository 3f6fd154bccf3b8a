//! A stream that is cut off when its client's credential is revoked.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

type Revoked = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A stream that fails once `revoked` completes. The check is in the stream instead of its task, because exec and
/// port-forward move the stream to other tasks.
pub struct Revocable<S> {
    stream: S,
    /// `None` after the future has completed.
    revoked: Option<Revoked>,
}

impl<S: Unpin> Revocable<S> {
    /// Wraps `stream`.
    pub fn new(stream: S, revoked: Revoked) -> Self {
        Self {
            stream,
            revoked: Some(revoked),
        }
    }

    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        self.revoked.take_if(|revoked| revoked.as_mut().poll(cx).is_ready());
        match self.revoked {
            Some(_) => Ok(Pin::new(&mut self.stream)),
            None => Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the client certificate was revoked",
            )),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Revocable<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?.poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Revocable<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?.poll_write_vectored(cx, slices)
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
}
