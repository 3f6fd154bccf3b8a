//! In-tree volume types that need no CSI driver: emptyDir, hostPath, local and NFS.

pub(crate) mod empty_dir;
pub(crate) mod host_path;
pub(crate) mod local;
pub(crate) mod nfs;
