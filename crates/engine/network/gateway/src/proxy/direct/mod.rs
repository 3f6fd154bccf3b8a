//! HTTP/1.1 client for requests without a body or an upgrade, which are most requests.
//!
//! The request's own task writes and reads the socket, and only borrows the request. hyper's client needs a second
//! task, three channels and a copy of the request for a retry. It serves all other requests, and the tests compare the
//! two.

mod decode;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use bytes::{Bytes, BytesMut};
use http::header::{CONNECTION, TRANSFER_ENCODING};
use http::{Method, Request, Response};
use http_body::Frame;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::io::poll_read_buf;

use self::decode::Decoder;
use super::body::Upload;
use super::headers::has_token;

/// Bounds of the size of a read. It doubles while a response fills it.
const READ_BYTES_MIN: usize = 8 * 1024;
const READ_BYTES_MAX: usize = 128 * 1024;

/// A TCP or TLS stream.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin + 'static> Stream for S {}

/// A connection to a backend.
pub(crate) struct Connection {
    stream: Box<dyn Stream>,
    /// The request while it is written, and then the undecoded part of the response.
    buffer: BytesMut,
    read_bytes: usize,
    decoder: Decoder,
    /// The error that the next poll of the body returns.
    failure: Option<io::Error>,
}

impl Connection {
    pub(crate) fn new(stream: Box<dyn Stream>) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            read_bytes: READ_BYTES_MIN,
            decoder: Decoder::default(),
            failure: None,
        }
    }

    /// Sends a request's head, and returns the head of the final response. [`Self::poll_frame`] reads its body.
    pub(crate) async fn send(&mut self, request: &Request<Upload>) -> io::Result<Response<()>> {
        let is_last = self.encode(request);
        requeue().await;
        // After a failed write, the backend's refusal may still be readable. Otherwise the read fails too.
        let is_sent = self.stream.write_all(&self.buffer).await.is_ok() && self.stream.flush().await.is_ok();
        self.buffer.clear();
        self.decoder = Decoder::new(request.method() == Method::HEAD, is_sent && !is_last);
        poll_fn(|cx| {
            loop {
                ready!(self.poll_fill(cx))?;
                if let Some(head) = self.decoder.head(&mut self.buffer)? {
                    return Poll::Ready(Ok(head));
                }
            }
        })
        .await
    }

    /// Puts a request's head into the buffer. Returns true if it asks to close the connection.
    fn encode(&mut self, request: &Request<Upload>) -> bool {
        let (buffer, mut is_last) = (&mut self.buffer, false);
        buffer.reserve(READ_BYTES_MIN);
        let (mark, query) = request.uri().query().map_or(("", ""), |query| ("?", query));
        for part in [
            request.method().as_str(),
            " ",
            request.uri().path(),
            mark,
            query,
            " HTTP/1.1\r\n",
        ] {
            buffer.extend_from_slice(part.as_bytes());
        }
        for (name, value) in request.headers().iter().filter(|(name, _)| **name != TRANSFER_ENCODING) {
            is_last |= name == CONNECTION && has_token(request.headers(), name, "close");
            buffer.extend_from_slice(name.as_ref());
            buffer.extend_from_slice(b": ");
            buffer.extend_from_slice(value.as_bytes());
            buffer.extend_from_slice(b"\r\n");
        }
        buffer.extend_from_slice(b"\r\n");
        is_last
    }

    /// Returns the next part of the response's body.
    pub(crate) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(error) = self.failure.take() {
            return Poll::Ready(Some(Err(error)));
        }
        match self.poll_decode(cx) {
            // hyper discards its unwritten data on an error. A client that gets no byte may repeat the request.
            Poll::Ready(Some(Err(error))) => {
                self.failure = Some(error);
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            polled => polled,
        }
    }

    fn poll_decode(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        loop {
            let frame = self.decoder.frame(&mut self.buffer)?;
            if frame.is_some() || self.remaining() == Some(0) {
                return Poll::Ready(frame.map(Ok));
            }
            ready!(self.poll_fill(cx))?;
        }
    }

    /// Returns the length of the rest of the body, if it is known.
    pub(crate) fn remaining(&self) -> Option<u64> {
        self.decoder.remaining()
    }

    fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Frames that wait for a slow client keep their buffer, so small ones must share it.
        if self.buffer.capacity() - self.buffer.len() < self.read_bytes / 2 {
            self.buffer.reserve(self.read_bytes);
        }
        let read = ready!(poll_read_buf(Pin::new(&mut self.stream), cx, &mut self.buffer))?;
        if read >= self.read_bytes {
            self.read_bytes = (2 * self.read_bytes).min(READ_BYTES_MAX);
        }
        Poll::Ready(if read == 0 { self.decoder.close() } else { Ok(()) })
    }

    /// Returns true if the last response is complete and nothing has followed it, not even a close. `waker` is then
    /// woken when something does.
    pub(crate) fn is_reusable(&mut self, waker: &Waker) -> bool {
        if !self.decoder.is_reusable() || !self.buffer.is_empty() {
            return false;
        }
        if self.read_bytes > READ_BYTES_MIN {
            (self.buffer, self.read_bytes) = (BytesMut::new(), READ_BYTES_MIN);
        }
        // A task that has used up its budget would find every socket quiet.
        let reading = pin!(tokio::task::unconstrained(self.stream.read_u8()));
        reading.poll(&mut Context::from_waker(waker)).is_pending()
    }
}

/// Moves the task to the end of the run queue, so that a busy worker routes all ready requests and then writes them in a
/// row. That takes less CPU time and fewer context switches than alternating. `tokio::task::yield_now` would also poll for
/// I/O, at the cost of a system call.
async fn requeue() {
    let mut is_requeued = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut is_requeued, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
