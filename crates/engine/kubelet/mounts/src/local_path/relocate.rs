//! Re-creation of a PersistentVolume on another node, because its node affinity is immutable.
//!
//! The leader replaces the PV. Releases up to 0.4.0 did so in the command, with a journal on disk that is still read.

use std::path::{Path, PathBuf};

use engenho_client::Client;
use foundation::versioned::Format;
use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, VolumeNodeAffinity,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};

use super::set_up::{CREATED, DIRECTORY};
use crate::VolumeError;
use crate::blocking::blocking;

pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";
/// PV annotation with the host name that a restore moved the volume to.
pub const MOVED_TO: &str = "engenho.io/local-path-moved-to";
const FORMAT: Format = Format { version: 1 };

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Journal {
    #[serde(with = "engenho_client::typed::embedded")]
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

/// Returns the original of the PV `live`, if an interrupted command of an earlier release has changed or deleted it.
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

fn read_journal(path: &Path) -> Result<Option<Box<PersistentVolume>>, foundation::versioned::Error> {
    Ok(FORMAT
        .read::<Journal>(path)?
        .map(|journal| Box::new(journal.persistent_volume)))
}

/// Has the leader replace the PV `old`, if it still exists, with `new` of the same name. No data is released.
///
/// `journal` is the file of [`saved_volume`], which is then removed.
///
/// # Errors
/// A request or system call failed, or the replacement was undone or has not ended in time.
pub async fn recreate_volume(
    client: &Client,
    old: &PersistentVolume,
    new: &PersistentVolume,
    journal: PathBuf,
) -> Result<(), VolumeError> {
    Box::pin(crate::switch::rebind(client, Some(old), new)).await?;
    blocking(move || Ok(foundation::versioned::remove(&journal)?)).await
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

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
