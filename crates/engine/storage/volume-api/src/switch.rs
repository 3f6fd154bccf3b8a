//! The cluster-scoped kind VolumeSwitch.
//!
//! A command creates it, waits for [`SwitchPhase::Copying`], puts the data in place, and sets `spec.commit`. Every other
//! write is the leader's, so the operation ends in [`SwitchPhase::Succeeded`] or [`SwitchPhase::Undone`] without the
//! command.

use std::time::Duration;

use k8s_openapi::ClusterResourceScope;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::ClaimRef;

crate::object::kind!(
    /// The replacement of a claim's PersistentVolume. It has the name of that volume, which so has one at a time.
    VolumeSwitch,
    "volumeswitches",
    ClusterResourceScope,
    SwitchSpec,
    SwitchStatus
);

/// The purpose of a switch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwitchOperation {
    /// The claim gets a copy of its data. No pod starts on the old volume, which is given up at the end.
    Move,
    /// The claim gets other data, or its data at another place. The old data stays as it is.
    #[default]
    Rebind,
}

/// The command's part of a switch.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SwitchSpec {
    /// The purpose.
    pub operation: SwitchOperation,
    /// The claim; empty for a volume that has none. A move without the UID goes on although the claim is deleted.
    pub claim: ClaimRef,
    /// UID of the PersistentVolume to replace; empty if there is none.
    pub replaces: String,
    /// The node on which a move copies the data.
    pub node: String,
    /// Raised by the command, more often than every [`VolumeSwitch::LEASE`], until it commits.
    pub renewals: u64,
    /// A PersistentVolume, never created, that locates the copy to delete if the switch is undone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<Value>,
    /// Set once the new data is complete and in place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<SwitchCommit>,
}

/// The objects from which the leader finishes or undoes a switch.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SwitchCommit {
    /// The objects to create.
    pub new: SavedBinding,
    /// The objects that they replace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<SavedBinding>,
}

/// The JSON from which a PersistentVolume and its claim can be created.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SavedBinding {
    /// The PersistentVolume, with the reclaim policy that it is to have once it is bound.
    pub persistent_volume: Value,
    /// The claim, if it is replaced too. Otherwise the PersistentVolume keeps its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<Value>,
}

impl SavedBinding {
    /// Saves the objects without their status, and without the metadata that the API server and controllers set.
    pub fn new(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Self {
        let own = |metadata: &ObjectMeta| ObjectMeta {
            namespace: metadata.namespace.clone(),
            name: metadata.name.clone(),
            labels: metadata.labels.clone(),
            annotations: metadata.annotations.clone(),
            owner_references: metadata.owner_references.clone(),
            ..ObjectMeta::default()
        };
        Self {
            persistent_volume: json!({"metadata": own(&volume.metadata), "spec": volume.spec}),
            claim: claim.map(|claim| json!({"metadata": own(&claim.metadata), "spec": claim.spec})),
        }
    }
}

/// The state of a switch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwitchPhase {
    /// The leader has yet to accept it.
    #[default]
    Pending,
    /// The leader waits for the commit. The old volume of a move has no writer.
    Copying,
    /// The leader replaces the objects.
    Switching,
    /// The new volume is bound. The leader sets the reclaim policies.
    Finishing,
    /// The API server refuses a new object, so the leader creates the former ones again.
    RollingBack,
    /// The leader frees the old volume, and deletes the copy.
    Cancelling,
    /// The claim has the new volume.
    Succeeded,
    /// The claim did not get the new volume.
    Undone,
}

/// The leader's part of a switch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SwitchStatus {
    /// The state.
    pub phase: SwitchPhase,
    /// The cause of a wait, or a note on the result.
    pub message: String,
    /// True while the API server refuses the next object.
    pub is_refused: bool,
    /// The reason to undo the switch.
    pub cause: String,
    /// Identifies the cluster, between two restores or recoveries, that accepted the switch.
    pub incarnation: String,
}

impl VolumeSwitch {
    /// Time without a change after which the leader gives up on the command, or on an object that is refused.
    pub const LEASE: Duration = Duration::from_secs(30);
    /// Annotation of a PersistentVolume whose data is being moved. It is neither attached nor mounted.
    pub const HOLD_ANNOTATION: &str = "storage.engenho.io/moving";

    /// Returns whether a move keeps pods from a PersistentVolume.
    pub fn holds(volume: &PersistentVolume) -> bool {
        let annotations = volume.metadata.annotations.as_ref();
        annotations.is_some_and(|all| all.contains_key(Self::HOLD_ANNOTATION))
    }

    /// Returns whether the switch has succeeded or is undone.
    pub fn has_ended(&self) -> bool {
        matches!(self.status.phase, SwitchPhase::Succeeded | SwitchPhase::Undone)
    }

    /// Returns whether this is a move of the claim that has not ended.
    pub fn is_moving(&self, namespace: &str, name: &str) -> bool {
        let claim = &self.spec.claim;
        self.spec.operation == SwitchOperation::Move
            && claim.namespace == namespace
            && claim.name == name
            && !self.has_ended()
    }

    /// Returns a noun phrase for the operation, such as `the move of claim shop/data`.
    pub fn title(&self) -> String {
        let ClaimRef { namespace, name, .. } = &self.spec.claim;
        match self.spec.operation {
            SwitchOperation::Move => format!("the move of claim {namespace}/{name}"),
            SwitchOperation::Rebind if name.is_empty() => {
                format!("the replacement of PersistentVolume {}", self.name())
            }
            SwitchOperation::Rebind => format!("the replacement of the volume of claim {namespace}/{name}"),
        }
    }

    /// Returns a sentence on the progress or the result.
    pub fn summary(&self) -> String {
        let SwitchStatus { message, cause, .. } = &self.status;
        let state = match self.status.phase {
            SwitchPhase::Pending if message.is_empty() => "waits for the leader".to_owned(),
            SwitchPhase::Copying if !self.spec.node.is_empty() => {
                format!("is copying the data on node {}, and its pods wait", self.spec.node)
            }
            SwitchPhase::Switching if self.status.is_refused => "is stuck".to_owned(),
            SwitchPhase::RollingBack | SwitchPhase::Cancelling => format!("is being undone, because {cause}"),
            SwitchPhase::Undone => format!("was undone, because {cause}"),
            SwitchPhase::Succeeded => "is complete".to_owned(),
            _ => "is in progress".to_owned(),
        };
        let separator = if message.is_empty() { "" } else { "; " };
        format!("{} {state}{separator}{message}", self.title())
    }
}
