//! The member's local-path volumes: their inventory, and the tasks that reclaim and guard them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_client::Client;
use engenho_host::uninstallers::{self, MemberData};
use engenho_mounts::local_path::{DEFAULT_ROOT, Inventory};
use engenho_mounts::{self as volumes, Protected};
use foundation::finding::{Finding, Findings};
use foundation::paths::Paths;
use foundation::{task, tick};
use k8s_openapi::api::core::v1::Pod;
use tokio_util::sync::CancellationToken;

use super::{KubeletDeps, KubeletSlot};

/// Interval of the search for the uninstallers of other distributions.
const GUARD_INTERVAL: Duration = Duration::from_secs(10);
/// Interval of the update of the warnings about disk space.
const SPACE_INTERVAL: Duration = Duration::from_secs(5);
/// Longest wait of the reclaimer for the list of kept directories.
const MARKING_MAX: Duration = Duration::from_secs(60);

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

/// Starts the tasks that keep and remove the data of deleted volumes, and warn of orphaned and missing data. `client` may
/// watch PersistentVolumes, and `node` has the node's identity.
pub(super) fn start(deps: &KubeletDeps, client: Client, node: Client, stop: CancellationToken) -> Result<()> {
    let restored = volume_inventory(&deps.paths).restore();
    restored.context("failed to restore the records of local-path volumes")?;
    let guard = guard_uninstallers(
        deps.paths.clone(),
        Arc::clone(&deps.slot),
        Arc::clone(&deps.findings),
        stop.clone(),
    );
    deps.member.run(task::critical("uninstaller guard", guard));
    let space = report_space(Arc::clone(&deps.slot), Arc::clone(&deps.findings));
    let space = stop.clone().run_until_cancelled_owned(space);
    deps.member.run(task::critical("disk space reporter", async move {
        space.await;
    }));
    let marked = CancellationToken::new();
    let keeper = Box::pin(crate::deleted_claims::run(deps.clone(), node, marked.clone()));
    let ended = stop.clone();
    deps.member.run(task::critical("deleted claim keeper", async move {
        ended.run_until_cancelled(keeper).await;
    }));
    let held = Arc::clone(&deps.findings);
    let report = Box::new(move |found: Vec<Finding>| held.set("held claims", found));
    let recorder = volumes::record_bindings(volume_inventory(&deps.paths), client.clone(), report);
    let ended = stop.clone();
    deps.member.run(task::critical("claim binding recorder", async move {
        ended.run_until_cancelled(recorder).await;
    }));
    let (dir, findings) = (deps.paths.kubelet.clone(), Arc::clone(&deps.findings));
    let report = Box::new(move |found: Vec<Finding>| findings.set("volumes", found));
    deps.member.run(task::critical("local volume reclaimer", async move {
        // The directory of a claim that was deleted while this node was down would pass for an orphan.
        let _ = tokio::time::timeout(MARKING_MAX, stop.run_until_cancelled(marked.cancelled())).await;
        if let Err(error) = volumes::run_reclaimer(&dir, vec![DEFAULT_ROOT.into()], client, report, stop).await {
            tracing::warn!(%error, "failed to reclaim the data of deleted PersistentVolumes");
        }
    }));
    Ok(())
}

/// Keeps the kubelet's warnings about disk space up to date, until the future is dropped.
async fn report_space(slot: Arc<KubeletSlot>, findings: Arc<Findings>) {
    loop {
        if let Some(kubelet) = slot.get().map(|handles| handles.kubelet) {
            let found = foundation::sync::run_blocking(move || kubelet.disk_findings()).await;
            findings.set("kubelet disks", found.unwrap_or_default());
        }
        tick::next(SPACE_INTERVAL).await;
    }
}

/// Returns the hostPaths of a pod that may hold data.
fn host_paths(pod: &Pod) -> impl Iterator<Item = PathBuf> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes
        .filter_map(|volume| Some(PathBuf::from(&volume.host_path.as_ref()?.path)))
        .filter(|path| uninstallers::may_hold_data(path))
}

/// Guards against the uninstallers of other distributions, and warns of them, until `stop`. The kubelet starts this
/// itself. A member without pods needs it for the volumes that an import has adopted.
pub async fn guard_uninstallers(
    paths: Paths,
    slot: Arc<KubeletSlot>,
    findings: Arc<Findings>,
    stop: CancellationToken,
) {
    while !stop.is_cancelled() {
        let paths = paths.clone();
        let pods = slot.get().map(|handles| handles.kubelet.pods()).unwrap_or_default();
        let pass = tokio::task::spawn_blocking(move || {
            let mark = &paths.external_components;
            let mut data = MemberData {
                kubelet: mark.exists().then(|| paths.kubelet.clone()),
                volumes: volume_inventory(&paths).directories()?,
                ..MemberData::default()
            };
            data.others.extend(mark.parent().map(Path::to_owned));
            data.others.extend(pods.iter().flat_map(|view| host_paths(&view.pod)));
            // A stable order keeps the warning from changing with each pass.
            data.others.sort();
            anyhow::Ok(uninstallers::guard(Path::new("/"), mark, &data))
        });
        let Some(found) = stop.run_until_cancelled(pass).await else {
            return;
        };
        match found.map_err(anyhow::Error::from).flatten() {
            Ok(found) => findings.set("uninstallers", found),
            Err(error) => findings.set(
                "uninstallers",
                [Finding::notice(
                    "UninstallersUnchecked",
                    format!("failed to look for other distributions' uninstallers: {error}"),
                    "",
                )],
            ),
        }
        stop.run_until_cancelled(tick::next(GUARD_INTERVAL)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_paths_exclude_other_volumes_and_plugin_sockets() {
        let pod = serde_json::json!({"spec": {"containers": [], "volumes": [
            {"name": "a", "emptyDir": {}},
            {"name": "b", "hostPath": {"path": "/var/lib/kubelet/plugins"}},
            {"name": "c", "hostPath": {"path": "/var/lib/k0s/app"}},
        ]}});
        let pod = serde_json::from_value(pod).unwrap();
        assert_eq!(Vec::from_iter(host_paths(&pod)), [Path::new("/var/lib/k0s/app")]);
    }
}
