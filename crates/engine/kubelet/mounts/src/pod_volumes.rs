//! Results of volume setup: host paths and usage stats.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The volumes that a pod's containers use.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PodVolumes {
    /// Volumes by their name in the pod spec.
    pub volumes: BTreeMap<String, HostVolume>,
    /// Supplementary groups that the volumes require, in addition to the pod's own.
    pub supplemental_groups: Vec<i64>,
}

/// A volume that is set up on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostVolume {
    /// The directory, file or device.
    pub path: PathBuf,
    /// True if the volume is read-only regardless of the volumeMount.
    pub is_read_only: bool,
    /// True for a block device, used in `volumeDevices`.
    pub is_device: bool,
    /// Name of the PersistentVolume, or else the volume name in the pod spec.
    pub spec_name: String,
}

/// Usage of a volume. Unknown values are `None`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VolumeStats {
    /// Volume name in the pod spec.
    pub name: String,
    /// Name of the PVC, in the pod's namespace.
    pub claim: Option<String>,
    /// True for a disk-backed emptyDir, which counts towards the pod's ephemeral storage.
    pub is_ephemeral_storage: bool,
    /// Used bytes.
    pub used_bytes: Option<u64>,
    /// Available bytes.
    pub available_bytes: Option<u64>,
    /// Capacity of the filesystem in bytes.
    pub capacity_bytes: Option<u64>,
    /// Used inodes.
    pub inodes_used: Option<u64>,
    /// Free inodes.
    pub inodes_free: Option<u64>,
    /// Total inodes of the filesystem.
    pub inodes: Option<u64>,
}
