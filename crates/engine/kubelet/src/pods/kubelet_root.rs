//! Mounts of containers that expect the kubelet root directory of another distribution, such as k0s's.
//!
//! Their hostPath volumes lead into this kubelet's directory. A CSI driver must also find the paths that the kubelet
//! sends it, so it gets each such mount a second time, at this kubelet's path.

use std::path::Path;

use engenho_apimachinery::distributions::with_kubelet_root;
use engenho_cri::v1::Mount;

/// Repeats each mount that had the same path on the host and in the container, at its new path on the host.
pub(super) fn mirror(mounts: &mut Vec<Mount>, root: &Path) {
    for index in 0..mounts.len() {
        let mount = &mounts[index];
        let host_path = Path::new(&mount.host_path);
        let is_moved = with_kubelet_root(Path::new(&mount.container_path), root) == host_path;
        if is_moved && mounts.iter().all(|other| Path::new(&other.container_path) != host_path) {
            mounts.push(Mount {
                container_path: mount.host_path.clone(),
                ..mount.clone()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_cri::v1::MountPropagation;

    use super::*;

    #[test]
    fn driver_finds_the_pods_at_both_paths() {
        let mount = |host_path: &str, container_path: &str| Mount {
            host_path: host_path.to_owned(),
            container_path: container_path.to_owned(),
            propagation: MountPropagation::PropagationBidirectional as i32,
            ..Mount::default()
        };
        let own = [
            mount("/var/lib/kubelet/pods", "/var/lib/k0s/kubelet/pods/"),
            mount("/var/lib/kubelet/plugins_registry", "/registration"),
            mount("/var/lib/kubelet/plugins", "/var/lib/k0s/kubelet/plugins"),
            mount("/var/lib/kubelet/plugins", "/var/lib/kubelet/plugins"),
            mount("/srv/data", "/var/lib/k0s/kubelet/data"),
            mount("/dev", "/dev"),
        ];
        let mut mounts = own.to_vec();
        mirror(&mut mounts, Path::new("/var/lib/kubelet"));
        assert_eq!(mounts[..own.len()], own);
        assert_eq!(
            mounts[own.len()..],
            [mount("/var/lib/kubelet/pods", "/var/lib/kubelet/pods")]
        );
    }
}
