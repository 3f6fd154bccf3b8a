//! Pod support of a development cluster: whether it is enabled, its kubelet settings and its host network.

use std::io::{self, PipeWriter};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_cli::output::CommandError;
use engenho_cni::Lan;
use foundation::{file, input};
use serde_json::{Value, json};

use super::mount_point::MountPoint;
use super::namespaces::{MemberNamespaces, VOLUMES};
use super::process::ChildMember;
use super::settings::Settings;

/// Returns the members' KubeletConfiguration: that of `--kubelet-config`, with other defaults for the disk.
///
/// The usual thresholds are percentages of the disk. A workstation's disk is mostly filled by other files, so they would
/// block pods and remove images with many gigabytes free.
pub(crate) fn kubelet_config(given: Option<&Path>) -> Result<String, CommandError> {
    engenho_cli::component::kubelet_config(given)?;
    let mut config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"memory.available": "100Mi", "nodefs.available": "256Mi", "imagefs.available": "256Mi"},
    });
    let read = |path: &Path| -> Result<Value> {
        let text = input::read_to_string(path, input::FILE_BYTES_MAX)?;
        Ok(engenho_yaml::config::value_with_strings(&text, &[])?)
    };
    if let Some(Value::Object(own)) = given.map(read).transpose()? {
        own.into_iter().for_each(|(key, value)| config[key] = value);
    }
    Ok(format!(
        "# Overwritten by `engenho dev` at every start.\n{}",
        engenho_yaml::encode(&config)
    ))
}

/// Writes a member's KubeletConfiguration into its data directory, and returns the path.
pub(crate) fn write_kubelet_config(data_dir: &Path, text: &str) -> io::Result<PathBuf> {
    let path = data_dir.join("dev-kubelet.yaml");
    file::replace_volatile(&path, text, file::PRIVATE)?;
    Ok(path)
}

/// Returns the reason that pods are disabled, with how to enable them, or `None` if they are enabled.
pub(super) fn disabled_reason(settings: &Settings) -> Result<Option<&'static str>, CommandError> {
    let is_root = rustix::process::geteuid().is_root();
    match settings.values("runtime").first().map(String::as_str) {
        Some("none") => Ok(Some("remove --runtime none to enable them")),
        Some(_) if is_root => Ok(None),
        Some(_) => Err(CommandError::usage(
            "running pods requires root",
            "run the command with sudo",
        )),
        None if settings.fake_nodes() > 0 => Ok(Some(
            "--fake-nodes only simulates them; add --runtime embedded as root to run real ones too",
        )),
        None if is_root => Ok(None),
        None => Ok(Some("they need root, so run this command with sudo to enable them")),
    }
}

/// Returns the ranges of `--lb-pool` with `auto` resolved, and a line about them for the user.
pub(crate) fn lb_pool(given: &[String], host_setup: Option<&HostSetup>) -> (Vec<String>, String) {
    let Some(HostSetup { lan, .. }) = host_setup else {
        let ranges = given.iter().filter(|range| *range != "auto").cloned().collect();
        return (
            ranges,
            "the addresses of --lb-pool are unreachable while pods are disabled".to_owned(),
        );
    };
    // Members have the numbers up to 50.
    let auto = format!("{}-{}", lan.address(199), lan.address(249));
    let ranges: Vec<String> = given.iter().map(|range| range.replace("auto", &auto)).collect();
    let bridge = ipnet::IpNet::new_assert(lan.address(0), 24).trunc();
    let is_on_bridge = |range: &String| {
        range
            .parse::<engenho_traffic::Pool>()
            .is_ok_and(|pool| pool.overlaps(&bridge))
    };
    let line = match ranges.iter().all(is_on_bridge) {
        true => format!("load balancer addresses: {}", ranges.join(", ")),
        false => {
            format!("--lb-pool is outside the members' network {bridge}, so it is unreachable; use --lb-pool auto")
        }
    };
    (ranges, line)
}

/// The bridge and mount point that members with pods need on the host. After the drop, a sweep removes them.
pub(crate) struct HostSetup {
    lan: Lan,
    /// The pipe that the cluster's watcher waits on.
    alive: PipeWriter,
    _volumes: MountPoint,
}

impl HostSetup {
    /// Creates the bridge, and each member's namespaces and cleanup process. Cleans up on failure.
    pub(crate) async fn open(cluster_dir: &Path, members: &mut [ChildMember], alive: &PipeWriter) -> Result<Self> {
        let alive = alive.try_clone()?;
        let path = Path::new(VOLUMES);
        let volumes = MountPoint::open(path).with_context(|| format!("failed to create {VOLUMES}"))?;
        let error = match Lan::open(cluster_dir.join("network")).await {
            Ok(lan) => match create_namespaces(&lan, members, &alive).await {
                Ok(()) => {
                    return Ok(Self {
                        lan,
                        alive,
                        _volumes: volumes,
                    });
                }
                Err(error) => lan.close().await.map_or_else(Into::into, |_| error),
            },
            Err(error) => error.into(),
        };
        for mut namespaces in members.iter_mut().filter_map(|member| member.namespaces.take()) {
            namespaces.clean().await;
        }
        drop(volumes);
        MountPoint::remove(path);
        Err(error)
    }

    /// Creates the namespaces and the cleanup process of a further member.
    pub(crate) async fn attach(&self, member: &mut ChildMember) -> Result<()> {
        create_namespaces(&self.lan, std::slice::from_mut(member), &self.alive).await
    }
}

async fn create_namespaces(lan: &Lan, members: &mut [ChildMember], alive: &PipeWriter) -> Result<()> {
    for member in members {
        let namespaces = MemberNamespaces::create(lan, member.number, &member.name, &member.dir, member.ports).await?;
        member.namespaces.insert(namespaces).guard(&member.dir, alive)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_kubelet_config_keeps_the_thresholds_that_it_does_not_set() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let own = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n";
        std::fs::write(&file, format!("{own}maxPods: 7\nimageGCHighThresholdPercent: 99\n")).unwrap();
        let merged = kubelet_config(Some(file.path())).unwrap();
        for part in [
            "maxPods: 7",
            "imageGCHighThresholdPercent: 99",
            "nodefs.available: 256Mi",
        ] {
            assert!(merged.contains(part), "{merged}");
        }
    }
}
