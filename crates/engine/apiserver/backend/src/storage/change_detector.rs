//! Change detection for a key prefix. Caches use it in place of an informer, to reload before the next request.

use std::sync::Arc;

use engenho_store::{KeyRange, Store, Watcher};

/// A store watcher that only reports whether its range has changed.
#[derive(Default)]
pub struct ChangeDetector(Option<Watcher>);

impl ChangeDetector {
    /// Returns whether the range is unchanged up to the local replica's latest revision. Initially and after a change,
    /// it returns false until [`ChangeDetector::follow`] is called.
    pub fn is_unchanged(&mut self) -> bool {
        let unchanged = self.0.as_mut().is_some_and(Watcher::is_unchanged);
        if !unchanged {
            self.0 = None;
        }
        unchanged
    }

    /// Starts to detect changes of `prefix` after `revision`, at which the caller has read it.
    pub fn follow(&mut self, store: &Arc<Store>, prefix: &str, revision: u64) {
        self.0 = store.watch(KeyRange::prefix(prefix.to_owned()), revision).ok();
    }
}
