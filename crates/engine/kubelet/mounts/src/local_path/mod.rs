//! Node side of local-path PersistentVolumes: their directories, and the records of them.

mod inventory;
mod lock;
pub(crate) mod records;
mod relocate;
mod restore;
pub(crate) mod set_up;
mod shared;
pub(crate) mod space;
mod staging;
mod users;

pub(crate) use inventory::remove_data;
pub use inventory::{Inventory, LocalVolume, VolumeState, used_bytes};
pub use lock::VolumeLock;
pub use relocate::{MOVED_TO, is_on, recreate_volume, saved_volume};
pub(crate) use relocate::{hostnames, moved_to};
pub use restore::{PROVISIONERS, Placement, Restore, Restorer, Target};
pub use space::ClaimDirectory;
pub use users::{container_mounts, container_of};

use std::path::Path;

use k8s_openapi::api::core::v1::PersistentVolume;

use crate::plan::is_own_directory;

/// Parent directory of the volumes of a StorageClass without the parameter `nodePath`.
pub const DEFAULT_ROOT: &str = "/var/lib/engenho/volumes";

/// PV annotation that makes an existing directory of any name a local-path volume. Its value is the PV's path.
pub const ADOPTED: &str = "engenho.io/local-path-adopted";

/// PV annotation that leaves the directory of a deleted PV to the leader, which keeps it for a time.
pub(crate) const KEPT: &str = "engenho.io/local-path-kept";

/// Returns the directory of a local-path volume of either type, or `None` for any other PV.
pub fn directory_of(volume: &PersistentVolume) -> Option<&Path> {
    let spec = volume.spec.as_ref()?;
    let path = match &spec.local {
        Some(local) => Path::new(&local.path),
        None => Path::new(&spec.host_path.as_ref()?.path),
    };
    (path.is_absolute() && is_own_directory(volume, path)).then_some(path)
}

/// Returns whether a PV's reclaim policy is `Delete`.
pub(crate) fn has_delete_policy(volume: &PersistentVolume) -> bool {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()) == Some("Delete")
}

/// Returns a PV's claim as `NAMESPACE/NAME`.
pub(crate) fn claim_of(volume: &PersistentVolume) -> Option<String> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?))
}
