//! What manifests that were written for another distribution assume of its machines. An import reports these
//! assumptions, and the kubelet and the API server meet them, also for objects that are applied later.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::json::{items, text};

/// The kubelet root directories of k0s, MicroK8s, early k3s and RKE2, and RKE. The others use `/var/lib/kubelet`.
const KUBELET_ROOTS: [&str; 5] = [
    "/var/lib/k0s/kubelet",
    "/var/snap/microk8s/common/var/lib/kubelet",
    "/var/lib/rancher/k3s/agent/kubelet",
    "/var/lib/rancher/rke2/agent/kubelet",
    "/opt/rke/var/lib/kubelet",
];
/// The ends of the image repositories with which system-upgrade-controller upgrades a distribution.
const UPGRADERS: [&str; 6] = [
    "k3s-upgrade",
    "rke2-upgrade",
    "/talosctl",
    "/tnu",
    "/talos-node-updater",
    "siderolabs/installer",
];

/// Returns the rest of a path in the kubelet root directory of another distribution.
pub fn in_kubelet_root(path: &Path) -> Option<&Path> {
    KUBELET_ROOTS.iter().find_map(|root| path.strip_prefix(root).ok())
}

/// Moves a path from the kubelet root directory of another distribution into `root`. Any other path stays.
pub fn with_kubelet_root(path: &Path, root: &Path) -> PathBuf {
    in_kubelet_root(path).map_or_else(|| path.to_owned(), |rest| root.iter().chain(rest).collect())
}

/// Returns an image's name without its tag and digest.
pub fn repository(image: &str) -> &str {
    let image = image.split('@').next().unwrap_or_default();
    let tagged = image.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    tagged.map_or(image, |(repository, _)| repository)
}

fn is_upgrader(container: &Value) -> bool {
    let repository = repository(text(&container["image"]));
    UPGRADERS.iter().any(|end| repository.ends_with(end))
}

/// Returns whether a version is one of k3s or RKE2. Labels and tags have a hyphen in place of the plus sign.
fn is_release(version: &Value) -> bool {
    let mut suffixes = text(version).split(['+', '-']).skip(1);
    suffixes.any(|suffix| suffix.starts_with("k3s") || suffix.starts_with("rke2r"))
}

/// Returns whether a Plan of system-upgrade-controller upgrades a distribution. Other Plans maintain the hosts.
pub fn is_upgrade_plan(plan: &Value) -> bool {
    let spec = &plan["spec"];
    let channel = text(&spec["channel"]);
    is_upgrader(&spec["upgrade"])
        || is_upgrader(&spec["prepare"])
        || is_release(&spec["version"])
        || [
            "//update.k3s.io/",
            "//update.rke2.io/",
            "/k3s-io/k3s/",
            "/rancher/rke2/",
        ]
        .iter()
        .any(|part| channel.contains(part))
}

/// Returns whether a Job carries out such a Plan.
pub fn is_upgrade_job(job: &Value) -> bool {
    let labels = &job["metadata"]["labels"];
    let spec = &job["spec"]["template"]["spec"];
    let mut containers = items(&spec["containers"]).iter().chain(items(&spec["initContainers"]));
    labels["upgrade.cattle.io/plan"].is_string()
        && (is_release(&labels["upgrade.cattle.io/version"]) || containers.any(is_upgrader))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_paths_in_a_known_root_move() {
        for (path, expected) in [
            ("/var/lib/k0s/kubelet/", "/root"),
            ("/var/lib/k0s//kubelet/plugins/a/csi.sock", "/root/plugins/a/csi.sock"),
            ("/var/snap/microk8s/common/var/lib/kubelet/pods", "/root/pods"),
            ("/var/lib/k0s/kubelet-data", "/var/lib/k0s/kubelet-data"),
            ("/var/lib/k0s", "/var/lib/k0s"),
            ("/var/lib/kubelet/pods", "/var/lib/kubelet/pods"),
        ] {
            let moved = with_kubelet_root(Path::new(path), Path::new("/root"));
            assert_eq!(moved.to_str(), Some(expected));
        }
    }

    #[test]
    fn upgrade_plan_is_recognised_by_its_image_version_or_channel() {
        for (spec, expected) in [
            (
                json!({"upgrade": {"image": "mirror.test:5000/rancher/k3s-upgrade:v1@sha256:0"}}),
                true,
            ),
            (
                json!({"prepare": {"image": "rancher/rke2-upgrade"}, "upgrade": {"image": "own"}}),
                true,
            ),
            (json!({"version": "v1.34.1+k3s1", "upgrade": {"image": "own"}}), true),
            (
                json!({"channel": "https://update.k3s.io/v1-release/channels/stable"}),
                true,
            ),
            (json!({"version": "k3s-hosts-1", "upgrade": {"image": "ubuntu"}}), false),
            (json!(7), false),
        ] {
            assert_eq!(is_upgrade_plan(&json!({"spec": spec})), expected, "{spec}");
        }
    }
}
