//! Periodic store compaction. Keeps five minutes of history unless configured otherwise, and writes nothing to an idle
//! store.

use std::sync::{Arc, Weak};
use std::time::Duration;

use engenho_controller_runtime::{ControlDeps, ControlError, Key, Reconciler, Requeue, Watches};
use engenho_store::{COMPACTION_WINDOW, RevisionSamples, Store, StoreClient, StoreError, WriteError};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Settings;

/// Deadline of one proposal.
const DEADLINE: Duration = Duration::from_secs(5);

/// Revision samples that outlast a term. A compaction needs samples from before the retention, so a cluster whose terms
/// are shorter than that would otherwise never compact.
#[derive(Debug, Clone, Default)]
pub struct CompactionSamples(Arc<Mutex<Option<Sampled>>>);

#[derive(Debug)]
struct Sampled {
    /// The samples do not apply to a store that replaces this one.
    store: Weak<Store>,
    begun: Instant,
    samples: RevisionSamples,
}

impl CompactionSamples {
    /// Records the store's revision, and returns the revision to compact at if a compaction is due.
    fn observe(&self, store: &Arc<Store>, window: Duration) -> Option<u64> {
        let mut sampled = self.0.lock();
        sampled.take_if(|sampled| sampled.store.as_ptr() != Arc::as_ptr(store));
        let Sampled { begun, samples, .. } = sampled.get_or_insert_with(|| Sampled {
            store: Arc::downgrade(store),
            begun: Instant::now(),
            samples: RevisionSamples::default(),
        });
        samples.observe_within(begun.elapsed(), window, store.revision(), store.compacted())
    }
}

/// Compacts the store.
pub(crate) struct Compaction {
    store: StoreClient,
    term: u64,
    window: Duration,
    samples: CompactionSamples,
}

impl Compaction {
    pub(crate) fn new(deps: &ControlDeps, settings: &Settings) -> Self {
        Self::of_term(deps.store.clone(), deps.term, settings)
    }

    fn of_term(store: StoreClient, term: u64, settings: &Settings) -> Self {
        Self {
            store,
            term,
            window: settings.retention.unwrap_or(COMPACTION_WINDOW),
            samples: settings.compaction_samples.clone(),
        }
    }
}

impl Reconciler for Compaction {
    const NAME: &'static str = "compaction";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton();
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        if let Some(at) = self.samples.observe(&self.store.store, self.window) {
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

    fn retaining(window: Duration) -> Settings {
        Settings {
            retention: Some(window),
            ..Settings::default()
        }
    }

    async fn write(store: &StoreClient) {
        let txn = Txn {
            success: vec![Op::put("k", store.store.revision().to_string())],
            ..Txn::default()
        };
        store.txn(txn, None, DEADLINE).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn terms_shorter_than_the_retention_still_compact() {
        let settings = Settings::default();
        // The second store must not be compacted by the first one's samples.
        for _ in 0..2 {
            let dir = tempfile::tempdir().unwrap();
            let store = testing::client_with(StoreOptions::with_history(dir.path()));
            for minute in 0..=8 {
                assert_eq!(store.store.compaction(), 0, "before minute {minute}");
                write(&store).await;
                let compaction = Compaction::of_term(store.clone(), 1, &settings);
                compaction.reconcile(&Key::new("", "")).await.unwrap();
                tokio::time::advance(Duration::from_secs(60)).await;
            }
            assert_eq!(store.store.compaction(), store.store.revision() - 5);
        }
    }

    #[tokio::test]
    async fn a_busy_store_is_compacted_and_an_idle_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let store = testing::client_with(StoreOptions::with_history(dir.path()));
        let compaction = Compaction::of_term(store.clone(), 1, &retaining(Duration::from_millis(200)));
        let deadline = Instant::now() + Duration::from_secs(8);
        while store.store.compacted() < 2 {
            assert!(Instant::now() < deadline, "never compacted");
            write(&store).await;
            let Requeue::After(wait) = compaction.reconcile(&Key::new("", "")).await.unwrap() else {
                panic!()
            };
            tokio::time::sleep(wait).await;
        }
        assert!(store.store.compacted() < store.store.revision());

        // The read index equals the log's length, so this checks that idle reconciles append nothing.
        let compaction = Compaction::of_term(store.clone(), 1, &retaining(Duration::from_millis(20)));
        store.compact(store.store.revision(), None, DEADLINE).await.unwrap();
        let before = store.linearizable(DEADLINE).await.unwrap();
        for _ in 0..50 {
            compaction.reconcile(&Key::new("", "")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        assert_eq!(store.linearizable(DEADLINE).await.unwrap(), before);
    }
}
