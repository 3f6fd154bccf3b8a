//! The interface to the storage of sized and replicated volumes.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::Pod;

/// The image of a sized volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeImage {
    /// The size to which it may grow; 0 if its claim is deleted.
    pub promised_bytes: u64,
    /// The space that it takes, without its snapshots.
    pub used_bytes: u64,
}

/// Storage of volumes that may share a disk with the kubelet.
#[async_trait::async_trait]
pub trait VolumeStore: Send + Sync {
    /// Returns its directory, which need not exist.
    fn directory(&self) -> PathBuf;
    /// Returns the space that it takes.
    async fn used_bytes(&self) -> u64;
    /// Returns its images. Blocks.
    fn images(&self) -> Vec<VolumeImage>;
    /// Frees at least `bytes` by giving up snapshots. Returns false if it cannot.
    async fn reclaim(&self, bytes: u64) -> bool;
    /// Returns its CSI driver, if the pod has mounted a volume whose device has failed.
    async fn driver_to_remount(&self, _pod: &Pod) -> Option<String> {
        None
    }
}
