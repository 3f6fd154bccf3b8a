//! Pruning rules: which objects hold data, how long any other removed object waits, and what keeps it. Pure.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{items, text};
use foundation::disposal::{self, Consent, Copies, Custody, Verdict};
use foundation::finding::Finding;
use kube::core::ApiResource;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// An object with this annotation set to `false` is never pruned.
pub(crate) const PRUNE: &str = "engenho.io/prune";

/// Wait of an object that its manifest can create again. It covers an edit that takes several writes.
pub(crate) const SHORT_WAIT_S: u64 = 15;
/// The deadline of an object that is never pruned: the end of the year 9999.
const NEVER_S: u64 = 253_402_300_799;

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
pub(crate) struct Entry {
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
pub(crate) struct Wanted {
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
    pub(crate) fn add(&mut self, file: &str, entry: &Entry) {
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

    pub(crate) fn has(&self, entry: &Entry) -> bool {
        self.uids.contains(&entry.uid) || self.ids.contains(&entry.id())
    }

    /// Returns the reason that an object must stay although no file is known to have it.
    pub(crate) fn obstacle(&self, entry: &Entry) -> Option<String> {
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
pub(crate) fn holds_data(resource: &ApiResource, live: &Value, claim_owners: &BTreeSet<String>, manager: &str) -> bool {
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
pub(crate) struct Pending {
    pub entry: Entry,
    /// The file that had it.
    pub file: String,
    /// Unix time of its deletion. It is 0 until the leader has looked at the object.
    pub due_s: u64,
    pub holds_data: bool,
    /// The reason that it is not deleted even when it is due.
    pub obstacle: Option<String>,
}

impl Pending {
    pub(crate) fn new(file: &str, entry: Entry) -> Self {
        Self {
            entry,
            file: file.to_owned(),
            due_s: 0,
            holds_data: false,
            obstacle: None,
        }
    }

    /// Updates the deadline, and returns whether the object is to be deleted now. `watched_s` is the time for which this
    /// leader has seen it wait without an obstacle, on a monotonic clock.
    pub(crate) fn advance(&mut self, holds_data: bool, now_s: u64, watched_s: u64) -> bool {
        self.holds_data |= holds_data;
        // The removed file is kept, and is a copy of any object without data.
        let copies = if self.holds_data {
            Copies::Last
        } else {
            Copies::Redundant
        };
        if disposal::decide(copies, Custody::Impossible, Consent::Implied) != Verdict::Destroy {
            self.due_s = NEVER_S;
            return false;
        }
        if self.obstacle.is_some() {
            return false;
        }
        let left_s = SHORT_WAIT_S.saturating_sub(watched_s);
        // The two clocks tick at different moments, which must not cause a write.
        if left_s > 0 && self.due_s.saturating_add(2) < now_s + left_s {
            self.due_s = now_s + left_s;
        }
        // The wait ignores the wall clock, which may have been set back.
        left_s == 0
    }

    /// Returns the finding for `engenho status` and the Event, unless the object holds no data and is about to go.
    pub(crate) fn announcement(&self) -> Option<Finding> {
        let Self { entry, file, .. } = self;
        let removed = format!("add-on {file}: {entry} was removed, but is not pruned");
        let (message, remedy) = match &self.obstacle {
            Some(obstacle) => (format!("{removed}: {obstacle}"), String::new()),
            None if self.holds_data => (
                format!("{removed}, because it can hold data"),
                format!(
                    "to keep it, put it back in a file or annotate it with {PRUNE}=false; to delete it with its data, \
                     use kubectl delete"
                ),
            ),
            None => return None,
        };
        Some(Finding::warning("AddonNotPruned", message, remedy).about("addon", file))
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
        /// The object may lose the sign of its data, and both clocks may jump.
        #[test]
        fn object_that_has_held_data_is_never_due(
            steps in prop::collection::vec((any::<bool>(), 0..NEVER_S, 0..10_000_000u64), 0..30),
        ) {
            let entry = Entry { resource: resource("", "Namespace"), namespace: None, name: "a".into(), uid: "1".into() };
            let mut pending = Pending::new("a.yaml", entry);
            prop_assert!(!pending.advance(true, 0, 0));
            for (holds_data, now_s, watched_s) in steps {
                prop_assert!(!pending.advance(holds_data, now_s, watched_s));
                prop_assert_eq!(pending.due_s, NEVER_S);
            }
        }
    }

    #[test]
    fn stored_deadline_of_data_is_withdrawn() {
        let entry = json!({"resource": resource("", "Namespace"), "namespace": null, "name": "a", "uid": "1"});
        let stored =
            json!({"entry": entry, "file": "a.yaml", "due_s": 5, "holds_data": true, "obstacle": null, "origin": "c"});
        let mut pending: Pending = serde_json::from_value(stored).unwrap();
        assert!(!pending.advance(true, 1_000_000, 1_000_000));
        assert_eq!(pending.due_s, NEVER_S);
    }
}
