//! Host directories of a member's volumes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use engenho_datapath::{Client, Users};
use engenho_replica_store::Store;
use foundation::paths::Paths;

/// Time allowed for the data path to report its devices.
const STATUS_MAX: Duration = Duration::from_secs(2);

/// The directories of a member's data path.
#[derive(Debug, Clone)]
pub struct Directories {
    /// Root of the replica store. It survives `reset` and `uninstall`.
    pub store: PathBuf,
    /// The key and the last records. They are part of the member's state.
    pub state: PathBuf,
    /// The control socket.
    pub run: PathBuf,
}

impl Directories {
    /// Returns the directories of the member with this data directory.
    pub fn new(data_dir: &Path) -> Self {
        Self::of(&Paths::new(data_dir))
    }

    /// Returns the directories of the member with these paths.
    pub fn of(paths: &Paths) -> Self {
        Self {
            store: paths.images.with_file_name("volume-images"),
            state: paths.images.with_file_name("volume-state"),
            run: paths.run.join("volumes"),
        }
    }

    /// Returns a client of the data path. It starts nothing.
    pub fn client(&self) -> Client {
        Client::new(&self.run)
    }

    /// Returns the space of all replicas, snapshots and temporary copies, or 0 if that is unknown.
    pub async fn used_bytes(&self) -> u64 {
        let store = Store::new(&self.store);
        let measure = move || store.account().map_or(0, |account| account.used_bytes());
        foundation::sync::run_blocking(measure).await.unwrap_or(0)
    }

    /// Returns whether the data path has a failed device that is published to a pod.
    ///
    /// # Errors
    /// The data path does not answer, or the mounts cannot be read.
    pub async fn has_failed_device(&self, pod_uid: &str) -> anyhow::Result<bool> {
        let client = self.client();
        let answer = tokio::time::timeout(STATUS_MAX, client.watch(0)).await;
        let status = answer.context("the volume data path does not answer")??;
        let devices = status.volumes.values().filter_map(|volume| volume.device.as_ref());
        let failed = Vec::from_iter(devices.filter(|device| device.failed).map(|device| &*device.path));
        Ok(!failed.is_empty() && Users::of(failed, Path::new("/"))?.contains(pod_uid))
    }

    /// Returns whether the data path has stored the record of a volume.
    pub fn has_assignments(&self) -> bool {
        engenho_datapath::has_assignments(&self.state)
    }
}
