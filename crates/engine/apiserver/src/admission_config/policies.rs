//! Cache of the active admission policies and their bindings. After a change, the next request reloads it from
//! the local replica. Each revision of a policy is compiled once.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use engenho_apimachinery::storage_key;
use parking_lot::Mutex;
use serde_json::Value;

use super::policy::{Binding, Policy};
use crate::protocol::status::Status;
use crate::storage::change_detector::ChangeDetector;
use crate::storage::{Storage, parse_stored};

/// A policy with its bindings.
#[derive(Debug, Clone)]
pub(crate) struct PolicyHook {
    /// The policy.
    pub policy: Arc<Policy>,
    /// The policy's bindings, sorted by name.
    pub bindings: Arc<[Binding]>,
}

/// The active policies.
#[derive(Default)]
pub(crate) struct Policies {
    validating: Mutex<State>,
    mutating: Mutex<State>,
}

#[derive(Default)]
struct State {
    hooks: Arc<Vec<PolicyHook>>,
    /// Compiled policies and their revisions, by storage key.
    compiled: BTreeMap<Vec<u8>, (u64, Arc<Policy>)>,
    change_detector: ChangeDetector,
}

impl fmt::Debug for Policies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Policies").finish_non_exhaustive()
    }
}

impl Policies {
    /// Returns the validating policies that have a binding, as of the local replica's latest revision.
    ///
    /// # Errors
    /// The store cannot be read. The caller must then fail the request.
    pub(crate) fn current(&self, storage: &Storage) -> Result<Arc<Vec<PolicyHook>>, Status> {
        hooks(
            &mut self.validating.lock(),
            storage,
            storage_key::VALIDATING_POLICIES_AND_BINDINGS,
        )
    }

    /// Like [`Self::current`], for the mutating policies.
    pub(crate) fn mutating(&self, storage: &Storage) -> Result<Arc<Vec<PolicyHook>>, Status> {
        hooks(
            &mut self.mutating.lock(),
            storage,
            storage_key::MUTATING_POLICIES_AND_BINDINGS,
        )
    }
}

fn hooks(state: &mut State, storage: &Storage, prefix: &'static str) -> Result<Arc<Vec<PolicyHook>>, Status> {
    if !state.change_detector.is_unchanged() {
        read(state, storage, prefix)?;
    }
    Ok(state.hooks.clone())
}

fn read(state: &mut State, storage: &Storage, prefix: &'static str) -> Result<(), Status> {
    let found = storage.list(prefix)?;
    let (of_policies, of_bindings) = (format!("{prefix}ies/"), format!("{prefix}ybindings/"));
    let mut compiled = BTreeMap::new();
    let mut bindings: BTreeMap<String, Vec<Binding>> = BTreeMap::new();
    for kv in &found.kvs {
        let object = || -> Result<Value, Status> { parse_stored(&storage.open(kv)?.bytes) };
        if kv.key.starts_with(of_bindings.as_bytes()) {
            let binding = Binding::new(&object()?);
            bindings.entry(binding.policy.clone()).or_default().push(binding);
        } else if kv.key.starts_with(of_policies.as_bytes()) {
            let known = state.compiled.remove(&kv.key[..]);
            let policy = match known.filter(|(revision, _)| *revision == kv.mod_revision) {
                Some((_, policy)) => policy,
                None => Arc::new(Policy::new(&object()?)),
            };
            compiled.insert(kv.key.to_vec(), (kv.mod_revision, policy));
        }
    }
    let hooks = compiled.values().filter_map(|(_, policy)| {
        let bindings = bindings.remove(&policy.name)?.into();
        let policy = policy.clone();
        Some(PolicyHook { policy, bindings })
    });
    state.hooks = Arc::new(hooks.collect());
    state.compiled = compiled;
    state
        .change_detector
        .follow(&storage.client().store, prefix, found.revision);
    Ok(())
}
