//! Re-creation of a PersistentVolume on another node, because its node affinity is immutable.
//!
//! The old PV is saved on disk first, so that an interrupted move can resume. It is deleted with the policy `Retain`, so
//! that no node takes that as a request to remove data. The claim is not written.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::set_up::{CREATED, DIRECTORY};
use crate::VolumeError;
use crate::api::with_timeout;
use crate::blocking::blocking;

pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";
/// PV annotation with the host name that a restore moved the volume to.
const MOVED_TO: &str = "engenho.io/local-path-moved-to";
const PROTECTION: &str = "kubernetes.io/pv-protection";
const JOURNAL_VERSION: u64 = 1;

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

fn journal_of(old: &PersistentVolume) -> Value {
    json!({"version": JOURNAL_VERSION, "persistentVolume": old})
}

/// Returns the PV that an interrupted move has saved, if there is one. Blocks.
pub(super) fn read_journal(path: &Path) -> Result<Option<Box<PersistentVolume>>, VolumeError> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(VolumeError::io("read", path))?,
    };
    let journal: Value = serde_json::from_slice(&bytes).unwrap_or_default();
    let volume = serde_json::from_value::<Box<PersistentVolume>>(journal["persistentVolume"].clone());
    let fault = match (journal["version"].as_u64(), volume) {
        (Some(JOURNAL_VERSION), Ok(volume)) => return Ok(Some(volume)),
        (Some(version), _) if version > JOURNAL_VERSION => {
            format!("has format version {version}, but this build reads only {JOURNAL_VERSION}: use a newer engenho")
        }
        _ => "is damaged: remove it".to_owned(),
    };
    Err(VolumeError::Invalid(format!("{} {fault}", path.display())))
}

/// Replaces `old`, which may already be deleted, by `new`.
pub(super) async fn relocate(
    api: &Api<PersistentVolume>,
    old: &PersistentVolume,
    new: &PersistentVolume,
    journal: PathBuf,
) -> Result<(), VolumeError> {
    let saved = journal_of(old).to_string();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_of_version_1_is_read_and_a_newer_one_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |journal: &Value| {
            std::fs::write(file.path(), journal.to_string()).unwrap();
            read_journal(file.path())
        };
        let fixture = json!({"version": 1, "persistentVolume": {
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v", "uid": "u"},
            "spec": {"local": {"path": "/v"}, "persistentVolumeReclaimPolicy": "Delete"},
        }});
        assert_eq!(journal_of(&read(&fixture).unwrap().unwrap()), fixture);
        for (journal, fault) in [(json!({"version": 2}), "newer engenho"), (json!({}), "damaged")] {
            assert!(read(&journal).unwrap_err().to_string().contains(fault));
        }
    }
}
