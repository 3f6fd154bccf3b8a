//! Revocation of client certificates, including closing their open connections.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Source of client certificate revocations.
pub trait Revocations: std::fmt::Debug + Send + Sync {
    /// Returns whether the certificate (DER) is revoked now.
    fn is_revoked(&self, certificate: &[u8]) -> bool;
    /// Completes when the certificate is revoked.
    fn until_revoked(&self, certificate: &[u8]) -> BoxFuture<'static, ()>;
}

/// A stream that fails once `revoked` completes. The check is in the stream instead of its task, because exec and
/// port-forward move the stream to other tasks.
pub(super) struct Revocable<S> {
    stream: S,
    /// `None` after the future has completed.
    revoked: Option<BoxFuture<'static, ()>>,
}

impl<S: Unpin> Revocable<S> {
    pub fn new(stream: S, revoked: BoxFuture<'static, ()>) -> Self {
        Self {
            stream,
            revoked: Some(revoked),
        }
    }

    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>> {
        self.revoked.take_if(|revoked| revoked.poll_unpin(cx).is_ready());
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
