//! Where pods and all that belongs to them are kept on this machine.

use std::path::{Path, PathBuf};

use crate::failure::refused;

/// The data directory of a member that has the machine for itself.
const USUAL: &str = "/var/lib/engenho";
/// This file in a data directory records `--standard-paths`.
const STANDARD_MARK: &str = "standard-paths";

/// Directories of the node agent, its runtime and its network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Paths {
    /// Root directory of the agent. Storage drivers have the kubelet's in their manifests.
    pub kubelet: PathBuf,
    /// What is gone after a restart of the machine: sockets, namespaces, leases of addresses.
    pub run: PathBuf,
    /// Logs of pods.
    pub logs: PathBuf,
    /// Links to them, for collectors.
    pub log_links: Option<PathBuf>,
    /// Images.
    pub images: PathBuf,
    /// Where containerd looks for the mirrors of registries.
    pub registry_hosts: PathBuf,
    /// What containers write.
    pub containers: PathBuf,
    /// Which parts of others are used.
    pub used: PathBuf,
    /// Manifests of pods that run without the API.
    pub manifests: PathBuf,
    /// The control group that those of all pods are in; empty for the root.
    pub cgroup: String,
    /// The control group of the embedded runtime's own processes.
    pub runtime_cgroup: String,
}

impl Paths {
    /// Returns the paths of a member that starts, and records a wish for the standard ones.
    ///
    /// # Errors
    /// The member has run pods with other paths. Their volumes would be left behind.
    pub fn choose(data_dir: &Path, is_standard: bool) -> anyhow::Result<Self> {
        let paths = Self::new(data_dir);
        if !is_standard || paths.log_links.is_some() {
            return Ok(paths);
        }
        if paths.used.exists() {
            return Err(refused(format!(
                "--standard-paths would move the volumes of pods out of {}: run `engenho reset` first, or leave it out",
                paths.kubelet.display()
            )));
        }
        revoada_log::write_file(&revoada_log::OsDisk, &data_dir.join(STANDARD_MARK), b"")?;
        Ok(Self::new(data_dir))
    }

    /// The usual places of a kubelet if the member has the usual data directory or has chosen them; else everything is in or named after its
    /// own, so that members in network namespaces of their own can share a machine.
    pub fn new(data_dir: &Path) -> Self {
        let is_usual = data_dir == Path::new(USUAL) || data_dir.join(STANDARD_MARK).exists();
        let run = if is_usual {
            PathBuf::from("/run/engenho")
        } else {
            // Short, since sockets have short names, and the same after each start.
            let hash = blake3::hash(data_dir.as_os_str().as_encoded_bytes()).to_hex();
            PathBuf::from(format!("/run/engenho-{}", &hash[..8]))
        };
        let usual = |path: &str, own: &str| match is_usual {
            true => PathBuf::from(path),
            false => data_dir.join(own),
        };
        let own = run.to_string_lossy().replacen("/run", "", 1);
        Self {
            kubelet: usual("/var/lib/kubelet", "kubelet"),
            logs: usual("/var/log/pods", "log/pods"),
            log_links: is_usual.then(|| PathBuf::from("/var/log/containers")),
            images: data_dir.join("images"),
            registry_hosts: usual("/etc/containerd/certs.d", "certs.d"),
            containers: data_dir.join("containers"),
            used: data_dir.join("pods.json"),
            manifests: data_dir.join("manifests"),
            // The kubelet has them at the root.
            cgroup: match is_usual {
                true => String::new(),
                false => own.clone(),
            },
            runtime_cgroup: own,
            run,
        }
    }
}

impl Paths {
    /// What the name server leaves to its stand-in.
    pub fn names(&self) -> PathBuf {
        self.run.join("names")
    }

    /// What the network of pods keeps.
    pub fn network(&self) -> PathBuf {
        self.run.join("network")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_member_has_the_usual_places() {
        let usual = Paths::new(Path::new(USUAL));
        assert_eq!(usual.kubelet, Path::new("/var/lib/kubelet"));
        let (one, other) = (Paths::new(Path::new("/data/a")), Paths::new(Path::new("/data/b")));
        assert_eq!(one.kubelet, Path::new("/data/a/kubelet"));
        assert!(one.run != other.run && one.run.as_os_str().len() < 24, "{:?}", one.run);
    }

    #[test]
    fn standard_paths_are_remembered_and_refused_once_pods_have_run_elsewhere() {
        let (new, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        Paths::choose(new.path(), true).unwrap();
        assert_eq!(Paths::new(new.path()).logs, Path::new("/var/log/pods"));

        std::fs::write(Paths::new(old.path()).used, "{}").unwrap();
        assert!(
            Paths::choose(old.path(), true)
                .unwrap_err()
                .to_string()
                .contains("engenho reset")
        );
        assert_eq!(Paths::new(old.path()).kubelet, old.path().join("kubelet"));
    }
}
