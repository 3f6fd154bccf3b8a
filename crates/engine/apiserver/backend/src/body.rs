//! The HTTP body type of all requests and responses, and size-limited reading.

use bytes::{Bytes, BytesMut};
use http_body::Body as _;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full};

/// Type-erased error of a body or service.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Type-erased streaming HTTP body.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// Returns a body with the given bytes.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Returns an empty body.
pub fn empty() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

/// Boxes any body of bytes.
pub fn boxed<B>(body: B) -> Body
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    body.map_err(Into::into).boxed_unsync()
}

/// Failure to read a body.
#[derive(Debug, thiserror::Error)]
pub enum ReadBodyError {
    /// The declared or actual length exceeds the limit.
    #[error("the body exceeds {bytes_max} bytes")]
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// The stream failed before the end of the body.
    #[error("failed to read the body: {0}")]
    Broken(#[source] BoxError),
}

/// Reads a whole body of at most `bytes_max` bytes. A larger declared length fails before anything is read.
pub async fn read(mut body: Body, bytes_max: usize) -> Result<Bytes, ReadBodyError> {
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(ReadBodyError::TooLarge { bytes_max });
    }
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame.map_err(ReadBodyError::Broken)?.into_data() else {
            continue;
        };
        if first.len() + all.len() + data.len() > bytes_max {
            return Err(ReadBodyError::TooLarge { bytes_max });
        }
        // A single frame, the common case, is returned without a copy.
        if first.is_empty() && all.is_empty() {
            first = data;
        } else {
            if all.is_empty() {
                all.extend_from_slice(&std::mem::take(&mut first));
            }
            all.extend_from_slice(&data);
        }
    }
    Ok(if all.is_empty() { first } else { all.freeze() })
}

/// Wraps a body so that it holds `guard` until the body is dropped.
pub fn until_dropped<T: Send + Unpin + 'static>(body: Body, guard: T) -> Body {
    Guarded { body, _guard: guard }.boxed_unsync()
}

struct Guarded<T> {
    body: Body,
    _guard: T,
}

impl<T: Unpin> http_body::Body for Guarded<T> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<http_body::Frame<Bytes>, BoxError>>> {
        std::pin::Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}
