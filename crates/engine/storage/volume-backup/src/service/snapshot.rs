//! The temporary snapshot of a local replica, from which a volume of `engenho.io/volume` is backed up.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_datapath::Refusal;
use engenho_volume_agent::Directories;
use tokio::time::{sleep, timeout};

use super::Service;
use crate::fault::SnapshotLost;

const ID: &str = "backup";
const POLL: Duration = Duration::from_millis(250);
const FLUSH_DEADLINE: Duration = Duration::from_secs(300);

/// Flushes a PersistentVolume's file system, if a pod has it mounted, so that the snapshot has what the hooks wrote.
fn flush(volume: &str) -> std::io::Result<()> {
    let suffix = Path::new("volumes/kubernetes.io~csi").join(volume).join("mount");
    for mount in foundation::mountinfo::read()? {
        // A pod that ends meanwhile flushes it too.
        if mount.point.ends_with(&suffix)
            && let Ok(root) = File::open(&mount.point)
        {
            rustix::fs::syncfs(root)?;
        }
    }
    Ok(())
}

impl Service {
    pub(super) fn directories(&self) -> Directories {
        Directories::new(&self.backups.data_dir)
    }

    /// Fixes the snapshot's point in time. `handle` names the Volume of the PersistentVolume `volume`.
    pub(super) async fn take_snapshot(&self, handle: &str, volume: String) -> Result<()> {
        let data_path = self.directories().client();
        self.update(|state| state.snapshots.extend([handle.to_owned()])).await;
        let take = async {
            data_path.drop_export(handle, ID).await?;
            timeout(FLUSH_DEADLINE, tokio::task::spawn_blocking(move || flush(&volume))).await???;
            anyhow::Ok(data_path.take_view(handle, ID).await?)
        };
        take.await.context("failed to take a snapshot of the volume")
    }

    /// Waits until the snapshot is an image of its own. The caller limits the time.
    pub(super) async fn snapshot_image(&self, handle: &str) -> Result<PathBuf> {
        let data_path = self.directories().client();
        loop {
            match data_path
                .export(handle, ID)
                .await
                .context("failed to copy the snapshot of the volume")?
            {
                Some(path) => return Ok(path),
                None => sleep(POLL).await,
            }
        }
    }

    /// Fails with the cause if the snapshot was given up. Its reader sees only I/O errors, which a file system may hide.
    pub(super) async fn check_snapshot(&self, handle: &str) -> Result<()> {
        let export = self.directories().client().export(handle, ID).await;
        let lost = |error| SnapshotLost(format!("{:#}", anyhow::Error::from(error)));
        Ok(export.map(drop).map_err(lost)?)
    }

    /// Deletes the snapshot. A data path that is not running does so when it starts.
    pub(super) async fn drop_snapshot(&self, handle: &str) {
        match self.directories().client().drop_export(handle, ID).await {
            Err(error) if !error.is_absent() && error.refusal() != Some(Refusal::UnknownVolume) => {
                tracing::warn!(volume = handle, %error, "failed to delete the snapshot of a backup");
            }
            _ => {
                self.update(|state| state.snapshots.retain(|other| other != handle))
                    .await
            }
        }
    }
}
