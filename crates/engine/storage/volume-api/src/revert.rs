//! The namespaced kind VolumeRevert.

use k8s_openapi::NamespaceResourceScope;
use serde::{Deserialize, Serialize};

crate::object::kind!(
    /// A request to revert a claim to one of its snapshots. It is carried out once.
    VolumeRevert,
    "volumereverts",
    NamespaceResourceScope,
    RevertSpec,
    RevertStatus
);

/// The claim and the snapshot, both in the request's namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RevertSpec {
    /// Name of the PersistentVolumeClaim.
    pub claim_name: String,
    /// Name of the VolumeSnapshot.
    pub snapshot_name: String,
}

/// The progress of a revert.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RevertStatus {
    /// `Copying`, `Switching`, `Succeeded` or `Failed`; empty before the controller has seen the request.
    pub phase: String,
    /// The progress, the result or the cause of a failure.
    pub message: String,
}

impl VolumeRevert {
    /// The phase of a revert that is complete.
    pub const SUCCEEDED: &str = "Succeeded";
    /// The phase of a revert that has left the claim unchanged.
    pub const FAILED: &str = "Failed";

    /// Returns whether the request has succeeded or failed.
    pub fn has_ended(&self) -> bool {
        [Self::SUCCEEDED, Self::FAILED].contains(&self.status.phase.as_str())
    }
}

impl crate::Volume {
    /// Annotation of a Volume whose revert is committed. Until it is removed, the claim may have no PersistentVolume.
    pub const REPLACED_ANNOTATION: &str = "storage.engenho.io/replaced";
}
