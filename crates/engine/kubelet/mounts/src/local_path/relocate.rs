//! Re-creation of a PersistentVolume on another node, because its node affinity is immutable.
//!
//! The old PV is saved on disk first, so that an interrupted move can resume. It is deleted with the policy `Retain`, so
//! that no node takes that as a request to remove data. The claim is not written.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, ResourceExt};
use serde_json::json;

use super::set_up::{CREATED, DIRECTORY};
use crate::VolumeError;
use crate::api::with_timeout;
use crate::blocking::blocking;

pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";
/// PV annotation with the host name that a restore moved the volume to.
const MOVED_TO: &str = "engenho.io/local-path-moved-to";
const PROTECTION: &str = "kubernetes.io/pv-protection";

/// Returns the host name that a volume was moved to, if it was moved.
pub(crate) fn moved_to(volume: &PersistentVolume) -> Option<&String> {
    volume.annotations().get(MOVED_TO)
}

/// Returns the host names in a PV's node affinity.
pub(super) fn hostnames(volume: &PersistentVolume) -> Vec<&String> {
    let required = volume
        .spec
        .iter()
        .filter_map(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let terms = required.flat_map(|required| &required.node_selector_terms);
    let all = terms.flat_map(|term| term.match_expressions.iter().flatten());
    let named = all.filter(|expression| expression.key == HOSTNAME && expression.operator == "In");
    named
        .flat_map(|expression| expression.values.iter().flatten())
        .collect()
}

/// Returns whether a local-path volume's node affinity names this node.
pub fn is_on(volume: &PersistentVolume, node: &Node) -> bool {
    node.labels()
        .get(HOSTNAME)
        .is_some_and(|name| hostnames(volume).contains(&name))
}

/// Builds the PV that replaces `old` on another host.
pub(super) fn successor(old: &PersistentVolume, hostname: &str) -> Result<PersistentVolume, VolumeError> {
    let mut annotations = old.annotations().clone();
    annotations.insert(DIRECTORY.into(), CREATED.into());
    annotations.insert(MOVED_TO.into(), hostname.into());
    let term = json!({"matchExpressions": [{"key": HOSTNAME, "operator": "In", "values": [hostname]}]});
    let affinity = serde_json::from_value(json!({"required": {"nodeSelectorTerms": [term]}}));
    let mut spec = old.spec.clone().unwrap_or_default();
    spec.node_affinity = affinity.map_err(|error| VolumeError::Invalid(error.to_string()))?;
    let metadata = ObjectMeta {
        name: old.metadata.name.clone(),
        labels: old.metadata.labels.clone(),
        annotations: Some(annotations),
        ..ObjectMeta::default()
    };
    Ok(PersistentVolume {
        metadata,
        spec: Some(spec),
        status: None,
    })
}

/// Replaces `old`, which may already be deleted, by `new`.
pub(super) async fn relocate(
    api: &Api<PersistentVolume>,
    old: &PersistentVolume,
    new: &PersistentVolume,
    journal: PathBuf,
) -> Result<(), VolumeError> {
    let saved = json!(old).to_string();
    blocking(move || foundation::file::replace(&journal, saved, 0o600).map_err(VolumeError::io("write", &journal)))
        .await?;
    Box::pin(replace_volume(api, old, new)).await
}

/// Deletes the PV `old` if it still exists, without releasing its data, and creates `new` under the same name.
///
/// # Errors
/// A request failed, or `old` has a finalizer that `new` lacks, other than that of the protection controller.
pub async fn replace_volume(
    api: &Api<PersistentVolume>,
    old: &PersistentVolume,
    new: &PersistentVolume,
) -> Result<(), VolumeError> {
    let (name, params) = (old.name_any(), PatchParams::default());
    // The UID is immutable, so each write fails on a PV that another machine has created meanwhile.
    if with_timeout(api.get_opt(&name)).await?.is_some() {
        let retain = json!({"metadata": {"uid": old.uid()}, "spec": {"persistentVolumeReclaimPolicy": "Retain"}});
        with_timeout(api.patch(&name, &params, &Patch::Merge(retain))).await?;
        let only = DeleteParams {
            preconditions: Some(Preconditions {
                uid: old.uid(),
                // Controllers write the PV in response to its new policy.
                resource_version: None,
            }),
            ..DeleteParams::default()
        };
        with_timeout(api.delete(&name, &only)).await?;
    }
    if let Some(mut left) = with_timeout(api.get_opt(&name)).await? {
        left.finalizers_mut()
            .retain(|finalizer| finalizer != PROTECTION && !new.finalizers().contains(finalizer));
        let release = json!({"metadata": {"uid": old.uid(), "finalizers": left.finalizers()}});
        let released = with_timeout(api.patch(&name, &params, &Patch::Merge(release)))
            .await
            .map(drop);
        // A controller may have removed the last finalizer meanwhile.
        if with_timeout(api.get_opt(&name)).await?.is_some() {
            released?;
            let other = left.finalizers().join(", ");
            return Err(VolumeError::Invalid(format!(
                "PersistentVolume {name} has the finalizer {other}: repeat the restore when it is gone"
            )));
        }
    }
    with_timeout(api.create(&PostParams::default(), new)).await.map(drop)
}
