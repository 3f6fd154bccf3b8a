//! Periodic store compaction. Keeps five minutes of history unless configured otherwise, and writes nothing to an idle
//! store.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlDeps, ControlError, Key, Reconciler, Requeue, Watches};
use engenho_store::{COMPACTION_WINDOW, RevisionSamples, StoreClient, StoreError, WriteError};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Deadline of one proposal.
const DEADLINE: Duration = Duration::from_secs(5);

/// Compacts the store.
pub(crate) struct Compaction {
    store: StoreClient,
    term: u64,
    window: Duration,
    begun: Instant,
    samples: Mutex<RevisionSamples>,
}

impl Compaction {
    pub(crate) fn new(deps: &ControlDeps, retention: Option<Duration>) -> Self {
        Self::within(deps.store.clone(), deps.term, retention.unwrap_or(COMPACTION_WINDOW))
    }

    fn within(store: StoreClient, term: u64, window: Duration) -> Self {
        Self {
            store,
            term,
            window,
            begun: Instant::now(),
            samples: Mutex::default(),
        }
    }
}

impl Reconciler for Compaction {
    const NAME: &'static str = "compaction";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton();
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let (revision, compacted) = (self.store.store.revision(), self.store.store.compacted());
        let now = self.begun.elapsed();
        let due = self
            .samples
            .lock()
            .observe_within(now, self.window, revision, compacted);
        if let Some(at) = due {
            match self.store.compact(at, Some(self.term), DEADLINE).await {
                Ok(_) => tracing::debug!(revision = at, "compacted the store"),
                // A client of the etcd API compacted first.
                Err(WriteError::Store(StoreError::Compacted { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Requeue::After(self.window / 20))
    }
}

#[cfg(test)]
mod tests {
    use engenho_store::{Op, StoreOptions, Txn, testing};

    use super::*;

    #[tokio::test]
    async fn a_busy_store_is_compacted_and_an_idle_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::client_with(StoreOptions::with_history(dir.path()));
        let compaction = Compaction::within(store.clone(), 1, Duration::from_millis(200));
        let deadline = Instant::now() + Duration::from_secs(8);
        let mut writes = 0;
        while store.store.compacted() < 2 {
            assert!(Instant::now() < deadline, "never compacted");
            let txn = Txn {
                success: vec![Op::put("k", format!("{writes}"))],
                ..Txn::default()
            };
            store.txn(txn, None, DEADLINE).await.unwrap();
            writes += 1;
            let Requeue::After(wait) = compaction.reconcile(&Key::new("", "")).await.unwrap() else {
                panic!()
            };
            tokio::time::sleep(wait).await;
        }
        assert!(store.store.compacted() < store.store.revision());

        // The read index equals the log's length, so this checks that idle reconciles append nothing.
        let compaction = Compaction::within(store.clone(), 1, Duration::from_millis(20));
        store.compact(store.store.revision(), None, DEADLINE).await.unwrap();
        let before = store.linearizable(DEADLINE).await.unwrap();
        for _ in 0..50 {
            compaction.reconcile(&Key::new("", "")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        assert_eq!(store.linearizable(DEADLINE).await.unwrap(), before);
    }
}
