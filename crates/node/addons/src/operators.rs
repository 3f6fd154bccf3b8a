//! Pruning order of operators. An operator outlives the custom resources whose finalizers it must remove. Pure.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{items, text};
use serde_json::Value;

use crate::plan::{Entry, Pending};

/// The operators and custom resources among the objects that wait to be pruned.
#[derive(Default)]
pub(crate) struct Operators {
    /// The files that had a workload.
    with_workload: BTreeSet<String>,
    /// By file, the API groups that its CRDs define and its roles name.
    groups: BTreeMap<String, BTreeSet<String>>,
    /// By API group, an object whose deletion waits for a finalizer.
    finalizing: BTreeMap<String, String>,
}

/// Returns whether a group is not one of Kubernetes' own.
fn is_custom(group: &str) -> bool {
    group.contains('.') && !group.ends_with(".k8s.io")
}

pub(crate) fn is_definition(entry: &Entry) -> bool {
    entry.resource.group == "apiextensions.k8s.io"
}

/// Returns the API group of a custom resource, or the one that a CRD defines.
pub(crate) fn custom_group(entry: &Entry) -> Option<&str> {
    match is_definition(entry) {
        true => entry.name.split_once('.').map(|(_, group)| group),
        false => Some(&*entry.resource.group).filter(|group| is_custom(group)),
    }
}

impl Operators {
    /// Adds an object that is not terminating.
    pub(crate) fn add(&mut self, Pending { entry, file, .. }: &Pending, live: &Value) {
        let groups = self.groups.entry(file.clone()).or_default();
        match (&*entry.resource.group, &*entry.resource.kind) {
            ("apps", "Deployment" | "StatefulSet" | "DaemonSet") => _ = self.with_workload.insert(file.clone()),
            ("rbac.authorization.k8s.io", _) => {
                let named = items(&live["rules"]).iter().flat_map(|rule| items(&rule["apiGroups"]));
                groups.extend(named.map(text).filter(|group| is_custom(group)).map(str::to_owned));
            }
            _ if is_definition(entry) => groups.extend(custom_group(entry).map(str::to_owned)),
            _ => {}
        }
    }

    /// Adds a custom resource that has finalizers, or the CRD of one.
    pub(crate) fn add_finalizing(&mut self, entry: &Entry) {
        if let Some(group) = custom_group(entry) {
            self.finalizing
                .entry(group.to_owned())
                .or_insert_with(|| entry.to_string());
        }
    }

    /// Returns whether an operator of this object's API group waits to be pruned.
    pub(crate) fn has_operator(&self, entry: &Entry) -> bool {
        let Some(group) = custom_group(entry) else { return false };
        let manages = |file: &String| self.groups.get(file).is_some_and(|groups| groups.contains(group));
        self.with_workload.iter().any(manages)
    }

    /// Adds the group of a terminating CRD to its file, whose operator must stay until the CRD is gone.
    pub(crate) fn add_terminating(&mut self, pending: &Pending) {
        if is_definition(&pending.entry) {
            self.add(pending, &Value::Null);
        }
    }

    /// Returns the reason that an object must stay, if it belongs to an operator that is still needed.
    pub(crate) fn obstacle(&self, Pending { entry, file, .. }: &Pending) -> Option<String> {
        let is_route = entry.resource.kind == "Ingress" || entry.resource.group == "gateway.networking.k8s.io";
        if is_route || custom_group(entry).is_some() || !self.with_workload.contains(file) {
            return None;
        }
        let object = self
            .groups
            .get(file)?
            .iter()
            .find_map(|group| self.finalizing.get(group))?;
        Some(format!(
            "the operator in this file is needed until {object} is gone, to remove finalizers"
        ))
    }
}
