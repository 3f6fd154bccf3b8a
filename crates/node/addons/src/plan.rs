//! Pruning rules: which objects hold data, how long a removed object waits, and what keeps it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::time;
use kube::core::ApiResource;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// An object with this annotation set to `false` is never pruned.
pub const PRUNE: &str = "engenho.io/prune";

/// Wait of an object that its manifest can create again. It covers an edit that takes several writes.
pub const SHORT_WAIT_S: u64 = 15;
/// Wait of an object whose deletion can destroy data.
pub const DATA_WAIT_S: u64 = 24 * 3600;
/// The part of [`DATA_WAIT_S`] that the deleting leader must have spent itself. A cluster that was off and a wrong clock
/// can both make a deadline pass while nobody could see the announcement.
pub const LEADER_WAIT_S: u64 = 3600;

/// The groups whose objects are only configuration, except those that [`holds_data`] names.
const STATELESS_GROUPS: [&str; 15] = [
    "",
    "admissionregistration.k8s.io",
    "apiregistration.k8s.io",
    "apps",
    "autoscaling",
    "batch",
    "coordination.k8s.io",
    "discovery.k8s.io",
    "flowcontrol.apiserver.k8s.io",
    "gateway.networking.k8s.io",
    "networking.k8s.io",
    "node.k8s.io",
    "policy",
    "rbac.authorization.k8s.io",
    "scheduling.k8s.io",
];

/// An applied object in the inventory of an add-on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub resource: ApiResource,
    pub namespace: Option<String>,
    pub name: String,
    pub uid: String,
}

impl Entry {
    fn id(&self) -> [String; 4] {
        let namespace = self.namespace.clone().unwrap_or_default();
        [
            self.resource.group.clone(),
            self.resource.kind.clone(),
            namespace,
            self.name.clone(),
        ]
    }
}

impl std::fmt::Display for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{} {namespace}/{}", self.resource.kind, self.name),
            None => write!(f, "{} {}", self.resource.kind, self.name),
        }
    }
}

/// The objects that the files have.
#[derive(Default)]
pub struct Wanted {
    uids: BTreeSet<String>,
    /// An object that was deleted and applied again has another UID in the inventories of other files.
    ids: BTreeSet<[String; 4]>,
    /// The Namespaces and CRDs that the objects need, by kind and name, each with a file that needs it.
    containers: BTreeMap<(&'static str, String), String>,
    /// The kinds and names of the objects that failed to apply, each with its file.
    pub refused: BTreeMap<(String, String), String>,
    /// A file whose objects are unknown.
    pub unreadable: Option<String>,
}

impl Wanted {
    pub fn add(&mut self, file: &str, entry: &Entry) {
        self.uids.insert(entry.uid.clone());
        self.ids.insert(entry.id());
        let definition = (
            "CustomResourceDefinition",
            format!("{}.{}", entry.resource.plural, entry.resource.group),
        );
        for container in entry
            .namespace
            .clone()
            .map(|name| ("Namespace", name))
            .into_iter()
            .chain([definition])
        {
            self.containers.entry(container).or_insert_with(|| file.to_owned());
        }
    }

    pub fn has(&self, entry: &Entry) -> bool {
        self.uids.contains(&entry.uid) || self.ids.contains(&entry.id())
    }

    /// Returns the reason that an object must stay although no file is known to have it.
    pub fn obstacle(&self, entry: &Entry) -> Option<String> {
        let (kind, name) = (&entry.resource.kind, &entry.name);
        let container = ["Namespace", "CustomResourceDefinition"]
            .into_iter()
            .find(|known| known == kind);
        if let Some(file) = container.and_then(|kind| self.containers.get(&(kind, name.clone()))) {
            return Some(format!("that would delete objects of {file}"));
        }
        let file = self
            .refused
            .get(&(kind.clone(), name.clone()))
            .or(self.unreadable.as_ref())?;
        Some(format!("it may have moved to {file}, which failed to apply"))
    }
}

/// Returns whether the deletion of a live object can destroy something that its manifest does not bring back.
/// `claim_owners` has the UIDs of the owners of all PersistentVolumeClaims.
pub fn holds_data(resource: &ApiResource, live: &Value, claim_owners: &BTreeSet<String>, manager: &str) -> bool {
    let is_filled_by_others = || {
        items(&live["metadata"]["managedFields"]).iter().any(|fields| {
            fields["manager"] != manager
                && ["f:data", "f:binaryData"]
                    .iter()
                    .any(|key| !fields["fieldsV1"][key].is_null())
        })
    };
    claim_owners.contains(text(&live["metadata"]["uid"]))
        || match (&*resource.group, &*resource.kind) {
            ("", "Namespace" | "PersistentVolumeClaim" | "PersistentVolume" | "Node") => true,
            ("", "Secret" | "ConfigMap") => is_filled_by_others(),
            ("apps", "StatefulSet") => live["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] == "Delete",
            // This includes CRDs, and custom resources, whose operator may delete a database or a bucket.
            (group, _) => !STATELESS_GROUPS.contains(&group),
        }
}

/// An object that is no longer in any file, and waits to be pruned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    pub entry: Entry,
    /// The file that had it.
    pub file: String,
    /// Unix time of its deletion. It is 0 until the leader has looked at the object.
    pub due_s: u64,
    pub holds_data: bool,
    /// The reason that it is not deleted even when it is due.
    pub obstacle: Option<String>,
    /// The epoch in which its wait began.
    #[serde(default)]
    pub origin: String,
}

impl Pending {
    pub fn new(file: &str, entry: Entry) -> Self {
        Self {
            entry,
            file: file.to_owned(),
            due_s: 0,
            holds_data: false,
            obstacle: None,
            origin: String::new(),
        }
    }

