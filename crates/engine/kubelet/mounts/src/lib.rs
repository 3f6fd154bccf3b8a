//! Volumes of the pods of this machine: set up before containers start, kept up to date while they run, and undone after.
//!
//! Begin with [`Volumes`]. `plan` says what each volume of a pod is; `pod` makes it so, with `kinds/` for what the machine
//! provides by itself, `files/` for files that follow objects of the API, and `csi/` for storage drivers. `undo` works from
//! what is on disk alone, so that an agent can end at any moment. All is laid out as the kubelet has it. [`reclaim`] removes
//! directories that were PersistentVolumes; it needs other rights than a node has.
//!
//! It needs Linux 5.6 or newer, and root.

mod api;
mod blocking;
mod changes;
mod claims;
mod clock;
pub mod csi;
mod error;
mod files;
mod follow;
mod grow;
mod inner;
mod kinds;
mod layout;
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
mod stats;
mod sub_path;
#[cfg(feature = "testing")]
pub mod testing;
mod tokens;
mod tree;
mod undo;
mod volumes;
mod watched;

pub use error::{SetUpError, VolumeError, VolumeFailure};
pub use options::{VolumeEvent, VolumesOptions};
pub use os::awaited;
pub use plugins::{PluginHandler, PluginInfo};
pub use pod_volumes::{HostVolume, PodVolumes, VolumeStats};
pub use reclaim::reclaim;
pub use sub_path::SubPath;
pub use undo::reset;
pub use volumes::Volumes;
