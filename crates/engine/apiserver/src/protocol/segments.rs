//! A response body that is assembled from shared buffers while it is sent, so that a large list is never copied whole.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes, BytesMut};
use http::{Response, StatusCode};
use http_body::{Frame, SizeHint};

use super::body::{self, Body};
use super::respond;

const CHUNK_BYTES: usize = 128 * 1024;
/// Size of the buffers that short writes share.
const BUFFER_BYTES: usize = 4 * 1024;

/// A body of known length.
#[derive(Default)]
pub(crate) struct Segments {
    parts: VecDeque<Bytes>,
    /// Bytes written since the last part.
    pending: BytesMut,
    length: usize,
}

impl Segments {
    /// Appends a copy of `bytes`.
    pub(crate) fn write(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        if self.pending.capacity() - self.pending.len() < bytes.len() {
            self.end_part();
            self.pending = BytesMut::with_capacity(BUFFER_BYTES.max(bytes.len()));
        }
        self.length += bytes.len();
        self.pending.extend_from_slice(bytes);
    }

    /// Appends `bytes` without copying them.
    pub(crate) fn share(&mut self, bytes: Bytes) {
        self.end_part();
        self.length += bytes.len();
        self.parts.push_back(bytes);
    }

    /// Appends another body without copying it.
    pub(crate) fn append(&mut self, mut other: Self) {
        self.end_part();
        self.length += other.length;
        self.parts.append(&mut other.parts);
        self.pending = other.pending;
    }

    fn end_part(&mut self) {
        if !self.pending.is_empty() {
            self.parts.push_back(self.pending.split().freeze());
        }
    }

    /// Returns a 200 response with this body.
    pub(crate) fn into_response(mut self, content_type: &'static str) -> Response<Body> {
        self.end_part();
        respond::bytes(StatusCode::OK, content_type, Bytes::new()).map(|_| body::boxed(self))
    }
}

impl http_body::Body for Segments {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        let size = this.length.min(CHUNK_BYTES);
        let mut chunk = Vec::with_capacity(size);
        while chunk.len() < size
            && let Some(part) = this.parts.front_mut()
        {
            let taken = part.len().min(size - chunk.len());
            chunk.extend_from_slice(&part[..taken]);
            part.advance(taken);
            if part.is_empty() {
                this.parts.pop_front();
            }
        }
        this.length -= size;
        Poll::Ready((size > 0).then(|| Ok(Frame::data(chunk.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.length == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.length as u64)
    }
}

#[cfg(test)]
mod tests {
    use http_body::Body as _;
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn parts_of_any_size_arrive_in_order_in_bounded_chunks() {
        let (mut segments, mut expected) = (Segments::default(), Vec::new());
        for (fill, length) in [0, 1, BUFFER_BYTES, 3, 0, CHUNK_BYTES * 2 + 1, 5, 2]
            .into_iter()
            .enumerate()
        {
            let (copied, shared) = (vec![fill as u8; length], vec![!(fill as u8); length]);
            expected.extend([&copied[..], &shared, b","].concat());
            segments.write(copied);
            segments.share(shared.into());
            segments.write(",");
        }
        let mut body = segments.into_response("text/plain").into_body();
        assert_eq!(body.size_hint().exact(), Some(expected.len() as u64));
        let mut received = Vec::new();
        while let Some(frame) = body.frame().await {
            let chunk = frame.unwrap().into_data().unwrap();
            assert!(chunk.len() <= CHUNK_BYTES);
            received.extend(chunk);
        }
        assert!(received == expected && body.is_end_stream());
    }
}
