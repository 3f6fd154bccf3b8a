//! Event TTL controller: deletes Events once `--event-ttl` has passed since their last change.
//!
//! Upstream attaches each Event to an etcd lease, which costs a log entry. Here expired Events are swept in batches,
//! and a sweep without any Events costs one range read.

mod plan;

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::{ControlDeps, ControlError, Key, Reconciler, Requeue, Watches};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engenho_store::{Compare, KeyRange, Op, RangeRequest, StoreClient, Txn};
use parking_lot::Mutex;
use revoada_core::env::Clock;

/// Default of `--event-ttl`, as upstream.
const TTL: Duration = Duration::from_secs(3_600);
/// Interval between sweeps, unless the TTL is shorter.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// Deadline of one proposal.
const DEADLINE: Duration = Duration::from_secs(5);
/// Deletions per transaction; below the store's limit on operations.
const BATCH: usize = 100;

/// Deletes expired Events.
pub(crate) struct EventTtl {
    store: StoreClient,
    clock: Arc<dyn Clock>,
    term: u64,
    ttl: Duration,
    /// Expiry of each Event, cached with the revision that it was computed from.
    known: Mutex<BTreeMap<Bytes, Expiry>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Expiry {
    revision: u64,
    expires_unix_ms: u64,
}

impl EventTtl {
    pub(crate) fn new(deps: &ControlDeps, ttl: Option<Duration>) -> Self {
        Self {
            store: deps.store.clone(),
            clock: deps.clock.clone(),
            term: deps.term,
            ttl: ttl.unwrap_or(TTL),
            known: Mutex::default(),
        }
    }

    /// Refreshes `known` from the store. Returns the keys and revisions of the expired Events.
    fn expired(&self) -> Result<Vec<(Bytes, u64)>, ControlError> {
        let mut known = self.known.lock();
        let mut before = std::mem::take(&mut *known);
        let store = &self.store.store;
        let mut request = RangeRequest::new(KeyRange::prefix(storage_key::EVENTS));
        request.keys_only = true;
        if store.range_page(&request.clone().limit(1))?.kvs.is_empty() {
            return Ok(Vec::new());
        }
        for kv in store.range(&request)?.kvs {
            let expiry = match before.remove(&kv.key) {
                Some(expiry) if expiry.revision == kv.mod_revision => expiry,
                _ => {
                    let Some(event) = store.get(&kv.key) else { continue };
                    Expiry {
                        revision: event.mod_revision,
                        expires_unix_ms: plan::expires_unix_ms(&event.value, self.ttl),
                    }
                }
            };
            known.insert(kv.key, expiry);
        }
        let now = self.clock.unix_ms();
        let over = known.iter().filter(|(_, expiry)| expiry.expires_unix_ms <= now);
        Ok(over.map(|(key, expiry)| (key.clone(), expiry.revision)).collect())
    }
}

impl Reconciler for EventTtl {
    const NAME: &'static str = "events";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.singleton();
    }

    async fn reconcile(&self, _: &Key) -> Result<Requeue, ControlError> {
        let over = self.expired()?;
        for batch in over.chunks(BATCH) {
            let txn = Txn {
                // If an Event changed meanwhile, its whole batch is skipped until the next sweep.
                compares: batch
                    .iter()
                    .map(|(key, revision)| Compare::mod_revision(key.clone(), *revision))
                    .collect(),
                success: batch.iter().map(|(key, _)| delete(key.clone())).collect(),
                failure: Vec::new(),
            };
            self.store.txn(txn, Some(self.term), DEADLINE).await?;
        }
        if !over.is_empty() {
            tracing::debug!(events = over.len(), "deleted expired Events");
        }
        Ok(Requeue::After(self.ttl.clamp(Duration::from_secs(1), SWEEP_INTERVAL)))
    }
}

fn delete(key: Bytes) -> Op {
    Op::DeleteRange {
        range: KeyRange::key(key),
        prev_kv: false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use engenho_controller_runtime::times;
    use engenho_store::testing;

    use super::*;

    struct TestClock(AtomicU64);

    impl Clock for TestClock {
        fn unix_ms(&self) -> u64 {
            self.0.load(Ordering::SeqCst)
        }
    }

    #[tokio::test]
    async fn only_expired_events_are_deleted() {
        let store = testing::client();
        let clock = Arc::new(TestClock(AtomicU64::new(10_000_000)));
        let mut events = EventTtl {
            store: store.clone(),
            clock: clock.clone(),
            term: 1,
            ttl: TTL,
            known: Mutex::default(),
        };
        let all = Key::new("", "");
        events.reconcile(&all).await.unwrap();
        assert_eq!(store.store.revision(), 1);

        let put = |key: String, at: u64| {
            let event = format!(r#"{{"metadata":{{"creationTimestamp":"{}"}}}}"#, times::text(at));
            let txn = Txn {
                success: vec![Op::put(key, event)],
                ..Txn::default()
            };
            let store = store.clone();
            async move { store.txn(txn, None, DEADLINE).await.unwrap() }
        };
        for number in 0..250 {
            put(format!("/registry/core/events/a/{number}"), 10_000_000).await;
        }
        put("/registry/core/events/a/young".into(), 12_000_000).await;
        put("/registry/core/eventsource/a/x".into(), 0).await;
        let revision = store.store.revision();
        events.reconcile(&all).await.unwrap();
        assert_eq!((store.store.revision(), events.known.lock().len()), (revision, 251));

        // An update restarts the Event's TTL.
        put("/registry/core/events/a/7".into(), 13_000_000).await;
        clock.0.store(14_000_000, Ordering::SeqCst);
        events.reconcile(&all).await.unwrap();
        assert_eq!(store.store.revision(), revision + 1 + 3);
        let left = store
            .store
            .range(&RangeRequest::new(KeyRange::prefix("/registry/core/")))
            .unwrap();
        let keys: Vec<_> = left
            .kvs
            .iter()
            .map(|kv| String::from_utf8_lossy(&kv.key).into_owned())
            .collect();
        let expected = ["events/a/7", "events/a/young", "eventsource/a/x"].map(|key| format!("/registry/core/{key}"));
        assert_eq!(keys, expected);

        clock.0.store(90_000_000, Ordering::SeqCst);
        events.term = 2;
        assert!(events.reconcile(&all).await.is_err(), "another term's write is refused");
        events.term = 1;
        events.reconcile(&all).await.unwrap();
        events.reconcile(&all).await.unwrap();
        assert!(events.known.lock().is_empty());
    }
}