    /// Starts the wait again in a new epoch. A restore may have undone the change that cancelled the deletion.
    pub fn enter_epoch(&mut self, origin: &str, now_s: u64) {
        if self.origin != origin {
            origin.clone_into(&mut self.origin);
            if self.holds_data {
                self.due_s = self.due_s.max(now_s + DATA_WAIT_S);
            }
        }
    }

    /// Updates the deadline, which never moves closer, and returns whether the object is to be deleted now.
    /// `watched_s` is the time for which this leader has seen it wait without an obstacle, on a monotonic clock.
    pub fn advance(&mut self, holds_data: bool, now_s: u64, watched_s: u64) -> bool {
        if holds_data && !self.holds_data {
            (self.holds_data, self.due_s) = (true, self.due_s.max(now_s + DATA_WAIT_S));
        }
        if self.obstacle.is_some() {
            return false;
        }
        let left_s = if self.holds_data { LEADER_WAIT_S } else { SHORT_WAIT_S }.saturating_sub(watched_s);
        // The two clocks tick at different moments, which must not cause a write.
        if left_s > 0 && self.due_s.saturating_add(2) < now_s + left_s {
            self.due_s = now_s + left_s;
        }
        // A short wait ignores the wall clock, which may have been set back.
        left_s == 0 && (!self.holds_data || self.due_s <= now_s)
    }

    /// Returns the text for `engenho status` and the Event, unless the object holds no data and is about to go.
    pub fn announcement(&self) -> Option<String> {
        let Self { entry, file, .. } = self;
        if let Some(obstacle) = &self.obstacle {
            return Some(format!(
                "add-on {file}: {entry} was removed, but is not pruned: {obstacle}"
            ));
        }
        self.holds_data.then(|| {
            format!(
                "add-on {file}: {entry} was removed, and will be pruned with its data at {}; to keep it, put it back in a \
                 file or annotate it with {PRUNE}=false; to delete it now, use kubectl delete",
                time::seconds(self.due_s.saturating_mul(1000))
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use kube::core::GroupVersionKind;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn resource(group: &str, kind: &str) -> ApiResource {
        ApiResource::from_gvk(&GroupVersionKind::gvk(group, "v1", kind))
    }

    #[test]
    fn data_is_assumed_unless_the_manifest_can_restore_the_object() {
        let policy = |when: &str| json!({"spec": {"persistentVolumeClaimRetentionPolicy": {"whenDeleted": when}}});
        let filled = |by: &str| json!({"metadata": {"managedFields": [{"manager": by, "fieldsV1": {"f:data": {}}}]}});
        for (group, kind, live, wanted) in [
            ("", "Namespace", json!({}), true),
            ("", "PersistentVolumeClaim", json!({}), true),
            ("", "PersistentVolume", json!({}), true),
            ("apiextensions.k8s.io", "CustomResourceDefinition", json!({}), true),
            ("postgresql.cnpg.io", "Cluster", json!({}), true),
            ("apps", "StatefulSet", policy("Delete"), true),
            ("apps", "StatefulSet", policy("Retain"), false),
            ("", "Secret", filled("an-operator"), true),
            ("", "Secret", filled("us"), false),
            ("apps", "Deployment", json!({"metadata": {"uid": "owner"}}), true),
            ("apps", "Deployment", json!({}), false),
        ] {
            let found = holds_data(&resource(group, kind), &live, &["owner".to_owned()].into(), "us");
            assert_eq!(found, wanted, "{kind} {live}");
        }
    }

    proptest! {
        /// Each step lets time pass, and may change the leader or make the wall clock jump.
        #[test]
        fn data_is_deleted_only_after_its_announced_time_and_an_hour_of_one_leader(
            steps in prop::collection::vec((0..20_000u64, any::<bool>(), prop::option::weighted(0.1, 0..1_000_000u64)), 0..30),
        ) {
            let entry = Entry { resource: resource("", "Namespace"), namespace: None, name: "a".into(), uid: "1".into() };
            let (mut pending, mut now_s, mut watched_s) = (Pending::new("a.yaml", entry), 500_000, 0);
            prop_assert!(!pending.advance(true, now_s, watched_s));
            for (passed_s, is_new_leader, jump) in steps {
                now_s = jump.unwrap_or(now_s + passed_s);
                watched_s = if is_new_leader { 0 } else { watched_s + passed_s };
                let announced_s = pending.due_s;
                let is_due = pending.advance(false, now_s, watched_s);
                prop_assert!(pending.due_s >= announced_s && announced_s >= 500_000 + DATA_WAIT_S);
                prop_assert_eq!(is_due, now_s >= announced_s && watched_s >= LEADER_WAIT_S);
            }
        }
    }
}
