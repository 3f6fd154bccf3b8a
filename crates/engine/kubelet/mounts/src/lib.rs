//! Kubelet volume manager: sets up pod volumes before containers start, refreshes them while the pod runs, and tears
//! them down.
//!
//! Start with [`Volumes`]. `plan` resolves each volume of a pod, and `pod` sets it up, using `kinds/` for emptyDir,
//! hostPath, local and NFS, `files/` for ConfigMap, Secret, downward API and projected volumes, [`local_path`],
//! `iscsi/`, and `csi/` for CSI drivers.
//!
//! `teardown` works only from the state on disk, so the kubelet can exit at any time. The directory layout is
//! the upstream kubelet's. [`run_reclaimer`] deletes the directories of removed local-path PersistentVolumes; it needs more
//! permissions than a node has.
//!
//! Requires Linux 5.6 or later, and root.

mod api;
mod bindings;
mod blocking;
mod claims;
mod clock;
pub mod csi;
mod dir_watch;
mod error;
mod expand;
mod files;
mod fs_group;
pub mod fstab;
mod inner;
mod iscsi;
mod kept_empty_dirs;
mod kinds;
mod layout;
pub mod local_path;
pub mod mkfs_flags;
mod mountinfo;
mod mounting;
mod options;
mod os;
mod plan;
mod plugins;
mod pod;
mod pod_volumes;
mod pods;
mod reclaim;
mod refresh;
pub mod reserve;
pub mod secret_references;
mod stats;
mod sub_path;
pub mod switch;
mod teardown;
#[cfg(feature = "testing")]
pub mod testing;
mod tokens;
mod tree;
mod volumes;
mod watch_manager;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use bindings::{Hold, record_bindings};
pub use error::{SetUpError, VolumeError, VolumeFailure};
pub use kept_empty_dirs::KeptEmptyDirs;
pub use mounting::is_in_user_namespace;
pub use options::{VolumeEvent, VolumesSetup};
pub use os::awaited;
pub use plugins::{PluginHandler, PluginInfo};
pub use pod_volumes::{HostVolume, PodVolumes, VolumeStats};
pub use reclaim::run_reclaimer;
pub use sub_path::SubPath;
pub use teardown::reset;
pub use tree::Protected;
pub use volumes::Volumes;
