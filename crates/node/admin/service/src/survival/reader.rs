//! The reader of the local replica. It decodes only the objects that have changed since its last pass.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::storage_key::resource;
use engenho_client::typed::Kind;
use engenho_store::{KeyRange, RangeRequest, Store};
use engenho_survival::{ADDRESS_LEASES, Controller, State};
use engenho_volume_api::GROUP;
use serde::de::DeserializeOwned;

/// Sets an object from its JSON, or deletes it.
type Apply = fn(&mut State, &str, Option<&[u8]>) -> serde_json::Result<()>;

fn typed<T: Kind>(json: Option<&[u8]>) -> serde_json::Result<Option<T>> {
    json.map(T::from_json).transpose()
}

fn plain<T: DeserializeOwned>(json: Option<&[u8]>) -> serde_json::Result<Option<T>> {
    json.map(serde_json::from_slice).transpose()
}

/// The API group and the plural of each kind, and the start of the keys that matter.
#[rustfmt::skip]
const SOURCES: [(&str, &str, &str, Apply); 14] = [
    ("core", "nodes", "", |state, key, json| typed(json).map(|it| state.set_node(key, it))),
    ("core", "namespaces", "", |state, key, json| typed(json).map(|it| state.set_namespace(key, it))),
    ("core", "pods", "", |state, key, json| typed(json).map(|it| state.set_pod(key, it))),
    ("core", "services", "", |state, key, json| typed(json).map(|it| state.set_service(key, it))),
    ("core", "persistentvolumeclaims", "", |state, key, json| typed(json).map(|it| state.set_claim(key, it))),
    ("core", "persistentvolumes", "", |state, key, json| typed(json).map(|it| state.set_persistent_volume(key, it))),
    ("storage.k8s.io", "storageclasses", "", |state, key, json| typed(json).map(|it| state.set_storage_class(key, it))),
    (GROUP, "volumes", "", |state, key, json| plain(json).map(|it| state.set_volume(key, it))),
    ("coordination.k8s.io", "leases", ADDRESS_LEASES, |state, key, json| typed(json).map(|it| state.set_address(key, it))),
    ("apps", "deployments", "", |state, key, json| controller(state, Controller::Deployment, key, json)),
    ("apps", "replicasets", "", |state, key, json| controller(state, Controller::ReplicaSet, key, json)),
    ("apps", "statefulsets", "", |state, key, json| controller(state, Controller::StatefulSet, key, json)),
    ("batch", "jobs", "", |state, key, json| controller(state, Controller::Job, key, json)),
    ("core", "replicationcontrollers", "", |state, key, json| controller(state, Controller::ReplicationController, key, json)),
];

fn controller(state: &mut State, kind: Controller, key: &str, json: Option<&[u8]>) -> serde_json::Result<()> {
    plain(json).map(|object| state.set_controller(kind, key, object))
}

struct Known {
    revision: u64,
    /// The last pass that found the object.
    pass: u64,
    is_decoded: bool,
}

/// The model's state, with the revision of each object in it.
pub(super) struct Reader {
    pub state: State,
    known: [BTreeMap<String, Known>; SOURCES.len()],
    pass: u64,
    /// The store's revision before the last complete pass.
    revision: Option<u64>,
}

impl Reader {
    pub(super) fn new(state: State) -> Self {
        Self {
            state,
            known: Default::default(),
            pass: 0,
            revision: None,
        }
    }

    /// Brings the state up to date, and returns whether it may have changed.
    pub(super) fn read(&mut self, store: &Arc<Store>) -> Result<bool, String> {
        let revision = store.revision();
        let before = self.revision.take().filter(|before| *before <= revision);
        let mut is_changed = before.is_none();
        if before != Some(revision) {
            self.pass += 1;
            for index in 0..SOURCES.len() {
                is_changed |= self.read_kind(store, index, before)?;
            }
        }
        if is_changed {
            self.state.prune();
            let kinds = SOURCES.iter().zip(&self.known);
            let incomplete = kinds.filter(|(_, known)| known.values().any(|row| !row.is_decoded));
            self.state.undecodable = incomplete.map(|((_, plural, ..), _)| *plural).collect();
        }
        self.revision = Some(revision);
        Ok(is_changed)
    }

    fn read_kind(&mut self, store: &Arc<Store>, index: usize, since: Option<u64>) -> Result<bool, String> {
        let (group, plural, start, apply) = SOURCES[index];
        let prefix = resource(group, plural);
        let range = KeyRange::prefix(format!("{prefix}{start}").into_bytes());
        let watcher = since.and_then(|revision| store.watch(range.clone(), revision).ok());
        if watcher.is_some_and(|mut watcher| watcher.is_unchanged()) {
            return Ok(false);
        }
        let read = store.range(&RangeRequest::new(range));
        let read = read.map_err(|error| format!("failed to read the {plural}: {error}"))?;
        let known = &mut self.known[index];
        let mut is_changed = false;
        for kv in &read.kvs {
            let key = String::from_utf8_lossy(&kv.key[prefix.len()..]);
            if let Some(row) = known.get_mut(&*key).filter(|row| row.revision == kv.mod_revision) {
                row.pass = self.pass;
                continue;
            }
            let row = Known {
                revision: kv.mod_revision,
                pass: self.pass,
                is_decoded: apply(&mut self.state, &key, Some(&kv.value[..])).is_ok(),
            };
            known.insert(key.into_owned(), row);
            is_changed = true;
        }
        known.retain(|key, row| {
            let is_gone = row.pass != self.pass;
            if is_gone {
                // A deletion decodes nothing, so it cannot fail.
                let _ = apply(&mut self.state, key, None);
                is_changed = true;
            }
            !is_gone
        });
        Ok(is_changed)
    }
}
