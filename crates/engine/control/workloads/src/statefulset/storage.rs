//! A StatefulSet's PersistentVolumeClaims, and the owner references that implement
//! `persistentVolumeClaimRetentionPolicy`.

use engenho_controller_runtime::{Kind, controller_reference};
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use super::identity::{name, start};

/// Returns the name of a Pod's claim.
pub(super) fn claim_name(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: i32) -> String {
    let claim = template.metadata.name.as_deref().unwrap_or_default();
    format!("{claim}-{}-{ordinal}", name(set))
}

/// Maximum size of the selector's labels, summed over the claims of one Pod.
const CLAIM_LABEL_BYTES_MAX: usize = 16 << 10;

/// Checks that a Pod's claims, each of which gets the selector's labels, are not far larger than the StatefulSet.
pub(super) fn check_size(spec: &StatefulSetSpec) -> Result<(), String> {
    let labels = spec.selector.match_labels.iter().flatten();
    let bytes: usize = labels.map(|(key, value)| key.len() + value.len()).sum();
    let claims = spec.volume_claim_templates.as_ref().map_or(0, Vec::len);
    match claims.saturating_mul(bytes) > CLAIM_LABEL_BYTES_MAX {
        true => Err(format!(
            "the selector's labels on {claims} claims exceed {CLAIM_LABEL_BYTES_MAX} bytes for each Pod; use fewer labels or volumeClaimTemplates"
        )),
        false => Ok(()),
    }
}

/// Builds the claims of the Pod with this ordinal.
pub(super) fn claims(set: &StatefulSet, spec: &StatefulSetSpec, ordinal: i32) -> Vec<PersistentVolumeClaim> {
    let owners = has_set_as_owner(spec, ordinal).then(|| vec![controller_reference(set)]);
    let claim = |template: &PersistentVolumeClaim| {
        let mut labels = template.metadata.labels.clone().unwrap_or_default();
        labels.extend(spec.selector.match_labels.clone().unwrap_or_default());
        PersistentVolumeClaim {
            metadata: ObjectMeta {
                name: Some(claim_name(set, template, ordinal)),
                namespace: set.metadata.namespace.clone(),
                labels: Some(labels),
                annotations: template.metadata.annotations.clone(),
                finalizers: template.metadata.finalizers.clone(),
                owner_references: owners.clone(),
                ..ObjectMeta::default()
            },
            spec: template.spec.clone(),
            status: None,
        }
    };
    spec.volume_claim_templates.iter().flatten().map(claim).collect()
}

/// The PVC retention policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Retention {
    /// `whenDeleted: Delete`
    with_set: bool,
    /// `whenScaled: Delete`
    with_pod: bool,
}

impl Retention {
    pub(crate) fn new(spec: &StatefulSetSpec) -> Self {
        let policy = spec.persistent_volume_claim_retention_policy.as_ref();
        Self {
            with_set: policy.is_some_and(|policy| policy.when_deleted.as_deref() == Some("Delete")),
            with_pod: policy.is_some_and(|policy| policy.when_scaled.as_deref() == Some("Delete")),
        }
    }
}

fn is_wanted(spec: &StatefulSetSpec, ordinal: i32) -> bool {
    let place = ordinal.checked_sub(start(spec));
    place.is_some_and(|place| (0..spec.replicas.unwrap_or(1)).contains(&place))
}

/// Returns whether the StatefulSet should own a claim. With `whenScaled: Delete`, a scaled-down Pod owns its claims
/// instead.
fn has_set_as_owner(spec: &StatefulSetSpec, ordinal: i32) -> bool {
    let retention = Retention::new(spec);
    retention.with_set && (is_wanted(spec, ordinal) || !retention.with_pod)
}

fn names<T: Kind>(reference: &OwnerReference, owner: &T) -> bool {
    reference.api_version == T::API_VERSION
        && reference.kind == T::KIND
        && Some(&reference.name) == owner.metadata().name.as_ref()
}

fn is_stale<T: Kind>(reference: &OwnerReference, owner: &T) -> bool {
    names(reference, owner) && Some(&reference.uid) != owner.metadata().uid.as_ref()
}

/// Returns whether a claim is owned by an earlier Pod of the same name. A new Pod must wait until that claim is
/// deleted.
pub(super) fn is_left_over(spec: &StatefulSetSpec, claim: &PersistentVolumeClaim, pod: &Pod) -> bool {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    Retention::new(spec).with_pod && owners.any(|reference| is_stale(reference, pod))
}

