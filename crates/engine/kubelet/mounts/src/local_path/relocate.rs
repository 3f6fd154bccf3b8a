//! Re-creation of a PersistentVolume on another node, because its node affinity is immutable.
//!
//! The old PV is saved on disk first, so that an interrupted move can resume. It is deleted with the policy `Retain`, so
//! that no node takes that as a request to remove data. The claim is not written.

use std::path::{Path, PathBuf};

use engenho_client::{Client, DeleteOptions, Patch, Preconditions};
use engenho_versioned::Format;
use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, VolumeNodeAffinity,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::set_up::{CREATED, DIRECTORY};
use crate::VolumeError;
use crate::api::with_timeout;
use crate::blocking::blocking;

pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";
/// PV annotation with the host name that a restore moved the volume to.
pub const MOVED_TO: &str = "engenho.io/local-path-moved-to";
const PROTECTION: &str = "kubernetes.io/pv-protection";
const FORMAT: Format = Format { version: 1 };

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Journal {
    #[serde(with = "engenho_typed::embedded")]
    persistent_volume: PersistentVolume,
}

/// Returns the host name that a volume was moved to, if it was moved.
pub(crate) fn moved_to(volume: &PersistentVolume) -> Option<&String> {
    volume.metadata.annotations.as_ref()?.get(MOVED_TO)
}

/// Returns the host names in a PV's node affinity.
pub(crate) fn hostnames(volume: &PersistentVolume) -> Vec<&String> {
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
    let name = node.metadata.labels.as_ref().and_then(|labels| labels.get(HOSTNAME));
    name.is_some_and(|name| hostnames(volume).contains(&name))
}

/// Builds the PV that replaces `old` on another host.
pub(super) fn successor(old: &PersistentVolume, hostname: &str) -> PersistentVolume {
    let mut annotations = old.metadata.annotations.clone().unwrap_or_default();
    annotations.insert(DIRECTORY.into(), CREATED.into());
    annotations.insert(MOVED_TO.into(), hostname.into());
    let on_host = NodeSelectorRequirement {
        key: HOSTNAME.into(),
        operator: "In".into(),
        values: Some(vec![hostname.into()]),
    };
    let node_selector_terms = vec![NodeSelectorTerm {
        match_expressions: Some(vec![on_host]),
        match_fields: None,
    }];
    let required = Some(NodeSelector { node_selector_terms });
    let mut spec = old.spec.clone().unwrap_or_default();
    spec.node_affinity = Some(VolumeNodeAffinity { required });
    let metadata = ObjectMeta {
        name: old.metadata.name.clone(),
        labels: old.metadata.labels.clone(),
        annotations: Some(annotations),
        ..ObjectMeta::default()
    };
    PersistentVolume {
        metadata,
        spec: Some(spec),
        status: None,
    }
}

/// Returns the original of the PV `live`, if an interrupted [`recreate_volume`] has changed or deleted it.
///
/// # Errors
/// The journal is unreadable, damaged or of another version.
pub async fn saved_volume(
    journal: PathBuf,
    live: Option<&PersistentVolume>,
) -> Result<Option<Box<PersistentVolume>>, VolumeError> {
    let saved = blocking(move || Ok(read_journal(&journal)?)).await?;
    Ok(saved.filter(|saved| live.is_none_or(|live| live.metadata.uid == saved.metadata.uid)))
}

fn read_journal(path: &Path) -> Result<Option<Box<PersistentVolume>>, engenho_versioned::Error> {
    Ok(FORMAT
        .read::<Journal>(path)?
        .map(|journal| Box::new(journal.persistent_volume)))
}

/// Deletes the PV `old` if it still exists, without releasing its data, and creates `new` under the same name.
///
/// Until `new` exists, the file `journal` holds `old` for [`saved_volume`].
///
/// # Errors
/// A request or system call failed, or `old` has a finalizer that `new` lacks, other than that of the protection
/// controller.
pub async fn recreate_volume(
    client: &Client,
    old: &PersistentVolume,
    new: &PersistentVolume,
    journal: PathBuf,
) -> Result<(), VolumeError> {
    let path = journal.clone();
    let saved = Box::new(Journal {
        persistent_volume: old.clone(),
    });
    blocking(move || Ok(FORMAT.write(&path, &saved)?)).await?;
    let api = client.all::<PersistentVolume>();
    let name = old.metadata.name.as_deref().unwrap_or_default();
    // The UID is immutable, so each write fails on a PV that another machine has created meanwhile.
    let uid = &old.metadata.uid;
    if with_timeout(api.get_opt(name)).await?.is_some() {
        let retain = json!({"metadata": {"uid": uid}, "spec": {"persistentVolumeReclaimPolicy": "Retain"}});
        with_timeout(api.patch(name, Patch::Merge(&retain))).await?;
        let only = DeleteOptions {
            preconditions: Some(Preconditions {
                uid: uid.clone(),
                // Controllers write the PV in response to its new policy.
                resource_version: None,
            }),
            ..DeleteOptions::default()
        };
        with_timeout(api.delete(name, &only)).await?;
    }
    let left = with_timeout(api.get_opt(name)).await?;
    if let Some(mut finalizers) = left.map(|left| left.metadata.finalizers.unwrap_or_default()) {
        let of_new = new.metadata.finalizers.as_deref().unwrap_or_default();
        finalizers.retain(|finalizer| finalizer != PROTECTION && !of_new.contains(finalizer));
        let release = json!({"metadata": {"uid": uid, "finalizers": finalizers}});
        let released = with_timeout(api.patch(name, Patch::Merge(&release))).await.map(drop);
        // A controller may have removed the last finalizer meanwhile.
        if with_timeout(api.get_opt(name)).await?.is_some() {
            released?;
            let other = finalizers.join(", ");
            return Err(VolumeError::Invalid(format!(
                "PersistentVolume {name} has the finalizer {other}: repeat the restore when it is gone"
            )));
        }
    }
    with_timeout(api.create(new)).await?;
    blocking(move || Ok(engenho_versioned::remove(&journal)?)).await
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[tokio::test]
    async fn journal_of_version_1_is_read_and_a_newer_one_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |journal: &Value| {
            std::fs::write(file.path(), journal.to_string()).unwrap();
            saved_volume(file.path().to_owned(), None)
        };
        let fixture = json!({"version": 1, "persistentVolume": {
            "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "v", "uid": "u"},
            "spec": {"local": {"path": "/v"}, "persistentVolumeReclaimPolicy": "Delete"},
        }});
        FORMAT.assert_fixture::<Journal>(&fixture.to_string());
        for (journal, fault) in [(json!({"version": 2}), "newer engenho"), (json!({}), "damaged")] {
            assert!(read(&journal).await.unwrap_err().to_string().contains(fault));
        }
    }
}
