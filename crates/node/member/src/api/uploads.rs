//! Memory limits for request bodies that a member buffers in order to forward them. These requests are not yet
//! authorized.

use std::time::Duration;

use bytes::Bytes;
use engenho_apiserver::body::{self, ReadBodyError};
use engenho_apiserver::identity::UNAUTHENTICATED;
use engenho_apiserver::{Body, Status, identity_from_headers};
use http::HeaderMap;
use hyper::body::Body as _;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Maximum size of a forwarded body, equal to the API server's limit.
const BODY_BYTES_MAX: usize = 3 * 1024 * 1024;

/// Bodies up to this size do not count against the limits.
const SMALL_BYTES: u64 = 64 * 1024;

/// Maximum total size of the larger bodies from users that this member has authenticated.
const AUTHENTICATED_BYTES_MAX: usize = 256 << 20;

/// Maximum total size of the larger bodies from anonymous users, and with bearer tokens that only a replica can verify.
const UNAUTHENTICATED_BYTES_MAX: usize = 32 << 20;

/// Timeout for reading a body.
const DEADLINE: Duration = Duration::from_secs(30);

/// Memory budgets for buffered bodies.
pub(super) struct Uploads {
    authenticated: Semaphore,
    unauthenticated: Semaphore,
}

impl Default for Uploads {
    fn default() -> Self {
        Self {
            authenticated: Semaphore::new(AUTHENTICATED_BYTES_MAX),
            unauthenticated: Semaphore::new(UNAUTHENTICATED_BYTES_MAX),
        }
    }
}

impl Uploads {
    /// Reads a body. Its size counts against the budget until the permit is dropped.
    pub async fn read(&self, headers: &HeaderMap, body: Body) -> Result<(Bytes, Option<SemaphorePermit<'_>>), Status> {
        let bytes = body.size_hint().upper().unwrap_or(u64::MAX).min(BODY_BYTES_MAX as u64);
        let permit = if bytes > SMALL_BYTES {
            let user = identity_from_headers(&mut headers.clone());
            let is_authenticated = user.is_some_and(|user| !user.in_group(UNAUTHENTICATED));
            let pool = if is_authenticated {
                &self.authenticated
            } else {
                &self.unauthenticated
            };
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
            Err(_) => Err(Status::timeout("timed out reading the request body")),
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_apiserver::{Identity, identity_to_headers};

    use super::*;

    #[tokio::test]
    async fn anonymous_uploads_do_not_block_authenticated_users() {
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
