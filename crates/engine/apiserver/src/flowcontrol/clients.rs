//! The limit on one client's seats in a priority level.
//!
//! Fair queuing only chooses who gets a seat that becomes free. It does not help while slow requests hold all seats, or
//! while a namespace's many ServiceAccounts fill all queues. Requests beyond a client's part therefore wait here.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_authz::Identity;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::shares::client_of;

/// Maximum number of a client's requests that wait.
const WAITING_MAX: usize = 1_000;

/// A priority level and a client.
type Key = (Arc<str>, String);

/// The clients that have requests.
#[derive(Default)]
pub(super) struct Clients(Mutex<BTreeMap<Key, Client>>);

struct Client {
    seats: Arc<Semaphore>,
    /// Follows the level upwards. It starts afresh once the client is idle.
    limit: u32,
    requests: usize,
}

impl Client {
    fn raise(&mut self, limit: u32) {
        self.seats.add_permits(limit.saturating_sub(self.limit) as usize);
        self.limit = self.limit.max(limit);
    }
}

/// A request's part of a client's limit, or its place in the client's queue.
pub(super) struct ClientSeats {
    clients: Arc<Clients>,
    key: Key,
    permit: Option<OwnedSemaphorePermit>,
}

impl Clients {
    /// Waits until `user` may ask for `seats` more of the level's `level_seats`. A user gets half of those, and the
    /// ServiceAccounts of a namespace three quarters, so that a controller cannot block its own webhook. Returns `None`
    /// if too many requests wait.
    pub(crate) async fn enter(
        self: &Arc<Self>,
        level: &Arc<str>,
        level_seats: u64,
        user: &Identity,
        seats: u64,
    ) -> Option<Vec<ClientSeats>> {
        let client = client_of(user);
        let shared_limit = level_seats * 3 / 4;
        // The requests that wait ahead of this one know only the earlier limit.
        if client != user.user
            && let Some(shared) = self.0.lock().get_mut(&(Arc::clone(level), client.to_owned()))
        {
            shared.raise(u32::try_from(shared_limit).unwrap_or(u32::MAX));
        }
        let mut held = vec![self.acquire(level, &user.user, level_seats / 2, seats).await?];
        if client != user.user {
            held.push(self.acquire(level, client, shared_limit, seats).await?);
        }
        Some(held)
    }

    async fn acquire(self: &Arc<Self>, level: &Arc<str>, client: &str, limit: u64, seats: u64) -> Option<ClientSeats> {
        let key = (Arc::clone(level), client.to_owned());
        let limit = u32::try_from(limit).unwrap_or(u32::MAX).max(1);
        let semaphore = {
            let mut clients = self.0.lock();
            let client = clients.entry(key.clone()).or_insert_with(|| Client {
                seats: Arc::new(Semaphore::new(0)),
                limit: 0,
                requests: 0,
            });
            client.raise(limit);
            if client.requests >= client.limit as usize + WAITING_MAX {
                return None;
            }
            client.requests += 1;
            Arc::clone(&client.seats)
        };
        let mut held = ClientSeats {
            clients: Arc::clone(self),
            key,
            permit: None,
        };
        let seats = u32::try_from(seats).unwrap_or(limit).clamp(1, limit);
        held.permit = Some(semaphore.acquire_many_owned(seats).await.ok()?);
        Some(held)
    }
}

impl Drop for ClientSeats {
    fn drop(&mut self) {
        self.permit.take();
        let mut clients = self.clients.0.lock();
        if let Some(client) = clients.get_mut(&self.key) {
            client.requests -= 1;
            if client.requests == 0 {
                clients.remove(&self.key);
            }
        }
    }
}
