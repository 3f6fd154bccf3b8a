//! Release of all volumes, for a shutdown of the host or a reset. The images stay.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result};
use foundation::task::Thread;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{Agent, Directories, mount, staging};

/// Time for unmounting. The devices are then cut off, which loses only unflushed writes.
const UNMOUNT_MAX: Duration = Duration::from_secs(30);
/// Time for the data path to stop at a shutdown.
const STOP_MAX: Duration = Duration::from_secs(25);

/// Unmounts the volumes while their peers can still be reached, and stops the data path.
pub(crate) async fn shut_down(agent: &Agent) {
    agent.shutdown.cancel();
    let client = &agent.options.data_path;
    let unmounting = async {
        let volumes = client.watch(0).await.unwrap_or_default().volumes;
        join_all(volumes.keys().map(|volume| async move {
            if let Err(error) = release(agent, volume).await {
                tracing::warn!(volume, %error, "failed to release volume before shutdown");
            }
        }))
        .await
    };
    if timeout(UNMOUNT_MAX, unmounting).await.is_err() {
        tracing::warn!("timed out unmounting volumes before shutdown");
    }
    match timeout(STOP_MAX, client.stop()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "failed to stop the volume data path before shutdown"),
        Err(_) => tracing::warn!("timed out stopping the volume data path before shutdown"),
    }
}

async fn release(agent: &Agent, name: &str) -> Result<()> {
    let _lock = agent.locks.lock(name.to_owned()).await;
    let Some(device) = agent.device(name).await? else {
        return Ok(());
    };
    // A pod that has not stopped keeps the file system mounted.
    if !device.failed
        && let Err(error) = mount::flush(&device.path).await
    {
        tracing::warn!(volume = name, %error, "failed to flush volume before shutdown");
    }
    for point in mount::points_of(&device.path)?.iter().rev() {
        mount::unmount(point).await?;
    }
    staging::close(agent, name).await?;
    staging::report_use(agent, name).await
}

/// The volumes' part of a reset, around the removal of the pods and their mounts.
///
/// A stalled volume would block that removal for ever, because no member is there to drop a lost replica. A thread
/// therefore stops the data path if it takes too long.
pub struct Reset {
    directories: Directories,
    /// Ends the thread when dropped.
    _running: mpsc::SyncSender<()>,
}

impl Reset {
    /// Starts the time limit. Returns `None` if no data path has run since the host booted.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn begin(directories: &Directories) -> Result<Option<Self>> {
        if !directories.run.exists() {
            return Ok(None);
        }
        let (client, (sender, ended)) = (directories.client(), mpsc::sync_channel(0));
        let runtime = tokio::runtime::Builder::new_current_thread;
        Thread::isolated("volume-reset").spawn(move || -> Result<()> {
            if ended.recv_timeout(UNMOUNT_MAX) == Err(RecvTimeoutError::Timeout) {
                runtime().enable_all().build()?.block_on(client.stop())?;
            }
            Ok(())
        })?;
        Ok(Some(Self {
            directories: directories.clone(),
            _running: sender,
        }))
    }

    /// Stops the data path, and frees its loop devices.
    ///
    /// # Errors
    /// The data path does not stop, or a device cannot be freed.
    pub async fn finish(self) -> Result<()> {
        self.directories
            .client()
            .stop()
            .await
            .context("failed to stop the volume data path")?;
        engenho_blockdev::release_orphans(&self.directories.run).context("failed to free the loop devices of volumes")
    }
}
