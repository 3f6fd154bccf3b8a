//! Writes of an HTTP/2 connection leave together.
//!
//! The library flushes after each frame of some size. With many streams that is a record of TLS and a system call for each
//! event of each watch. Here they are kept until all tasks that were ready have had their turn.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// About so many bytes are kept at most.
const KEPT_BYTES_MAX: usize = 60 * 1024;

/// A stream that is flushed by [`Corked::drive`] alone.
pub(super) struct Corked<S>(Arc<Mutex<Inner<S>>>);

struct Inner<S> {
    stream: S,
    kept: BytesMut,
    is_flushed: bool,
    is_closing: bool,
}

impl<S: AsyncWrite + Unpin> Inner<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.kept.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.kept))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.kept.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_flushed {
            ready!(self.poll_drain(cx))?;
            // A connection that is idle has no buffer.
            self.kept = BytesMut::new();
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.is_flushed = true;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> Corked<S> {
    /// Runs what `connection` makes of the stream, and sends what that writes. Nobody else may be given the stream.
    pub(super) async fn drive<F: Future>(stream: S, connection: impl FnOnce(Self) -> F) -> io::Result<F::Output> {
        let inner = Arc::new(Mutex::new(Inner {
            stream,
            kept: BytesMut::new(),
            is_flushed: true,
            is_closing: false,
        }));
        let mut connection = pin!(connection(Self(Arc::clone(&inner))));
        let mut has_waited = false;
        std::future::poll_fn(|cx| {
            let ended = connection.as_mut().poll(cx);
            let mut inner = inner.lock();
            if ended.is_ready() {
                // Last words of a connection that was not shut down, if the peer takes them.
                let _ = inner.poll_flush(cx);
                return ended.map(Ok);
            }
            if !inner.is_flushed && !std::mem::replace(&mut has_waited, true) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let is_awaited = inner.kept.len() >= KEPT_BYTES_MAX || inner.is_closing && !inner.is_flushed;
            ready!(inner.poll_flush(cx))?;
            has_waited = false;
            if is_awaited {
                // The connection may wait for what has just been done.
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Corked<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corked<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let mut inner = self.0.lock();
        // Waits only while the buffer stays full: that is what `drive` wakes it for.
        if inner.kept.len() >= KEPT_BYTES_MAX
            && inner.poll_drain(cx)?.is_pending()
            && inner.kept.len() >= KEPT_BYTES_MAX
        {
            return Poll::Pending;
        }
        let taken = buf.len().min(KEPT_BYTES_MAX - inner.kept.len());
        inner.kept.extend_from_slice(&buf[..taken]);
        inner.is_flushed = false;
        Poll::Ready(Ok(taken))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        inner.is_closing = true;
        ready!(inner.poll_flush(cx))?;
        Pin::new(&mut inner.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn all_arrives_without_a_flush_however_slowly_it_is_read() {
        for (room, length) in [(1, 10), (7, 70_000), (4_096, 500_000), (1 << 20, KEPT_BYTES_MAX)] {
            let (near, mut far) = tokio::io::duplex(room);
            let sent: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            let expected = sent.clone();
            let writing = tokio::spawn(Corked::drive(near, |mut stream| async move {
                stream.write_all(&sent).await.unwrap();
                stream.read_u8().await.unwrap()
            }));
            let mut read = vec![0; length];
            far.read_exact(&mut read).await.unwrap();
            far.write_u8(7).await.unwrap();
            assert_eq!((read, writing.await.unwrap().unwrap()), (expected, 7));
        }
    }
}
