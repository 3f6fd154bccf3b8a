//! Expiry of store (etcd) leases: a lease that is not kept alive is revoked and its keys are deleted.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlDeps, ControlError, Key, Reconciler, Requeue, Watches};
use engenho_store::{LeaseClock, StoreClient, StoreError, WriteError};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Deadline of one proposal.
const DEADLINE: Duration = Duration::from_secs(5);
/// Polling interval while leases exist.
const TICK: Duration = Duration::from_millis(500);
/// Maximum number of leases revoked concurrently.
const EXPIRY_CONCURRENCY: usize = 64;
/// Interval at which the ages of leases older than that interval are checkpointed, as in etcd, and the maximum number
/// of leases per log entry.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(300);
const CHECKPOINT_LEASES: usize = 1000;

/// Revokes expired leases.
pub(crate) struct Leases {
    store: StoreClient,
    term: u64,
    begun: Instant,
    /// Measured from `begun`.
    next_checkpoint: Mutex<Duration>,
    clock: Mutex<LeaseClock>,
}

impl Leases {
    pub(crate) fn new(deps: &ControlDeps) -> Self {
        Self {
            store: deps.store.clone(),
            term: deps.term,
            next_checkpoint: Mutex::default(),
            begun: Instant::now(),
            clock: Mutex::default(),
        }
    }
}

impl Reconciler for Leases {
    const NAME: &'static str = "leases";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton().signal(self.store.store.watch_first_lease());
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let leases = self.store.store.leases();
        let expired = self.clock.lock().expired(self.begun.elapsed(), &leases);
        for some in expired.chunks(EXPIRY_CONCURRENCY) {
            let ending = some
                .iter()
                .map(|lease| self.store.lease_expire(lease, Some(self.term), DEADLINE));
            for (lease, ended) in some.iter().zip(join_all(ending).await) {
                match ended {
                    Ok(keys) => tracing::debug!(lease = lease.id, keys, "revoked expired lease"),
                    Err(WriteError::Store(StoreError::LeaseNotFound { .. } | StoreError::LeaseRenewed { .. })) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        if self.begun.elapsed() >= *self.next_checkpoint.lock() {
            let old: Vec<_> = leases
                .iter()
                .copied()
                .filter(|lease| lease.age >= CHECKPOINT_INTERVAL)
                .collect();
            for some in old.chunks(CHECKPOINT_LEASES) {
                self.store.lease_checkpoint(some, Some(self.term), DEADLINE).await?;
                *self.next_checkpoint.lock() = self.begun.elapsed() + CHECKPOINT_INTERVAL;
            }
        }
        Ok(match leases.is_empty() {
            true => Requeue::OnChange,
            false => Requeue::After(TICK),
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use engenho_store::{Op, Txn, testing};

    use super::*;

    fn of(store: &StoreClient) -> Leases {
        Leases {
            store: store.clone(),
            term: 1,
            begun: Instant::now(),
            next_checkpoint: Mutex::default(),
            clock: Mutex::default(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn checkpoint_restores_lease_age_on_a_new_replica() {
        use revoada_core::consensus::Application;
        let store = testing::client();
        let leases = of(&store);
        let key = Key::new("", "");
        let id = store.lease_grant(0, 3600, DEADLINE).await.unwrap();
        let left_s = || {
            let (later, mut image) = (testing::client().store, Vec::new());
            store.store.image().write(&mut image).unwrap();
            later.restore(9, &mut &image[..]).unwrap();
            later.lease(id).unwrap().remaining().as_secs()
        };
        tokio::time::advance(Duration::from_secs(400)).await;
        leases.reconcile(&key).await.unwrap();
        assert_eq!(left_s(), 3200);

        let before = store.store.leases();
        store.lease_keep_alive(id, DEADLINE).await.unwrap();
        store.lease_checkpoint(&before, None, DEADLINE).await.unwrap();
        assert_eq!(left_s(), 3600, "a late checkpoint must not undo a renewal");
    }

    #[tokio::test]
    async fn expired_lease_deletes_its_keys() {
        let store = testing::client();
        let mut leases = of(&store);
        let key = Key::new("", "");
        assert_eq!(leases.reconcile(&key).await.unwrap(), Requeue::OnChange);
        let first_lease = store.store.watch_first_lease();
        let id = store.lease_grant(0, 60, DEADLINE).await.unwrap();
        assert!(first_lease.has_changed().unwrap());
        let put = Op::Put {
            key: Bytes::from_static(b"k"),
            value: Bytes::from_static(b"v"),
            lease: id,
            prev_kv: false,
            revision_splice: None,
        };
        let txn = Txn {
            success: vec![put],
            ..Txn::default()
        };
        store.txn(txn, None, DEADLINE).await.unwrap();
        assert_eq!(leases.reconcile(&key).await.unwrap(), Requeue::After(TICK));
        leases.begun = leases.begun.checked_sub(Duration::from_secs(50)).unwrap();
        leases.reconcile(&key).await.unwrap();
        assert!(store.store.get(b"k").is_some());

        leases.begun = leases.begun.checked_sub(Duration::from_secs(20)).unwrap();
        leases.term = 2;
        assert!(leases.reconcile(&key).await.is_err(), "another term's write is refused");
        leases.term = 1;
        leases.reconcile(&key).await.unwrap();
        assert_eq!((store.store.get(b"k"), store.store.leases()), (None, vec![]));
    }
}
