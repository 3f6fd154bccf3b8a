//! Selectors of Services and workloads, from which the default topology spread constraints are derived.

use std::collections::BTreeMap;

use engenho_apimachinery::selector::{Labels, Selector};
use k8s_openapi::api::core::v1::Pod;

/// Kind of a workload that controls pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OwnerKind {
    /// `v1`
    ReplicationController,
    /// `apps/v1`
    ReplicaSet,
    /// `apps/v1`
    StatefulSet,
}

impl OwnerKind {
    fn of(version: &str, kind: &str) -> Option<Self> {
        match (version, kind) {
            ("v1", "ReplicationController") => Some(Self::ReplicationController),
            ("apps/v1", "ReplicaSet") => Some(Self::ReplicaSet),
            ("apps/v1", "StatefulSet") => Some(Self::StatefulSet),
            _ => None,
        }
    }
}

/// Selectors of services and workloads.
#[derive(Debug, Clone, Default)]
pub struct Owners {
    services: BTreeMap<String, BTreeMap<String, Labels>>,
    workloads: BTreeMap<(OwnerKind, String), Selector>,
}

impl Owners {
    /// Sets a Service's selector.
    pub fn upsert_service(&mut self, namespace: &str, name: &str, selector: Option<&Labels>) {
        let services = self.services.entry(namespace.to_owned()).or_default();
        match selector.filter(|selector| !selector.is_empty()) {
            Some(selector) => services.insert(name.to_owned(), selector.clone()),
            None => services.remove(name),
        };
    }

    /// Removes a Service.
    pub fn remove_service(&mut self, namespace: &str, name: &str) {
        if let Some(services) = self.services.get_mut(namespace) {
            services.remove(name);
            if services.is_empty() {
                self.services.remove(namespace);
            }
        }
    }

    /// Sets a workload's selector. `key` is `namespace/name`.
    pub fn upsert_workload(&mut self, kind: OwnerKind, key: &str, selector: Selector) {
        self.workloads.insert((kind, key.to_owned()), selector);
    }

    /// Removes a workload.
    pub fn remove_workload(&mut self, kind: OwnerKind, key: &str) {
        self.workloads.remove(&(kind, key.to_owned()));
    }

    /// Returns the combined selector of a pod's Services and its controller (upstream's `DefaultSelector`), or `None`
    /// if it has neither.
    pub fn siblings(&self, pod: &Pod) -> Option<Selector> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let empty = Labels::new();
        let labels = pod.metadata.labels.as_ref().unwrap_or(&empty);
        let mut shared = Labels::new();
        for selector in self.services.get(namespace).into_iter().flat_map(BTreeMap::values) {
            if selector.iter().all(|(key, value)| labels.get(key) == Some(value)) {
                shared.extend(selector.clone());
            }
        }
        let selector = Selector::of_labels(&shared);
        let controller = pod
            .metadata
            .owner_references
            .iter()
            .flatten()
            .find(|owner| owner.controller == Some(true));
        let workload = controller.and_then(|owner| {
            let kind = OwnerKind::of(&owner.api_version, &owner.kind)?;
            self.workloads.get(&(kind, format!("{namespace}/{}", owner.name)))
        });
        let selector = match workload {
            Some(workload) => selector.and(workload),
            None => selector,
        };
        (!selector.is_everything()).then_some(selector)
    }
}
