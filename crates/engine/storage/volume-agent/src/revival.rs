//! Replacement of a file system that the kernel has stopped after I/O errors, as on a full host disk.
//!
//! Such a mount never works again, and restarted containers keep it. Failing its device gives the pods a new one.

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use engenho_datapath::Status;

use crate::program::Program;
use crate::{Agent, mount};

const INTERVAL: Duration = Duration::from_secs(5);

/// Watches a volume's file system. Never returns.
pub(crate) async fn run(agent: &Agent, name: &str) {
    // A restarted data path has forgotten its errors.
    let mut is_suspect = true;
    let mut status = agent.status.subscribe();
    let has_errors = |status: &Option<Status>| {
        let volume = status.as_ref().and_then(|status| status.volumes.get(name));
        volume.is_some_and(|volume| volume.statistics.io_errors > 0)
    };
    loop {
        if !is_suspect {
            // The agent holds the sender, so this cannot fail.
            let _ = status.wait_for(has_errors).await;
        }
        tokio::time::sleep(INTERVAL).await;
        // A new mount needs space. Until then, the pods can at least read.
        let is_full = agent.space.lock().is_some_and(|space| space.free_bytes == 0);
        if !is_full {
            match revive(agent, name).await {
                Ok(()) => is_suspect = false,
                Err(error) => tracing::debug!(volume = name, %error, "failed to check file system; retrying"),
            }
        }
    }
}

async fn revive(agent: &Agent, name: &str) -> Result<()> {
    let _lock = agent.locks.lock(name.to_owned()).await;
    let Some(device) = agent.device(name).await?.filter(|device| !device.failed) else {
        return Ok(());
    };
    // A working file system may report an earlier error once.
    if let Some(point) = mount::points_of(&device.path)?.first()
        && fails_to_sync(point).await?
        && fails_to_sync(point).await?
    {
        tracing::warn!(
            volume = name,
            "file system stopped after I/O errors; restarting its pods"
        );
        agent.options.data_path.fail_device(name).await?;
    }
    Ok(())
}

/// Syncs only the root directory. The mount table does not show a stopped file system on every kernel.
async fn fails_to_sync(point: &Path) -> Result<bool> {
    Ok(Program::new("sync", &[])?.arg(point).exit().await?.status.code() == Some(1))
}
