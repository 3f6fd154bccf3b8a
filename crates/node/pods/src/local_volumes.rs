//! The member's local-path volumes: their inventory, and the task that reclaims them.

use std::sync::Arc;

use anyhow::{Context, Result};
use engenho_engine::volumes::local_path::{DEFAULT_ROOT, Inventory};
use engenho_engine::volumes::{self, Protected};
use engenho_host::paths::Paths;
use foundation::task;
use tokio_util::sync::CancellationToken;

use super::KubeletDeps;

/// Returns the inventory of the local-path volumes on this machine.
pub fn volume_inventory(paths: &Paths) -> Inventory {
    Inventory::new(&paths.kubelet, &paths.saved_volume_records())
}

/// Returns the paths that a reset must not remove: mount points and the directories of local-path volumes.
///
/// # Errors
/// The mount table cannot be read.
pub fn protected_paths(paths: &Paths) -> Result<Protected> {
    Ok(Protected::new(volume_inventory(paths).directories()?)?)
}

/// Starts the task that removes the data of deleted volumes, and warns of orphaned and missing data.
pub(super) fn start(deps: &KubeletDeps, client: kube::Client, stop: CancellationToken) -> Result<()> {
    let restored = volume_inventory(&deps.paths).restore();
    restored.context("failed to restore the records of local-path volumes")?;
    let (dir, warnings) = (deps.paths.kubelet.clone(), Arc::clone(&deps.warnings));
    let report = Box::new(move |found| warnings.set("volumes", found));
    deps.member.run(task::critical("local volume reclaimer", async move {
        if let Err(error) = volumes::reclaim_and_report(&dir, vec![DEFAULT_ROOT.into()], client, report, stop).await {
            tracing::warn!(%error, "failed to reclaim the data of deleted PersistentVolumes");
        }
    }));
    Ok(())
}
