//! Per-key async mutex (upstream `keymutex`): serialises work on one key while other keys proceed.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};

/// Unused keys are not swept while the table has fewer entries than this.
const SWEEP_MIN: usize = 64;

/// Holds the lock of one key until it is dropped.
pub type KeyGuard = OwnedMutexGuard<()>;

/// One first-in, first-out mutex for each key that is locked or waited for.
#[derive(Debug)]
pub struct KeyedMutex<K>(parking_lot::Mutex<Table<K>>);

#[derive(Debug)]
struct Table<K> {
    mutexes: HashMap<K, Weak<Mutex<()>>>,
    /// Size at which unused keys are removed. It is twice the size after the last sweep, which amortises the cost.
    sweep_at: usize,
}

impl<K> Default for KeyedMutex<K> {
    fn default() -> Self {
        Self(parking_lot::Mutex::new(Table {
            mutexes: HashMap::new(),
            sweep_at: SWEEP_MIN,
        }))
    }
}

impl<K: Eq + Hash> KeyedMutex<K> {
    /// Locks a key. Cancel-safe.
    pub async fn lock(&self, key: K) -> KeyGuard {
        self.mutex_of(key).lock_owned().await
    }

    /// Locks a key, or returns `None` if it is not free within `timeout`.
    pub async fn lock_timeout(&self, key: K, timeout: Duration) -> Option<KeyGuard> {
        tokio::time::timeout(timeout, self.lock(key)).await.ok()
    }

    fn mutex_of(&self, key: K) -> Arc<Mutex<()>> {
        let mut table = self.0.lock();
        if let Some(mutex) = table.mutexes.get(&key).and_then(Weak::upgrade) {
            return mutex;
        }
        if table.mutexes.len() >= table.sweep_at {
            table.mutexes.retain(|_, mutex| mutex.strong_count() > 0);
            table.sweep_at = SWEEP_MIN.max(2 * table.mutexes.len());
        }
        let mutex = Arc::new(Mutex::new(()));
        table.mutexes.insert(key, Arc::downgrade(&mutex));
        mutex
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn same_key_waits_and_other_keys_do_not() {
        let locks = KeyedMutex::<u8>::default();
        let first = locks.lock(1).await;
        let mut second = Box::pin(locks.lock(1));
        assert!(second.as_mut().now_or_never().is_none());
        assert!(locks.lock(2).now_or_never().is_some());
        drop(first);
        assert!(second.now_or_never().is_some());
    }

    #[tokio::test]
    async fn lock_timeout_gives_up_on_a_held_key() {
        let locks = KeyedMutex::<&str>::default();
        let short = Duration::from_millis(5);
        let first = locks.lock_timeout("a", short).await;
        assert!(first.is_some() && locks.lock_timeout("b", short).await.is_some());
        assert!(locks.lock_timeout("a", short).await.is_none());
        drop(first);
        assert!(locks.lock_timeout("a", short).await.is_some());
    }

    #[tokio::test]
    async fn unused_keys_are_swept_and_held_keys_kept() {
        let locks = KeyedMutex::<usize>::default();
        let _held = locks.lock(0).await;
        for key in 1..10 * SWEEP_MIN {
            drop(locks.lock(key).await);
        }
        assert!(locks.0.lock().mutexes.len() <= SWEEP_MIN);
        assert!(locks.lock(0).now_or_never().is_none());
    }
}
