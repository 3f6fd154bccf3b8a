//! Takes what pods left off this machine.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use engenho_engine::cri::v1::CgroupDriver;
use engenho_engine::cri::{Client, Runtime as _};
use engenho_engine::dns::StandIn;
use engenho_engine::{kubelet, network, podspec, proxy, runtime, volumes};
use engenho_host::paths::Paths;
use futures_util::future::LocalBoxFuture;

use super::ExternalComponents;

const CGROUPS: &str = "/sys/fs/cgroup";

/// Ends all pods of the member with this data directory, and removes their containers, mounts, network, nftables rules
/// and, unless `keep_images`, images. The member must not run.
///
/// # Errors
/// The first thing that could not be removed. The others are gone nevertheless, and calling again is fine.
pub fn reset(data_dir: &Path, keep_images: bool) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let paths = Paths::new(data_dir);
        let Some(used) = ExternalComponents::recall(&paths)? else {
            // It never ran pods: what is in a kubelet's places is somebody else's.
            engenho_images::mirror::forget(&paths.registry_hosts)?;
            if keep_images {
                return Ok(());
            }
            return gone(std::fs::remove_dir_all(&paths.images)).with_context(|| paths.images.display().to_string());
        };
        let _only = super::node_settings::claim().map_err(|_| {
            anyhow!("another member runs pods on this machine, and would lose their network: stop it first")
        })?;
        let mut first = match &used.runtime {
            Some(socket) => remove_sandboxes(socket)
                .await
                .with_context(|| format!("the pods of {}", socket.display())),
            None => Ok(()),
        };
        let pods = paths.run.join("pods");
        first = first.and(runtime::reset(&paths.containers, &pods, &paths.runtime_cgroup).context("the pods"));
        first = first.and(volumes::reset(&paths.kubelet).context("the volumes of pods"));
        first = first.and(StandIn::dismiss(&paths.names()).await.context("the cluster's DNS"));
        let program = std::env::current_exe().context("this program cannot find its own file")?;
        let options = used.network_options("reset", &paths, &program);
        first = first.and(network::reset(&options).await.context("the network of pods"));
        let proxy = tokio::task::spawn_blocking(proxy::reset).await?;
        first = first.and(proxy.context("the rules of Services"));
        first = first.and(engenho_images::mirror::forget(&paths.registry_hosts));
        // What could not be undone is found by what is written there.
        first?;
        let trees = std::fs::read_dir(CGROUPS)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        for tree in trees.chain([CGROUPS.into()]) {
            for driver in [CgroupDriver::Cgroupfs, CgroupDriver::Systemd] {
                remove_unused(&tree, driver, &paths.cgroup);
            }
        }
        let mut dirs = vec![&paths.run, &paths.kubelet, &paths.logs, &paths.containers];
        dirs.extend(&paths.log_links);
        dirs.extend((!keep_images).then_some(&paths.images));
        for dir in dirs {
            gone(std::fs::remove_dir_all(dir)).with_context(|| dir.display().to_string())?;
        }
        gone(std::fs::remove_file(&paths.used)).with_context(|| paths.used.display().to_string())
    })
}

/// A control group and all below it, the deepest first.
fn groups(top: &Path) -> Vec<PathBuf> {
    let below = std::fs::read_dir(top)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    below
        .filter(|path| path.is_dir())
        .flat_map(|path| groups(&path))
        .chain([top.to_owned()])
        .collect()
}

/// Removes control groups unless one of them has a process: another kubelet may have its pods below the same name.
fn remove_unused(tree: &Path, driver: CgroupDriver, root: &str) {
    let top = podspec::cgroups::group(driver, root, &[]);
    let all = groups(&tree.join(top.trim_start_matches('/')));
    if all
        .iter()
        .all(|group| std::fs::read(group.join("cgroup.procs")).is_ok_and(|processes| processes.is_empty()))
    {
        if driver == CgroupDriver::Systemd {
            // An empty slice that stays costs nothing.
            let _ = kubelet::stop_slice(&top);
        }
        // The kernel refuses one that has got a process since.
        let _ = all.iter().try_for_each(std::fs::remove_dir);
    }
}

fn gone(removed: std::io::Result<()>) -> std::io::Result<()> {
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Ends and removes all pods of a container runtime that is not ours.
async fn remove_sandboxes(socket: &Path) -> Result<()> {
    let client = Client::new(&socket.to_string_lossy())?;
    for sandbox in client.list_pod_sandboxes(None).await? {
        client.stop_pod_sandbox(&sandbox.id).await?;
        client.remove_pod_sandbox(&sandbox.id).await?;
    }
    Ok(())
}
