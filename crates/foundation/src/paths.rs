//! Host paths and cgroups of the kubelet, the container runtime, the pod network and the add-ons.

use std::path::{Path, PathBuf};

use crate::failure::refused;
use crate::{file, input};

/// The default data directory, used by a member that has the host to itself.
const DEFAULT_DATA_DIR: &str = "/var/lib/engenho";
/// Marker file in the data directory that records `--standard-paths`.
const STANDARD_MARK: &str = "standard-paths";

/// Optional file in the data directory whose content is part of the name of the run directory and the cgroups. Members
/// in different containers can have equal paths and yet share the cgroup tree. Write it before the first start.
pub const INSTANCE_FILE: &str = "instance";

/// The add-ons directory, within the data directory.
pub const ADDONS_DIR: &str = "addons";
/// File with the hash of each add-on file at its last synchronisation. It is inside [`ADDONS_DIR`], so that a lost
/// directory is downloaded again and does not count as the removal of every file.
pub const ADDON_HASHES_FILE: &str = ".synced.json";
/// File in [`ADDONS_DIR`] with the epoch that [`ADDON_HASHES_FILE`] refers to.
pub const ADDON_EPOCH_FILE: &str = ".synced-with";

/// Directories and cgroups of the kubelet, the container runtime and the pod network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Paths {
    /// Root directory of the kubelet. The manifests of CSI drivers assume `/var/lib/kubelet`.
    pub kubelet: PathBuf,
    /// Runtime state that a reboot clears: sockets, namespaces and IP address leases.
    pub run: PathBuf,
    /// Pod logs.
    pub logs: PathBuf,
    /// Symlinks to container logs, for log collectors.
    pub log_links: Option<PathBuf>,
    /// The image store.
    pub images: PathBuf,
    /// containerd's registry configuration (`hosts.toml` files).
    pub registry_hosts: PathBuf,
    /// Writable layers of containers.
    pub containers: PathBuf,
    /// File that records the external container runtime and CNI plugins in use.
    pub external_components: PathBuf,
    /// Static pod manifests.
    pub manifests: PathBuf,
    /// Parent cgroup of all pod cgroups; empty for the root.
    pub cgroup: String,
    /// Cgroup of the embedded runtime's own processes.
    pub runtime_cgroup: String,
}

impl Paths {
    /// Returns the paths of a starting member, and records `--standard-paths` if `is_standard` is set.
    ///
    /// # Errors
    /// Fails if the member has already run pods with other paths, because their volumes would be left behind.
    pub fn choose(data_dir: &Path, is_standard: bool) -> anyhow::Result<Self> {
        let paths = Self::new(data_dir);
        if !is_standard || paths.log_links.is_some() {
            return Ok(paths);
        }
        if paths.external_components.exists() {
            return Err(refused(format!(
                "--standard-paths would move pod volumes out of {}: run `engenho reset` first, or omit the flag",
                paths.kubelet.display()
            )));
        }
        std::fs::create_dir_all(data_dir)?;
        file::replace(&data_dir.join(STANDARD_MARK), b"", file::PRIVATE)?;
        Ok(Self::new(data_dir))
    }

    /// Returns the kubelet's standard paths if the member uses the default data directory or `--standard-paths`.
    /// Otherwise all paths are in or named after the data directory, so that members in separate network namespaces can
    /// share a host.
    pub fn new(data_dir: &Path) -> Self {
        let uses_standard_paths = data_dir == Path::new(DEFAULT_DATA_DIR) || data_dir.join(STANDARD_MARK).exists();
        let run = if uses_standard_paths {
            PathBuf::from("/run/engenho")
        } else {
            // A short, stable name, because Unix socket paths are limited in length.
            let instance = input::read(data_dir.join(INSTANCE_FILE), input::KIB).unwrap_or_default();
            let hash = blake3::hash(&[data_dir.as_os_str().as_encoded_bytes(), &instance].concat()).to_hex();
            PathBuf::from(format!("/run/engenho-{}", &hash[..8]))
        };
        let usual = |path: &str, own: &str| match uses_standard_paths {
            true => PathBuf::from(path),
            false => data_dir.join(own),
        };
        let own = run.to_string_lossy().replacen("/run", "", 1);
        Self {
            kubelet: usual("/var/lib/kubelet", "kubelet"),
            logs: usual("/var/log/pods", "log/pods"),
            log_links: uses_standard_paths.then(|| PathBuf::from("/var/log/containers")),
            images: data_dir.join("images"),
            registry_hosts: usual("/etc/containerd/certs.d", "certs.d"),
            containers: data_dir.join("containers"),
            external_components: data_dir.join("pods.json"),
            manifests: data_dir.join("manifests"),
            // Like the upstream kubelet, put pod cgroups at the root.
            cgroup: match uses_standard_paths {
                true => String::new(),
                false => own.clone(),
            },
            runtime_cgroup: own,
            run,
        }
    }
}

impl Paths {
    /// Returns the directory in which the DNS server saves state for its stand-in process.
    pub fn dns(&self) -> PathBuf {
        self.run.join("names")
    }

    /// Returns the directory that keeps the kubelet's records of local-path volumes across a reset.
    pub fn saved_volume_records(&self) -> PathBuf {
        self.images.with_file_name("local-volumes")
    }

    /// Returns the state directory of the pod network.
    pub fn network(&self) -> PathBuf {
        self.run.join("network")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_data_dir_uses_standard_paths() {
        let usual = Paths::new(Path::new(DEFAULT_DATA_DIR));
        assert_eq!(usual.kubelet, Path::new("/var/lib/kubelet"));
        let (one, other) = (Paths::new(Path::new("/data/a")), Paths::new(Path::new("/data/b")));
        assert_eq!(one.kubelet, Path::new("/data/a/kubelet"));
        assert!(one.run != other.run && one.run.as_os_str().len() < 24, "{:?}", one.run);
    }

    #[test]
    fn instance_file_gives_the_same_path_other_cgroups() {
        let dir = tempfile::tempdir().unwrap();
        let plain = Paths::new(dir.path());
        std::fs::write(dir.path().join(INSTANCE_FILE), "a").unwrap();
        assert_ne!(Paths::new(dir.path()).cgroup, plain.cgroup);
    }

    #[test]
    fn standard_paths_are_remembered_and_refused_once_pods_have_run_elsewhere() {
        let (new, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        Paths::choose(new.path(), true).unwrap();
        assert_eq!(Paths::new(new.path()).logs, Path::new("/var/log/pods"));

        std::fs::write(Paths::new(old.path()).external_components, "{}").unwrap();
        assert!(
            Paths::choose(old.path(), true)
                .unwrap_err()
                .to_string()
                .contains("engenho reset")
        );
        assert_eq!(Paths::new(old.path()).kubelet, old.path().join("kubelet"));
    }
}
