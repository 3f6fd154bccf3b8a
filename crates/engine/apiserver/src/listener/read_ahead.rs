//! Read buffer that exists only during an upload.
//!
//! rustls reads 4 KiB at a time, which is one system call each for a large body or `kubectl cp`. A `BufReader` would hold
//! its memory on thousands of idle connections.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::io::poll_read_buf;

const BUFFER_BYTES: usize = 64 * 1024;

/// A reader that reads ahead after its caller's buffer was filled.
pub(super) struct ReadAhead<R> {
    reader: R,
    /// Unread data. It has no capacity while it is empty.
    buffer: BytesMut,
    /// True if the last read filled the caller's buffer, so more data probably waits.
    is_busy: bool,
}

impl<R> ReadAhead<R> {
    pub(super) fn new(reader: R) -> Self {
        Self {
            reader,
            buffer: BytesMut::new(),
            is_busy: false,
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for ReadAhead<R> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.buffer.is_empty() {
            if !this.is_busy {
                ready!(Pin::new(&mut this.reader).poll_read(cx, out))?;
                this.is_busy = out.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
            let length = ready!(poll_read_buf(Pin::new(&mut this.reader), cx, &mut buffer))?;
            this.is_busy = length >= out.remaining();
            this.buffer = buffer;
        }
        let length = out.remaining().min(this.buffer.len());
        out.put_slice(&this.buffer[..length]);
        this.buffer.advance(length);
        if this.buffer.is_empty() {
            this.buffer = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn bytes_arrive_in_order_and_a_waiting_reader_holds_no_buffer() {
        let (near, mut far) = tokio::io::duplex(1 << 20);
        let mut reader = ReadAhead::new(near);
        let mut piece = [0; 4096];
        for length in [1, 4096, 4097, 8192, 3, 4096 + BUFFER_BYTES, 300_000] {
            let sent: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
            far.write_all(&sent).await.unwrap();
            let mut received = Vec::new();
            let mut buffered_max = 0;
            while received.len() < length {
                let read = reader.read(&mut piece).await.unwrap();
                assert_ne!(read, 0);
                received.extend_from_slice(&piece[..read]);
                buffered_max = buffered_max.max(reader.buffer.len());
            }
            assert!(received == sent, "{length}");
            assert!(buffered_max < BUFFER_BYTES);
            assert!(length < BUFFER_BYTES || buffered_max == BUFFER_BYTES - piece.len());
            assert!(reader.read(&mut piece).now_or_never().is_none());
            assert_eq!(reader.buffer.capacity(), 0);
        }
        drop(far);
        assert_eq!(reader.read(&mut piece).await.unwrap(), 0);
    }
}
