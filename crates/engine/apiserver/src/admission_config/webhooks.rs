//! Cache of the active admission webhooks. After a configuration changes, the next request reloads it from the local
//! replica.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use engenho_apimachinery::storage_key;
use parking_lot::Mutex;

use super::webhook::Webhook;
use crate::protocol::status::Status;
use crate::storage::change_detector::ChangeDetector;
use crate::storage::{Storage, parse_stored};

/// Webhooks in call order: by configuration name, then as listed.
pub(crate) type WebhookList = Arc<Vec<Arc<Webhook>>>;

/// The active admission webhooks.
#[derive(Default)]
pub(crate) struct Webhooks {
    mutating: Mutex<State>,
    validating: Mutex<State>,
}

#[derive(Default)]
struct State {
    hooks: WebhookList,
    /// Parsed configurations and their revisions, by storage key.
    known: BTreeMap<Vec<u8>, (u64, Vec<Arc<Webhook>>)>,
    change_detector: ChangeDetector,
}

impl fmt::Debug for Webhooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Webhooks").finish_non_exhaustive()
    }
}

impl Webhooks {
    /// Returns the mutating webhooks.
    ///
    /// # Errors
    /// The store cannot be read. The caller must then fail the request.
    pub(crate) fn mutating(&self, storage: &Storage) -> Result<WebhookList, Status> {
        current(&mut self.mutating.lock(), storage_key::MUTATING_WEBHOOKS, storage)
    }

    /// Returns the validating webhooks.
    ///
    /// # Errors
    /// The store cannot be read. The caller must then fail the request.
    pub(crate) fn validating(&self, storage: &Storage) -> Result<WebhookList, Status> {
        current(&mut self.validating.lock(), storage_key::VALIDATING_WEBHOOKS, storage)
    }
}

fn current(state: &mut State, prefix: &str, storage: &Storage) -> Result<WebhookList, Status> {
    let unchanged = state.change_detector.is_unchanged();
    if !unchanged {
        let found = storage.list(prefix)?;
        let mut known = BTreeMap::new();
        for kv in &found.kvs {
            let before = state.known.remove(&kv.key[..]);
            let webhooks = match before.filter(|(revision, _)| *revision == kv.mod_revision) {
                Some((_, webhooks)) => webhooks,
                None => {
                    let object = parse_stored(&storage.open(kv)?.bytes)?;
                    Webhook::all(&object).into_iter().map(Arc::new).collect()
                }
            };
            known.insert(kv.key.to_vec(), (kv.mod_revision, webhooks));
        }
        let all = known.values().flat_map(|(_, webhooks)| webhooks.iter().cloned());
        state.hooks = Arc::new(all.collect());
        state.known = known;
        state
            .change_detector
            .follow(&storage.client().store, prefix, found.revision);
    }
    Ok(state.hooks.clone())
}
