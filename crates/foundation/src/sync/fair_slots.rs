//! Concurrency limit for expensive requests, which no tenant can exhaust.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{KeyGuard, KeyedMutex};

/// Two pools of slots: one for administrators, and one in which each tenant holds or awaits one slot at a time.
///
/// A tenant's request therefore waits for at most one request of each other tenant.
#[derive(Debug)]
pub struct FairSlots {
    of_administrators: Arc<Semaphore>,
    of_tenants: Arc<Semaphore>,
    turns: KeyedMutex<String>,
}

/// Holds a slot until it is dropped.
#[derive(Debug)]
pub struct Slot {
    _permit: Option<OwnedSemaphorePermit>,
    _turn: Option<KeyGuard>,
}

impl FairSlots {
    /// Creates both pools with `count` slots each.
    pub fn new(count: usize) -> Self {
        Self {
            of_administrators: Arc::new(Semaphore::new(count)),
            of_tenants: Arc::new(Semaphore::new(count)),
            turns: KeyedMutex::default(),
        }
    }

    /// Waits for a slot of a tenant, or of an administrator if there is none. Cancel-safe.
    pub async fn acquire(&self, tenant: Option<&str>) -> Slot {
        let (pool, turn) = match tenant {
            Some(tenant) => (&self.of_tenants, Some(self.turns.lock(tenant.to_owned()).await)),
            None => (&self.of_administrators, None),
        };
        Slot {
            // The pools are never closed.
            _permit: Arc::clone(pool).acquire_owned().await.ok(),
            _turn: turn,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn queue_of_one_tenant_delays_neither_another_nor_an_administrator() {
        let slots = FairSlots::new(1);
        let held = slots.acquire(Some("greedy")).await;
        let mut queued = Vec::from_iter((0..8).map(|_| Box::pin(slots.acquire(Some("greedy")))));
        let mut other = Box::pin(slots.acquire(Some("other")));
        assert!(queued.iter_mut().all(|next| next.now_or_never().is_none()));
        assert!(other.as_mut().now_or_never().is_none());
        assert!(slots.acquire(None).now_or_never().is_some());

        drop(held);
        assert!(queued.iter_mut().all(|next| next.now_or_never().is_none()));
        assert!(other.now_or_never().is_some());
        assert!(queued[0].as_mut().now_or_never().is_some());
    }

    #[tokio::test]
    async fn tenant_holds_one_slot_and_an_administrator_several() {
        let slots = FairSlots::new(2);
        let _held = [slots.acquire(Some("a")).await, slots.acquire(None).await];
        for (tenant, is_free) in [(Some("a"), false), (Some("b"), true), (None, true)] {
            assert_eq!(slots.acquire(tenant).now_or_never().is_some(), is_free, "{tenant:?}");
        }
    }
}
