//! Finds the namespaces whose plans a change of the store can affect.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::storage_key;
use engenho_controller_runtime::RawChange;
use parking_lot::Mutex;

use super::store::is_marked;
use crate::GROUP;
use crate::plan::OwnedKind;

/// The storage keys of the caixa objects in each namespace that has some.
#[derive(Default)]
pub(crate) struct UsedNamespaces(Mutex<BTreeMap<String, BTreeSet<String>>>);

impl UsedNamespaces {
    pub(crate) fn all(&self) -> Vec<String> {
        self.0.lock().keys().cloned().collect()
    }

    /// Records a change, and returns the namespace to plan again.
    pub(crate) fn note<'a>(&self, change: &RawChange<'a>) -> Option<&'a str> {
        let (resource, namespace) = change
            .key
            .strip_prefix(storage_key::ROOT)?
            .rsplit_once('/')?
            .0
            .rsplit_once('/')?;
        let mut used = self.0.lock();
        if resource.split_once('/')?.0 != GROUP {
            let is_input =
                used.contains_key(namespace) && OwnedKind::ALL.iter().any(|(_, _, owned)| *owned == resource);
            return (is_input && change.value.is_none_or(|json| is_marked(json))).then_some(namespace);
        }
        let keys = used.entry(namespace.to_owned()).or_default();
        match change.value {
            Some(_) => keys.insert(change.key.to_owned()),
            None => keys.remove(change.key),
        };
        if keys.is_empty() {
            used.remove(namespace);
        }
        Some(namespace)
    }
}
