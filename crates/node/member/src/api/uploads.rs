//! Memory limits for request bodies that a member buffers in order to forward them. These requests are not yet
//! authorized.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_apiserver::body::{self, ReadBodyError};
use engenho_apiserver::{Body, Share, Shares, Status};
use hyper::body::Body as _;

use super::lanes::Client;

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
    authenticated: Arc<Shares>,
    unauthenticated: Arc<Shares>,
}

impl Default for Uploads {
    fn default() -> Self {
        Self {
            authenticated: Shares::new(AUTHENTICATED_BYTES_MAX, usize::MAX),
            unauthenticated: Shares::new(UNAUTHENTICATED_BYTES_MAX, usize::MAX),
        }
    }
}

impl Uploads {
    /// Reads a body. Its size counts against the budget until the permit is dropped.
    pub(crate) async fn read(&self, client: &Client, body: Body) -> Result<(Bytes, Option<Share>), Status> {
        let bytes = body.size_hint().upper().unwrap_or(u64::MAX).min(BODY_BYTES_MAX as u64);
        let permit = if bytes > SMALL_BYTES {
            let share = match client {
                Client::Member => self.authenticated.try_take(None, bytes as usize),
                Client::User(name) => self.authenticated.try_take(Some(name), bytes as usize),
                Client::Address(address) => self.unauthenticated.try_take(Some(address), bytes as usize),
            };
            Some(share.ok_or_else(Status::too_many_requests)?)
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
    use super::*;

    #[tokio::test]
    async fn uploads_from_one_address_block_neither_users_nor_other_addresses() {
        let uploads = Uploads::default();
        let anonymous = Client::Address("192.0.2.1".to_owned());
        let other = Client::Address("192.0.2.2".to_owned());
        let admin = Client::User("admin".to_owned());
        let large = || body::full(vec![0; 1 << 20]);
        let mut held = Vec::new();
        for _ in 0..16 {
            held.push(uploads.read(&anonymous, large()).await.unwrap());
        }
        let refusal = uploads.read(&anonymous, large()).await.err().unwrap();
        assert_eq!(refusal.into_response().status(), 429);
        assert!(uploads.read(&anonymous, body::full("{}")).await.is_ok());
        assert!(uploads.read(&admin, large()).await.is_ok());
        assert!(uploads.read(&other, large()).await.is_ok());
        held.clear();
        assert!(uploads.read(&anonymous, large()).await.is_ok());
    }
}
