//! Pod support of a development cluster: whether it is enabled, its kubelet settings and its host network.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_engine::network::Lan;
use engenho_engine::pki::write_private;
use engenho_host::runtime::Runtime;

use super::cluster_dir::ClusterDir;
use super::mount_point::MountPoint;
use super::namespaces::{MemberNamespaces, VOLUMES};
use super::process::ChildMember;
use crate::cli::DevArgs;
use crate::output::CommandError;

/// The default thresholds are percentages of the disk. A workstation's disk is mostly filled by other files, so they
/// would block pods and remove images with many gigabytes free.
const KUBELET_CONFIG: &str = "\
# Overwritten by `engenho dev` at every start.
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi, nodefs.available: 256Mi, imagefs.available: 256Mi}
";

/// Writes a member's KubeletConfiguration into its data directory, and returns the path.
pub fn write_kubelet_config(data_dir: &Path) -> io::Result<PathBuf> {
    let path = data_dir.join("dev-kubelet.yaml");
    write_private(&path, KUBELET_CONFIG.as_bytes())?;
    Ok(path)
}

/// Returns the reason that pods are disabled, with how to enable them, or `None` if they are enabled.
pub fn disabled_reason(args: &DevArgs) -> Result<Option<&'static str>, CommandError> {
    let is_root = rustix::process::geteuid().is_root();
    match &args.runtime {
        Some(Runtime::None) => Ok(Some("remove --runtime none to enable them")),
        Some(Runtime::Embedded) if is_root => Ok(None),
        Some(Runtime::Embedded) => Err(CommandError::usage(
            "running pods requires root",
            "run the command with sudo",
        )),
        Some(_) => Err(CommandError::usage(
            "members cannot share a CRI runtime",
            "use --runtime embedded or none",
        )),
        None if args.fake.fake_nodes > 0 => Ok(Some(
            "--fake-nodes only simulates them; add --runtime embedded as root to run real ones too",
        )),
        None if is_root => Ok(None),
        None => Ok(Some("they need root, so run this command with sudo to enable them")),
    }
}

/// Returns the ranges of `--lb-pool` with `auto` resolved, and a line about them for the user.
pub fn lb_pool(given: &[String], host_setup: Option<&HostSetup>) -> (Vec<String>, String) {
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

/// The bridge and mount point that members with pods need on the host.
pub struct HostSetup {
    lan: Lan,
    volumes: MountPoint,
}

impl HostSetup {
    /// Creates the bridge and each member's namespaces. Cleans up on failure.
    pub async fn open(cluster_dir: &ClusterDir, members: &mut [ChildMember]) -> Result<Self> {
        let volumes = MountPoint::open(Path::new(VOLUMES)).with_context(|| format!("failed to create {VOLUMES}"))?;
        let host_setup = match Lan::open(cluster_dir.path().join("network")).await {
            Ok(lan) => Self { lan, volumes },
            Err(error) => {
                volumes.remove();
                return Err(error.into());
            }
        };
        let mut all_namespaces = Vec::new();
        for (number, member) in (1..).zip(members.iter()) {
            match MemberNamespaces::create(&host_setup.lan, number, &member.name, &member.dir, member.ports).await {
                Ok(namespaces) => all_namespaces.push(namespaces),
                Err(error) => return host_setup.close().await.and(Err(error)),
            }
        }
        for (member, namespaces) in members.iter_mut().zip(all_namespaces) {
            member.namespaces = Some(namespaces);
        }
        Ok(host_setup)
    }

    /// Removes the network.
    pub async fn close(self) -> Result<()> {
        let others_run = self.lan.close().await?;
        // Clusters of earlier releases hold no lock, and are known only by their bridges.
        if !others_run {
            self.volumes.remove();
        }
        Ok(())
    }
}
