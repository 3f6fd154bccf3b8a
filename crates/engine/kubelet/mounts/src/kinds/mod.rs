//! Volumes of each kind that the machine provides by itself.

pub(crate) mod empty_dir;
pub(crate) mod host_path;
pub(crate) mod local;
pub(crate) mod nfs;
