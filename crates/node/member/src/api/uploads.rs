//! Bounds on the request bodies that a member buffers in order to forward them. Nobody has authorized these requests yet.

use std::time::Duration;

use bytes::Bytes;
use engenho_apiserver::body::{self, ReadBodyError};
use engenho_apiserver::identity::UNAUTHENTICATED;
use engenho_apiserver::{Body, Status, identity_from_headers};
use http::HeaderMap;
use hyper::body::Body as _;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Largest body that is forwarded; the API takes no larger one.
const BODY_BYTES_MAX: usize = 3 * 1024 * 1024;

/// Bodies up to this size are always read.
const SMALL_BYTES: u64 = 64 * 1024;

/// Bytes of larger bodies at once, from users that this member has authenticated.
const KNOWN_BYTES_MAX: usize = 256 << 20;

/// The same for anonymous users, and for bearer tokens that only a replica can check.
const UNKNOWN_BYTES_MAX: usize = 32 << 20;

/// How long a body may take to arrive.
const DEADLINE: Duration = Duration::from_secs(30);

/// The memory for buffered bodies.
pub(super) struct Uploads {
    known: Semaphore,
    unknown: Semaphore,
}

impl Default for Uploads {
    fn default() -> Self {
        Self {
            known: Semaphore::new(KNOWN_BYTES_MAX),
            unknown: Semaphore::new(UNKNOWN_BYTES_MAX),
        }
    }
}

impl Uploads {
    /// Reads a body. It counts against the bounds until the permit is dropped.
    pub async fn read(&self, headers: &HeaderMap, body: Body) -> Result<(Bytes, Option<SemaphorePermit<'_>>), Status> {
        let bytes = body.size_hint().upper().unwrap_or(u64::MAX).min(BODY_BYTES_MAX as u64);
        let permit = if bytes > SMALL_BYTES {
            let user = identity_from_headers(&mut headers.clone());
            let is_known = user.is_some_and(|user| !user.in_group(UNAUTHENTICATED));
            let pool = if is_known { &self.known } else { &self.unknown };
            Some(
                pool.try_acquire_many(bytes as u32)
                    .map_err(|_| Status::too_many_requests())?,
            )
        } else {
            None
        };
        match tokio::time::timeout(DEADLINE, body::read(body, BODY_BYTES_MAX)).await {
            Ok(Ok(body)) => Ok((body, permit)),
            Ok(Err(ReadBodyError::TooLarge { .. })) => Err(Status::too_large()),
            Ok(Err(error)) => Err(Status::bad_request(error.to_string())),
            Err(_) => Err(Status::timeout("the body did not arrive in time")),
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_apiserver::{Identity, identity_to_headers};

    use super::*;

    #[tokio::test]
    async fn anonymous_uploads_do_not_crowd_out_others() {
        let (uploads, anonymous, mut admin) = (Uploads::default(), HeaderMap::new(), HeaderMap::new());
        let user = "admin".to_owned();
        identity_to_headers(
            &Identity {
                user,
                ..Identity::default()
            },
            &mut admin,
        );
        let large = || body::full(vec![0; 1 << 20]);
        let mut held = Vec::new();
        for _ in 0..32 {
            held.push(uploads.read(&anonymous, large()).await.unwrap());
        }
        let refusal = uploads.read(&anonymous, large()).await.unwrap_err();
        assert_eq!(refusal.into_response().status(), 429);
        assert!(uploads.read(&anonymous, body::full("{}")).await.is_ok());
        assert!(uploads.read(&admin, large()).await.is_ok());
        held.clear();
        assert!(uploads.read(&anonymous, large()).await.is_ok());
    }
}
