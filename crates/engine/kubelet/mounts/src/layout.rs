//! Directory layout under the kubelet root. It matches upstream's, because CSI drivers and node tools depend on these
//! paths.

use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

pub(crate) const EMPTY_DIR: &str = "kubernetes.io~empty-dir";
pub(crate) const CONFIG_MAP: &str = "kubernetes.io~configmap";
pub(crate) const SECRET: &str = "kubernetes.io~secret";
pub(crate) const PROJECTED: &str = "kubernetes.io~projected";
pub(crate) const DOWNWARD_API: &str = "kubernetes.io~downward-api";
pub(crate) const NFS: &str = "kubernetes.io~nfs";
pub(crate) const ISCSI: &str = "kubernetes.io~iscsi";
pub(crate) const LOCAL: &str = "kubernetes.io~local-volume";
pub(crate) const CSI: &str = "kubernetes.io~csi";

/// Metadata file next to a CSI volume, which names its driver and handle.
pub(crate) const VOLUME_DATA: &str = "vol_data.json";

/// Paths under the kubelet root directory.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    root: PathBuf,
}

impl Layout {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// Returns the path that stands for a `hostPath`, which differs in the kubelet directory of another distribution.
    pub(crate) fn host_path(&self, path: &Path) -> PathBuf {
        engenho_apimachinery::distributions::with_kubelet_root(path, &self.root)
    }

    pub(crate) fn pods(&self) -> PathBuf {
        self.root.join("pods")
    }

    /// Returns the directory of plugin registration sockets.
    pub(crate) fn registry(&self) -> PathBuf {
        self.root.join("plugins_registry")
    }

    /// Returns the directory with one record per local-path volume on this node.
    pub(crate) fn local_paths(&self) -> PathBuf {
        self.root.join("plugins/engenho.io~local-path")
    }

    /// Returns the directory with the emptyDirs of pods that failover has deleted.
    pub(crate) fn kept_empty_dirs(&self) -> PathBuf {
        self.root.join("kept-empty-dirs")
    }

    /// Returns the directory with one subdirectory per attached LUN.
    pub(crate) fn iscsi(&self) -> PathBuf {
        self.root.join("plugins/kubernetes.io/iscsi")
    }

    pub(crate) fn csi(&self) -> PathBuf {
        self.root.join("plugins/kubernetes.io/csi")
    }

    pub(crate) fn pod(&self, uid: &str) -> PodLayout {
        PodLayout {
            dir: self.pods().join(uid),
        }
    }

    /// Returns the NodeStageVolume path of a filesystem volume, shared by all pods on this node.
    pub(crate) fn staging(&self, driver: &str, handle: &str) -> PathBuf {
        let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(handle));
        self.csi().join(driver).join(digest).join("globalmount")
    }

    /// Returns the NodeStageVolume path of a block volume.
    pub(crate) fn device_staging(&self, spec_name: &str) -> PathBuf {
        self.csi().join("volumeDevices/staging").join(spec_name)
    }

    /// Returns the NodePublishVolume path of a block volume for a pod.
    pub(crate) fn device_publish(&self, spec_name: &str, uid: &str) -> PathBuf {
        self.csi().join("volumeDevices/publish").join(spec_name).join(uid)
    }

    /// Returns the directory of a block volume's `vol_data.json`.
    pub(crate) fn device_data(&self, spec_name: &str) -> PathBuf {
        self.csi().join("volumeDevices").join(spec_name).join("data")
    }
}

/// Paths under a pod's directory.
#[derive(Debug, Clone)]
pub(crate) struct PodLayout {
    pub dir: PathBuf,
}

impl PodLayout {
    pub(crate) fn volumes(&self) -> PathBuf {
        self.dir.join("volumes")
    }

    pub(crate) fn volume(&self, plugin: &str, spec_name: &str) -> PathBuf {
        self.volumes().join(plugin).join(spec_name)
    }

    pub(crate) fn devices(&self) -> PathBuf {
        self.dir.join("volumeDevices")
    }

    pub(crate) fn device(&self, plugin: &str, spec_name: &str) -> PathBuf {
        self.devices().join(plugin).join(spec_name)
    }

    pub(crate) fn sub_paths(&self) -> PathBuf {
        self.dir.join("volume-subpaths")
    }

    pub(crate) fn plugins(&self) -> PathBuf {
        self.dir.join("plugins")
    }

    /// Returns the directory that marks a local-path volume as used by the pod, even while no container runs.
    pub(crate) fn local_path_mark(&self, name: &str) -> PathBuf {
        self.plugins().join("engenho.io~local-path").join(name)
    }

    /// Returns the directory with one mark per LUN that the pod uses.
    pub(crate) fn iscsi_marks(&self) -> PathBuf {
        self.plugins().join(ISCSI)
    }

    /// Returns the directory that marks a PersistentVolume as used by the pod with this `fsGroup`.
    pub(crate) fn fs_group_mark(&self, name: &str, group: u32) -> PathBuf {
        self.plugins().join(format!("engenho.io~fs-group-{group}")).join(name)
    }

    /// Returns the directory whose `ready` file marks an emptyDir as set up.
    pub(crate) fn ready_dir(&self, name: &str) -> PathBuf {
        self.plugins().join(EMPTY_DIR).join(name)
    }
}

/// Returns whether `name` is a valid single path component.
pub(crate) fn is_component(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && name.len() <= 255 && !name.contains(['/', '\0'])
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn paths_match_the_upstream_layout() {
        let layout = Layout::new("/var/lib/kubelet".into());
        // SHA-256 of "abc", from FIPS 180-2.
        let digest = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let staging = layout.staging("d.example.com", "abc");
        let expected = format!("/var/lib/kubelet/plugins/kubernetes.io/csi/d.example.com/{digest}/globalmount");
        assert_eq!(staging, Path::new(&expected));
        let volume = layout.pod("u").volume(CONFIG_MAP, "c");
        assert_eq!(
            volume,
            Path::new("/var/lib/kubelet/pods/u/volumes/kubernetes.io~configmap/c")
        );
        assert!(is_component("a~b") && !is_component("..") && !is_component("a/b"));
    }
}
