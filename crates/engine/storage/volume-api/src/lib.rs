//! The Volume object, and the names and parameters of the volume provisioner.
//!
//! | Part of a [`Volume`] | Writer |
//! |---|---|
//! | `spec`, except the record | The leader's controllers, and an administrator's commands |
//! | `spec.record` | The leader's volume controller, with the planner's result |
//! | `status.nodes.NAME` | That node |
//! | The rest of `status` | The leader's volume controller |
//!
//! A PersistentVolume refers to its Volume by `csi.volumeHandle`. The names may differ: a restore from a backup creates
//! a new Volume from an imported [`Source`], and then replaces the PersistentVolume. Pods wait meanwhile, because a
//! Volume that has lost all its copies never starts again empty.

pub mod backups;
mod class;
mod copies;
mod deleted;
pub mod iscsi;
pub mod local_path;
mod node;
mod object;
mod persistent_volume;
mod revert;
mod snapshot;
mod switch;
mod volume;

pub use class::{ParameterError, Parameters, SIZE_BYTES_MAX};
pub use deleted::{DeletedClaim, DeletedClaimSpec, DeletedClaimStatus, KeptCopy, KeptSnapshot, Undeletion};
pub use node::NodeStorage;
pub use persistent_volume::{
    REPLACED_DATA, former_claims, handle_of, persistent_volume, quantity, record_former_claims, record_replaced_data,
    record_restored_claims,
};
pub use revert::{RevertSpec, RevertStatus, VolumeRevert};
pub use snapshot::{SnapshotHandle, SnapshotRequest, SnapshotState};
pub use switch::{SavedBinding, SwitchCommit, SwitchOperation, SwitchPhase, SwitchSpec, SwitchStatus, VolumeSwitch};
pub use volume::{ClaimRef, NodeStatus, Source, Volume, VolumeSpec, VolumeStatus};

/// The provisioner name in StorageClasses.
pub const PROVISIONER: &str = "engenho.io/volume";
/// The CSI driver name in PersistentVolumes.
pub const DRIVER: &str = "volume.engenho.io";
/// Preferred TCP port of volume replication.
pub const REPLICATION_PORT: u16 = 10_271;
/// API group of [`Volume`].
pub const GROUP: &str = "storage.engenho.io";
/// API path of the collection of Volumes.
pub const PATH: &str = "/apis/storage.engenho.io/v1alpha1/volumes";
/// The definitions of [`Volume`], [`DeletedClaim`], [`VolumeRevert`], [`VolumeSwitch`] and SnapshotSchedule, as
/// bundled kinds of the API server.
pub const KINDS: &str = include_str!("kinds.yaml");
/// Finalizer of Volumes and their PersistentVolumes.
pub const FINALIZER: &str = "storage.engenho.io/data";
/// Annotation of a Volume whose value `true` keeps upgrades and `kubectl drain` from waiting for a second copy.
pub const ALLOW_RESTART: &str = "storage.engenho.io/allow-restart";
/// The Node label that node affinity and storage capacity refer to. Its value is the Node's name.
pub const TOPOLOGY_KEY: &str = "kubernetes.io/hostname";

/// Returns whether a StorageClass's provisioner or a VolumeSnapshotClass's driver is the built-in one.
pub fn is_ours(name: &str) -> bool {
    name == PROVISIONER || name == DRIVER
}
