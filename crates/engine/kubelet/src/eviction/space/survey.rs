//! The writers of the node's disks: local-path claims, pods and volume images.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use engenho_mounts::KeptEmptyDirs;
use engenho_mounts::local_path::ClaimDirectory;
use engenho_podspec::requests;
use k8s_openapi::api::core::v1::{Pod, VolumeMount};

use super::processes::Processes;
use crate::disk;
use crate::pod_view::PodView;

/// A pod with the places that it can write to.
pub(super) struct PodWriter {
    pub view: Arc<PodView>,
    pub processes: Processes,
    /// The directories of its emptyDirs, termination messages and container layers.
    pub directories: BTreeSet<PathBuf>,
    /// The claims that it mounts for writing, each with a path in one of its containers.
    pub claims: Vec<(String, PathBuf)>,
}

impl PodWriter {
    pub(crate) fn namespace(&self) -> &str {
        self.view.pod.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub(crate) fn request_bytes(&self) -> u64 {
        let request = requests(&self.view.allocated).get("ephemeral-storage").copied();
        request.map_or(0, |amount| u64::try_from(amount.value()).unwrap_or(0))
    }

    /// Returns the paths at which the pod can write to a claim.
    pub(crate) fn mounts_of<'a>(&'a self, directory: &'a ClaimDirectory) -> impl Iterator<Item = &'a Path> {
        let is_visible = self.namespace() == directory.namespace;
        let own = self.claims.iter();
        let own = own.filter(move |(claim, _)| is_visible && *claim == directory.claim);
        own.map(|(_, path)| path.as_path())
    }

    pub(crate) fn writes_to(&self, directory: &ClaimDirectory) -> bool {
        self.mounts_of(directory).next().is_some()
    }
}

/// Returns the claims that a pod mounts for writing, each with the path of the mount.
pub(super) fn writable_claims(pod: &Pod) -> Vec<(String, PathBuf)> {
    let Some(spec) = &pod.spec else { return Vec::new() };
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let ephemeral = spec.ephemeral_containers.iter().flatten();
    let lists = containers.map(|container| &container.volume_mounts);
    let lists = lists.chain(ephemeral.map(|container| &container.volume_mounts));
    let claim_of = |mount: &VolumeMount| {
        let volume = spec.volumes.iter().flatten().find(|volume| volume.name == mount.name)?;
        let claim = match (&volume.persistent_volume_claim, &volume.ephemeral) {
            (Some(source), _) if source.read_only != Some(true) => source.claim_name.clone(),
            (None, Some(_)) => format!("{}-{}", pod.metadata.name.as_ref()?, volume.name),
            _ => return None,
        };
        (mount.read_only != Some(true)).then(|| (claim, PathBuf::from(&mount.mount_path)))
    };
    Vec::from_iter(lists.flatten().flatten().filter_map(claim_of))
}

/// Everything that takes space on the node's disks, but for volume images.
#[derive(Default)]
pub(super) struct Survey {
    pub claims: Vec<ClaimDirectory>,
    pub pods: Vec<PodWriter>,
    pub kept_empty_dirs: Vec<KeptEmptyDirs>,
}

/// Returns a directory on the disk of a claim that outlives the claim, unless the claim is a disk of its own.
pub(super) fn lasting_directory(claim: &ClaimDirectory) -> Option<PathBuf> {
    let parent = claim.path.parent()?;
    disk::is_shared(parent, &claim.path).then(|| parent.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_only_mounts_are_no_writers() {
        let mount = |name: &str, is_read_only: bool| serde_json::json!({"name": name, "mountPath": format!("/{name}"), "readOnly": is_read_only});
        let pod = serde_json::json!({"metadata": {"name": "p"}, "spec": {
            "containers": [{"name": "c", "volumeMounts": [mount("a", false), mount("b", true), mount("c", false)]}],
            "initContainers": [{"name": "i", "volumeMounts": [mount("d", false), mount("e", false)]}],
            "volumes": [
                {"name": "a", "persistentVolumeClaim": {"claimName": "one"}},
                {"name": "b", "persistentVolumeClaim": {"claimName": "two"}},
                {"name": "c", "persistentVolumeClaim": {"claimName": "three", "readOnly": true}},
                {"name": "d", "ephemeral": {}},
                {"name": "e", "emptyDir": {}},
            ],
        }});
        let expected = [("one", "/a"), ("p-d", "/d")].map(|(claim, path)| (claim.to_owned(), PathBuf::from(path)));
        assert_eq!(writable_claims(&serde_json::from_value(pod).unwrap()), expected);
    }
}
