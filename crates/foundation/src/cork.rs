//! Write coalescing for HTTP/2 connections, like `TCP_CORK`.
//!
//! h2 flushes after every frame above a small size. With many streams, that costs one TLS record and one system call
//! per response or watch event. This wrapper buffers writes until all tasks that were ready have run.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Approximate maximum size of the write buffer.
const BUFFER_BYTES_MAX: usize = 60 * 1024;

/// A stream that only [`Corked::drive`] flushes.
pub struct Corked<S>(Arc<Mutex<Inner<S>>>);

struct Inner<S> {
    stream: S,
    buffer: BytesMut,
    is_flushed: bool,
    is_closing: bool,
}

impl<S: AsyncWrite + Unpin> Inner<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.buffer.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.buffer.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_flushed {
            ready!(self.poll_drain(cx))?;
            // An idle connection holds no buffer.
            self.buffer = BytesMut::new();
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.is_flushed = true;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> Corked<S> {
    /// Runs the future that `connection` builds on the stream, and flushes its writes. No other task may use the
    /// stream.
    pub async fn drive<F: Future>(stream: S, connection: impl FnOnce(Self) -> F) -> io::Result<F::Output> {
        let inner = Arc::new(Mutex::new(Inner {
            stream,
            buffer: BytesMut::new(),
            is_flushed: true,
            is_closing: false,
        }));
        let mut connection = pin!(connection(Self(Arc::clone(&inner))));
        let mut has_waited = false;
        std::future::poll_fn(|cx| {
            let ended = connection.as_mut().poll(cx);
            let mut inner = inner.lock();
            if ended.is_ready() {
                // Best-effort flush for a connection that ended without a shutdown.
                let _ = inner.poll_flush(cx);
                return ended.map(Ok);
            }
            if !inner.is_flushed && !std::mem::replace(&mut has_waited, true) {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let is_awaited = inner.buffer.len() >= BUFFER_BYTES_MAX || inner.is_closing && !inner.is_flushed;
            ready!(inner.poll_flush(cx))?;
            has_waited = false;
            if is_awaited {
                // The connection may be blocked on this flush.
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
        // Pending only while the buffer stays full, which is the case in which `drive` wakes the task.
        if inner.buffer.len() >= BUFFER_BYTES_MAX
            && inner.poll_drain(cx)?.is_pending()
            && inner.buffer.len() >= BUFFER_BYTES_MAX
        {
            return Poll::Pending;
        }
        let taken = buf.len().min(BUFFER_BYTES_MAX - inner.buffer.len());
        if inner.buffer.capacity() == 0 {
            // Growing in steps would copy the data several times.
            inner.buffer.reserve(BUFFER_BYTES_MAX);
        }
        inner.buffer.extend_from_slice(&buf[..taken]);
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
#[allow(clippy::disallowed_methods)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn all_bytes_reach_a_slow_reader_without_a_flush() {
        for (room, length) in [(1, 10), (7, 70_000), (4_096, 500_000), (1 << 20, BUFFER_BYTES_MAX)] {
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
