//! The member's local-path volumes: their inventory, and the tasks that reclaim and guard them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_engine::volumes::local_path::{DEFAULT_ROOT, Inventory};
use engenho_engine::volumes::{self, Protected};
use engenho_host::paths::Paths;
use engenho_host::uninstallers;
use engenho_host::warnings::Warnings;
use foundation::task;
use tokio_util::sync::CancellationToken;

use super::KubeletDeps;

/// Interval of the search for the uninstallers of other distributions.
const GUARD_INTERVAL: Duration = Duration::from_secs(10);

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
    let guard = guard_uninstallers(deps.paths.clone(), Arc::clone(&deps.warnings), stop.clone());
    deps.member.run(task::critical("uninstaller guard", guard));
    let (dir, warnings) = (deps.paths.kubelet.clone(), Arc::clone(&deps.warnings));
    let report = Box::new(move |found| warnings.set("volumes", found));
    deps.member.run(task::critical("local volume reclaimer", async move {
        if let Err(error) = volumes::reclaim_and_report(&dir, vec![DEFAULT_ROOT.into()], client, report, stop).await {
            tracing::warn!(%error, "failed to reclaim the data of deleted PersistentVolumes");
        }
    }));
    Ok(())
}

async fn guard_uninstallers(paths: Paths, warnings: Arc<Warnings>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let paths = paths.clone();
        let pass = tokio::task::spawn_blocking(move || {
            let volumes = volume_inventory(&paths).directories()?;
            anyhow::Ok(uninstallers::guard(
                Path::new("/"),
                &paths.external_components,
                &paths.kubelet,
                &volumes,
            ))
        });
        let Some(found) = stop.run_until_cancelled(pass).await else {
            return;
        };
        match found.map_err(anyhow::Error::from).flatten() {
            Ok(found) => warnings.set("uninstallers", found),
            Err(error) => warnings.set(
                "uninstallers",
                vec![format!("failed to look for other distributions' uninstallers: {error}")],
            ),
        }
        stop.run_until_cancelled(tokio::time::sleep(GUARD_INTERVAL)).await;
    }
}
