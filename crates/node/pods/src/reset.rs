//! `engenho reset`: removes all pods and their state from this host.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use engenho_cni as network;
use engenho_cri::v1::CgroupDriver;
use engenho_cri::{Client, Runtime as _};
use engenho_dns::StandIn;
use engenho_host::uninstallers::{self, MemberData};
use engenho_kubelet as kubelet;
use engenho_mounts as volumes;
use engenho_podspec as podspec;
use engenho_proxy as proxy;
use engenho_runtime as runtime;
use engenho_volume_agent::{Directories, Reset};
use foundation::input;
use foundation::paths::Paths;
use futures_util::future::LocalBoxFuture;

use super::{ExternalComponents, protected_paths, volume_inventory};

const CGROUPS: &str = "/sys/fs/cgroup";

/// Terminates all pods of the member with this data directory, and removes their containers, mounts, network, nftables
/// rules and, unless `keep_images`, images. The member must not be running.
///
/// # Errors
/// Returns the first failure. The other steps are still attempted, and it is safe to call this again.
pub fn reset(data_dir: &Path, keep_images: bool) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let paths = Paths::new(data_dir);
        let Some(used) = ExternalComponents::load(&paths)? else {
            // This member never ran pods, so anything in the kubelet's directories belongs to another kubelet.
            engenho_images::mirror::forget(&paths.registry_hosts)?;
            if keep_images {
                return Ok(());
            }
            return remove_dirs(&paths, &[&paths.images]);
        };
        let _only = super::node_settings::claim().map_err(|_| {
            anyhow!(
                "another member runs pods on this machine, and they would lose their network: stop that member first"
            )
        })?;
        let data_path = Reset::begin(&Directories::of(&paths))?;
        let mut first = match &used.runtime {
            Some(socket) => remove_sandboxes(socket).await.with_context(|| {
                format!(
                    "failed to remove the pods of the container runtime at {}",
                    socket.display()
                )
            }),
            None => Ok(()),
        };
        let pods = paths.run.join("pods");
        first =
            first.and(runtime::reset(&paths.containers, &pods, &paths.runtime_cgroup).context("failed to remove pods"));
        first = first.and(volumes::reset(&paths.kubelet).context("failed to unmount pod volumes"));
        // A pod that is left could reach the next volume that gets its loop device.
        if let Some(data_path) = data_path.filter(|_| first.is_ok()) {
            first = data_path.finish().await;
        }
        first = first.and(
            StandIn::dismiss(&paths.dns())
                .await
                .context("failed to stop the DNS stand-in process"),
        );
        let program = std::env::current_exe().context("failed to find the path of the engenho binary")?;
        let options = used.network_options("reset", &paths, &program);
        first = first.and(
            network::reset(&options)
                .await
                .context("failed to remove the pod network"),
        );
        let proxy = tokio::task::spawn_blocking(proxy::reset).await?;
        first = first.and(proxy.context("failed to remove the nftables rules of Services"));
        first = first.and(engenho_images::mirror::forget(&paths.registry_hosts));
        // Keep the state directories after a failure, because a retry needs them.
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
        let saved = volume_inventory(&paths).save();
        saved.context("failed to save the records of local-path volumes")?;
        remove_dirs(&paths, &dirs)?;
        // Without data, this removes the guards. One that stays has no effect once the file is gone.
        uninstallers::guard(Path::new("/"), &paths.external_components, &MemberData::default());
        ignore_not_found(std::fs::remove_file(&paths.external_components))
            .with_context(|| failed_to_remove(&paths.external_components))
    })
}

/// Removes directories, except for the mounts and volumes in them.
fn remove_dirs(paths: &Paths, dirs: &[&PathBuf]) -> Result<()> {
    let protected = protected_paths(paths)?;
    for dir in dirs {
        protected.remove_rest(dir)?;
    }
    Ok(())
}

/// Returns a cgroup and its descendants, deepest first.
fn cgroups_below(top: &Path) -> Vec<PathBuf> {
    let below = std::fs::read_dir(top)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    below
        .filter(|path| path.is_dir())
        .flat_map(|path| cgroups_below(&path))
        .chain([top.to_owned()])
        .collect()
}

/// Removes the pod cgroups unless one has a process, because another kubelet may use the same parent cgroup.
fn remove_unused(tree: &Path, driver: CgroupDriver, root: &str) {
    let top = podspec::cgroups::group(driver, root, &[]);
    let all = cgroups_below(&tree.join(top.trim_start_matches('/')));
    if all.iter().all(|group| {
        input::read(group.join("cgroup.procs"), input::FILE_BYTES_MAX).is_ok_and(|processes| processes.is_empty())
    }) {
        if driver == CgroupDriver::Systemd {
            // A leftover empty slice is harmless.
            let _ = kubelet::stop_slice(&top);
        }
        // The kernel refuses to remove a cgroup that has gained a process in the meantime.
        let _ = all.iter().try_for_each(std::fs::remove_dir);
    }
}

fn failed_to_remove(path: &Path) -> String {
    format!("failed to remove {}", path.display())
}

fn ignore_not_found(removed: std::io::Result<()>) -> std::io::Result<()> {
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Stops and removes all pod sandboxes of an external CRI runtime.
async fn remove_sandboxes(socket: &Path) -> Result<()> {
    let client = Client::new(&socket.to_string_lossy())?;
    for sandbox in client.list_pod_sandboxes(None).await? {
        client.stop_pod_sandbox(&sandbox.id).await?;
        client.remove_pod_sandbox(&sandbox.id).await?;
    }
    Ok(())
}