/// Returns the claim with the owner references that the retention policy requires, or `None` if it has them.
///
/// A claim with a stale owner is left to the garbage collector. If another controller owns the claim, the result is
/// marked `is_foreign`, and the references to the StatefulSet and the Pod are removed.
pub(super) fn owned(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    pod: &Pod,
    ordinal: i32,
    claim: &PersistentVolumeClaim,
) -> Option<Owned> {
    let before = claim.metadata.owner_references.as_deref().unwrap_or_default();
    if before
        .iter()
        .any(|reference| is_stale(reference, set) || is_stale(reference, pod))
    {
        return None;
    }
    let retention = Retention::new(spec);
    let (ours, others): (Vec<_>, Vec<_>) = before
        .iter()
        .cloned()
        .partition(|reference| names(reference, set) || names(reference, pod));
    let is_foreign =
        (retention.with_set || retention.with_pod) && others.iter().any(|other| other.controller == Some(true));
    let mut wanted = Vec::new();
    if !is_foreign {
        if has_set_as_owner(spec, ordinal) {
            wanted.push(controller_reference(set));
        }
        if retention.with_pod && !is_wanted(spec, ordinal) {
            wanted.push(controller_reference(pod));
        }
    }
    let is_same = |a: &OwnerReference, b: &OwnerReference| a.uid == b.uid && a.controller == b.controller;
    if ours.len() == wanted.len() && wanted.iter().all(|owner| ours.iter().any(|had| is_same(had, owner))) {
        return None;
    }
    let mut claim = claim.clone();
    claim.metadata.owner_references = Some(others.into_iter().chain(wanted).collect());
    Some(Owned { claim, is_foreign })
}

/// A claim with updated owner references.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Owned {
    pub claim: PersistentVolumeClaim,
    /// Set if another controller owns the claim, so that the retention policy is ignored.
    pub is_foreign: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn set(when_deleted: &str, when_scaled: &str) -> StatefulSet {
        let policy = json!({"whenDeleted": when_deleted, "whenScaled": when_scaled});
        serde_json::from_value(json!({
            "metadata": {"name": "db", "uid": "set", "namespace": "ns"},
            "spec": {"replicas": 1, "template": {}, "selector": {"matchLabels": {"app": "db"}},
                "persistentVolumeClaimRetentionPolicy": policy,
                "volumeClaimTemplates": [{"metadata": {"name": "data"}}]},
        }))
        .unwrap()
    }

    fn pod(ordinal: i32) -> Pod {
        let metadata = json!({"name": format!("db-{ordinal}"), "uid": format!("pod-{ordinal}")});
        serde_json::from_value(json!({"metadata": metadata})).unwrap()
    }

    fn claim(owners: Value) -> PersistentVolumeClaim {
        serde_json::from_value(json!({"metadata": {"name": "data-db-0", "ownerReferences": owners}})).unwrap()
    }

    fn owner(api: &str, kind: &str, name: &str, uid: &str) -> Value {
        json!({"apiVersion": api, "kind": kind, "name": name, "uid": uid, "controller": true})
    }

    #[test]
    fn claim_owners_follow_the_retention_policy() {
        let table: [(&str, &str, i32, &[&str]); 7] = [
            ("Retain", "Retain", 0, &[]),
            ("Delete", "Retain", 0, &["set"]),
            ("Delete", "Retain", 3, &["set"]),
            ("Retain", "Delete", 0, &[]),
            ("Retain", "Delete", 3, &["pod-3"]),
            ("Delete", "Delete", 0, &["set"]),
            ("Delete", "Delete", 3, &["pod-3"]),
        ];
        for (when_deleted, when_scaled, ordinal, expected) in table {
            let set = set(when_deleted, when_scaled);
            let spec = &set.spec;
            let found = owned(&set, spec, &pod(ordinal), ordinal, &claim(json!([])));
            let owners = found
                .as_ref()
                .map(|owned| owned.claim.metadata.owner_references.clone().unwrap());
            let uids: Vec<String> = owners.unwrap_or_default().into_iter().map(|owner| owner.uid).collect();
            assert_eq!(uids, expected, "{when_deleted} {when_scaled} {ordinal}");
            if let Some(owned_once) = found {
                assert_eq!(owned(&set, spec, &pod(ordinal), ordinal, &owned_once.claim), None);
            }
        }
        let released = owned(
            &set("Retain", "Retain"),
            &set("Retain", "Retain").spec,
            &pod(0),
            0,
            &claim(json!([owner("apps/v1", "StatefulSet", "db", "set")])),
        );
        assert_eq!(released.unwrap().claim.metadata.owner_references, Some(Vec::new()));
    }

    #[test]
    fn foreign_and_stale_claims_are_not_taken_over() {
        let set = set("Delete", "Delete");
        let spec = &set.spec;
        let stale = claim(json!([owner("v1", "Pod", "db-0", "earlier")]));
        assert_eq!(owned(&set, spec, &pod(0), 0, &stale), None);
        assert!(is_left_over(spec, &stale, &pod(0)));
        let foreign = claim(json!([owner("example.org/v1", "Keeper", "k", "k")]));
        assert_eq!(owned(&set, spec, &pod(0), 0, &foreign), None);
        let both = claim(json!([
            owner("example.org/v1", "Keeper", "k", "k"),
            owner("apps/v1", "StatefulSet", "db", "set")
        ]));
        let found = owned(&set, spec, &pod(0), 0, &both).unwrap();
        assert!(found.is_foreign);
        assert_eq!(found.claim.metadata.owner_references.unwrap().len(), 1);
    }

    #[test]
    fn new_claims_are_labeled_as_selected() {
        let set = set("Delete", "Retain");
        let claims = claims(&set, &set.spec, 4);
        let metadata = &claims[0].metadata;
        assert_eq!(metadata.name.as_deref(), Some("data-db-4"));
        assert_eq!(metadata.labels.as_ref().unwrap()["app"], "db");
        assert_eq!(metadata.owner_references.as_ref().unwrap()[0].uid, "set");
    }
}
