//! The interface to the storage of sized and replicated volumes.

use std::path::PathBuf;

use engenho_mounts::Volumes;
use engenho_volume_api::DRIVER;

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
    /// Returns whether one of its volumes is set up for a pod.
    fn is_used_by(&self, pod_uid: &str, volumes: &Volumes) -> bool {
        volumes.pod_uses_driver(pod_uid, DRIVER)
    }
    /// Returns whether a pod has mounted a volume whose device has failed, or the reason why that is unknown.
    async fn has_failed_device(&self, pod_uid: &str) -> Result<bool, String>;
}
