//! The volumes of a pod, as containers get them.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// All volumes that the containers of a pod use.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PodVolumes {
    /// By the name that the pod gives them.
    pub volumes: BTreeMap<String, HostVolume>,
    /// Groups that processes need to use the volumes, beside those that the pod names.
    pub supplemental_groups: Vec<i64>,
}

/// A volume on this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostVolume {
    /// The directory, file or device.
    pub path: PathBuf,
    /// Containers must get it read-only, whatever their mounts say.
    pub is_read_only: bool,
    /// It is a block device, for `volumeDevices`.
    pub is_device: bool,
    /// Name of its PersistentVolume, or else that which the pod gives it.
    pub spec_name: String,
}

/// How full a volume is. What nobody can tell is `None`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VolumeStats {
    /// As the pod calls it.
    pub name: String,
    /// Name of its claim in the pod's namespace.
    pub claim: Option<String>,
    /// Whether it is an emptyDir on disk, so that it counts as ephemeral storage of the pod.
    pub is_ephemeral_storage: bool,
    /// Bytes that files take.
    pub used_bytes: Option<u64>,
    /// Bytes that can still be written.
    pub available_bytes: Option<u64>,
    /// Bytes that the filesystem holds.
    pub capacity_bytes: Option<u64>,
    /// Files and directories.
    pub inodes_used: Option<u64>,
    /// Files that can still be made.
    pub inodes_free: Option<u64>,
    /// Files that the filesystem holds.
    pub inodes: Option<u64>,
}
