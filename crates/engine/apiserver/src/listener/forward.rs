//! Forwarding of a write that conflicts more often than its request IDs allow. See [`crate::storage::retry`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Request, Response};
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::context::deps::REQUEST_TIMEOUT_MAX;
use crate::handlers::proxy::passes_through;
use crate::protocol::body::{self, Body, BoxError};
use crate::protocol::options::request_timeout;
use crate::protocol::query::Query;
use crate::router::{RemoteApi, RemoteError};
use crate::storage::retry::EXHAUSTED;

/// Maximum total size of the bodies that are kept for another round. A write whose body does not fit gets one round.
const KEPT_BYTES_MAX: usize = 64 << 20;

static KEPT_BYTES: Semaphore = Semaphore::const_new(KEPT_BYTES_MAX);

/// Forwards a write, and forwards it again whenever the replica has run out of slots, until the request's deadline.
pub(super) async fn write(remote: &dyn RemoteApi, request: Request<Body>) -> Result<Response<Body>, RemoteError> {
    if passes_through(&request) {
        return remote.send(request).await;
    }
    let requested = request_timeout(&Query::parse(request.uri().query().unwrap_or_default()));
    let timeout = requested.ok().flatten().unwrap_or(REQUEST_TIMEOUT_MAX);
    let deadline = Instant::now() + timeout.min(REQUEST_TIMEOUT_MAX);
    let (parts, inner) = request.into_parts();
    let copy = Arc::new(Mutex::new(Some(BodyCopy::default())));
    let mut body = body::boxed(Copying {
        inner,
        copy: copy.clone(),
    });
    loop {
        let mut response = remote.send(Request::from_parts(parts.clone(), body)).await?;
        if response.headers_mut().remove(EXHAUSTED).is_none() || Instant::now() >= deadline {
            return Ok(response);
        }
        let Some(bytes) = copy.lock().as_ref().map(|copy| copy.bytes.clone()) else {
            return Ok(response);
        };
        body = body::full(bytes);
    }
}

/// The part of a body that was read so far, and its share of [`KEPT_BYTES`].
#[derive(Default)]
struct BodyCopy {
    bytes: Vec<u8>,
    permit: Option<SemaphorePermit<'static>>,
}

impl BodyCopy {
    /// Returns `None` if the budget is used up.
    fn append(mut self, data: &[u8]) -> Option<Self> {
        let mut permit = KEPT_BYTES.try_acquire_many(u32::try_from(data.len()).ok()?).ok()?;
        if let Some(earlier) = self.permit.take() {
            permit.merge(earlier);
        }
        self.permit = Some(permit);
        self.bytes.extend_from_slice(data);
        Some(self)
    }
}

/// A body that copies its data as it is read, so that the reader's own size limit and timeout apply.
struct Copying {
    inner: Body,
    copy: Arc<Mutex<Option<BodyCopy>>>,
}

impl http_body::Body for Copying {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(cx));
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
        {
            let mut copy = self.copy.lock();
            *copy = copy.take().and_then(|copy| copy.append(data));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
