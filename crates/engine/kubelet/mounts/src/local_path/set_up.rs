//! Setup of a local-path volume for a pod. The directory is created once, for the volume's first pod. If it is missing
//! later, the pod waits.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use foundation::finding::Finding;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};

use super::lock::{NEW_CLAIM, require_no_restore};
use super::records::{Record, Records, is_absent};
use super::space::request_of;
use super::{claim_of, has_delete_policy, moved_to};
use crate::VolumeError;
use crate::layout::{LOCAL, PodLayout};
use crate::mountinfo::{self, Mount};
use crate::mounting::{GROUP_MAY_ENTER, OPEN_TO_ALL, bind, detach, make_dir};

/// PV annotation that the provisioner sets to [`PENDING`], and changes once a pod has started with the volume.
pub(super) const DIRECTORY: &str = "engenho.io/local-path-directory";
pub(super) const PENDING: &str = "pending";
pub(super) const CREATED: &str = "created";
/// PV annotation of a volume that an import has brought from another cluster.
const IMPORTED: &str = "engenho.io/import-volume";

/// A local-path volume of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalPath {
    pub path: PathBuf,
    /// True if the reclaim policy is `Delete`.
    pub is_deleted: bool,
    /// The claim, as `NAMESPACE/NAME`.
    pub claim: Option<String>,
    /// True if the API objects show that no pod has used the volume yet.
    pub is_new: bool,
    /// True if the PV has the type `local`, and false for `hostPath`.
    pub is_local: bool,
    /// False for an imported `hostPath` volume. Upstream applies `fsGroup` to none, so its files rely on their modes.
    pub takes_fs_group: bool,
    /// The host that a restore moved the PV to.
    pub moved_to: Option<String>,
    /// The space that is promised to the claim.
    pub request_bytes: Option<u64>,
}

impl LocalPath {
    pub(crate) fn new(path: PathBuf, volume: &PersistentVolume, pod: &Pod) -> Self {
        let is_local = volume.spec.as_ref().is_some_and(|spec| spec.local.is_some());
        let annotations = volume.metadata.annotations.as_ref();
        Self {
            path,
            is_deleted: has_delete_policy(volume),
            claim: claim_of(volume),
            moved_to: moved_to(volume).cloned(),
            request_bytes: request_of(volume),
            is_new: is_new(volume, pod),
            is_local,
            takes_fs_group: is_local || !annotations.is_some_and(|all| all.contains_key(IMPORTED)),
        }
    }

    /// Sets the volume up and marks it as used by a pod, unless it is being restored.
    pub(crate) fn acquire(&self, name: &str, records: &Records, pod: &PodLayout) -> Result<(), VolumeError> {
        require_no_restore(records, name)?;
        self.set_up(name, records)?;
        // A full disk must not keep a pod from its data. A restore still finds the containers' mounts.
        if let Err(error) = make_dir(&pod.local_path_mark(name), GROUP_MAY_ENTER) {
            tracing::warn!(volume = name, %error, "failed to mark local-path volume as used");
        }
        require_no_restore(records, name)
    }

    /// Checks that the directory exists, or creates that of a new volume, and records it.
    pub(crate) fn set_up(&self, name: &str, records: &Records) -> Result<(), VolumeError> {
        let mounts = mountinfo::read()?;
        if is_absent(&self.path) {
            require_no_restore(records, NEW_CLAIM)
                .map_err(|_| VolumeError::Invalid(format!("volume {name} waits for a restore to begin")))?;
            if records.file(name).exists() || records.hold_file(name).exists() {
                return Err(self.lost(name));
            }
            if !self.is_new {
                // A machine that replaces a lost one has no record, and only recorded volumes get a finding.
                records.save(name, &self.record(None))?;
                return Err(self.lost(name));
            }
            require_mounted(&self.path, records, &mounts)?;
            make_dir(&self.path, OPEN_TO_ALL)?;
            // After a power cut, the directory must not be missing while its record exists.
            let parent = self.path.parent().unwrap_or(&self.path);
            let synced = File::open(parent).and_then(|parent| parent.sync_all());
            synced.map_err(VolumeError::io("sync", parent))?;
        }
        let resolved = self.path.canonicalize();
        let resolved = resolved.map_err(VolumeError::io("access", &self.path))?;
        if !resolved.is_dir() {
            return Err(self.lost(name));
        }
        let points = mounts.into_iter().map(|mount| mount.point);
        let record = self.record(points.filter(|point| resolved.starts_with(point)).max());
        if records.get(name).as_ref() == Some(&record) {
            return Ok(());
        }
        match records.save(name, &record) {
            // A full disk must not keep a pod from its existing data.
            Err(error) if records.file(name).exists() => {
                tracing::warn!(volume = name, %error, "failed to update local-path volume record");
                Ok(())
            }
            saved => saved,
        }
    }

    fn record(&self, mount: Option<PathBuf>) -> Record {
        Record {
            path: self.path.clone(),
            is_deleted: self.is_deleted,
            missed_unix_s: None,
            claim: self.claim.clone(),
            moved_to: self.moved_to.clone(),
            request_bytes: self.request_bytes,
            mount,
        }
    }

    /// Mounts a `local` volume in the pod's directory, where tools such as Velero read it. A mount of a directory that
    /// has since been replaced is renewed.
    ///
    /// Containers mount the volume's own path, so that they can never get an empty mount point or a replaced directory.
    pub(crate) fn publish(&self, name: &str, pod: &PodLayout) -> Result<(), VolumeError> {
        let target = pod.volume(LOCAL, name);
        let inode = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
        if !self.is_local || inode(&target) == inode(&self.path) {
            return Ok(());
        }
        detach(&target)?;
        make_dir(&target, GROUP_MAY_ENTER)?;
        bind(&self.path, &target, false)
    }

    /// Checks that the directory still exists.
    pub(crate) fn check(&self, name: &str) -> Result<(), VolumeError> {
        if is_absent(&self.path) {
            return Err(self.lost(name));
        }
        Ok(())
    }

    fn lost(&self, name: &str) -> VolumeError {
        VolumeError::Invalid(missing_data(name, &self.path).to_string())
    }
}

/// Refuses to create the directory while the disk of its neighbours is unmounted, because mounting the disk would
/// hide the new data.
pub(super) fn require_mounted(path: &Path, records: &Records, mounts: &[Mount]) -> Result<(), VolumeError> {
    let all = records.all();
    let mut missing = all
        .values()
        .filter(|other| other.path.parent() == path.parent() && is_absent(&other.path));
    match missing.find_map(|other| other.unmounted(mounts)) {
        None => Ok(()),
        Some(point) => Err(VolumeError::Invalid(format!(
            "refusing to create {path}: the other volumes there are on {}, which is not mounted; mount it, or run \
             `mkdir -p -m 777 {path}` on the node to use the file system below it",
            point.display(),
            path = path.display(),
        ))),
    }
}

/// Returns the message for a volume whose directory is missing.
pub(crate) fn missing_data(name: &str, path: &Path) -> Finding {
    let path = path.display();
    let message = format!("the data of local-path volume {name} is missing: the directory {path} does not exist");
    let remedy = format!(
        "mount its disk or move the directory back, or restore its backup with `engenho volume restore --all` on the \
         node; if no pod ever mounted the volume, or to start with an empty one, run `mkdir -p -m 777 {path}` on the node"
    );
    Finding::warning("VolumeDataMissing", message, remedy)
}

fn is_new(volume: &PersistentVolume, pod: &Pod) -> bool {
    let annotations = volume.metadata.annotations.as_ref();
    let is_unused = match annotations.and_then(|annotations| annotations.get(DIRECTORY)) {
        Some(state) => state == PENDING,
        // An older provisioner sets no annotation. It provisions a volume for a pod that already exists.
        None => match (&pod.metadata.creation_timestamp, &volume.metadata.creation_timestamp) {
            (Some(pod), Some(volume)) => pod.0 <= volume.0,
            _ => false,
        },
    };
    is_unused && !has_started(pod)
}

/// Returns whether any container of a pod has been created, which happens only after its volumes are set up.
pub(crate) fn has_started(pod: &Pod) -> bool {
    let lists = pod.status.iter();
    let lists = lists.flat_map(|status| [&status.init_container_statuses, &status.container_statuses]);
    let mut containers = lists.flatten().flatten();
    containers.any(|container| {
        container.restart_count > 0 || container.container_id.as_ref().is_some_and(|id| !id.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fs_group_spares_only_an_imported_host_path() {
        for (source, annotation, expected) in [
            ("hostPath", IMPORTED, false),
            ("hostPath", DIRECTORY, true),
            ("local", IMPORTED, true),
        ] {
            let volume = json!({"metadata": {"annotations": {annotation: ""}}, "spec": {source: {"path": "/a"}}});
            let volume = LocalPath::new("/a".into(), &serde_json::from_value(volume).unwrap(), &Pod::default());
            assert_eq!(volume.takes_fs_group, expected, "{source} {annotation}");
        }
    }

    #[test]
    fn volume_is_new_only_for_its_first_pod() {
        let (early, late) = ("2025-01-01T00:00:00Z", "2025-01-01T00:00:01Z");
        let cases = [
            (Some("pending"), late, "", true),
            (Some("pending"), early, "engenho://1", false),
            (Some("created"), early, "", false),
            (None, early, "", true),
            (None, early, "engenho://1", false),
            (None, late, "", false),
        ];
        for (state, pod_created, container_id, expected) in cases {
            let annotations = state.map(|state| json!({DIRECTORY: state}));
            let volume = json!({"metadata": {"creationTimestamp": early, "annotations": annotations}});
            let container = json!({"name": "c", "containerID": container_id});
            let pod =
                json!({"metadata": {"creationTimestamp": pod_created}, "status": {"containerStatuses": [container]}});
            let found = is_new(
                &serde_json::from_value(volume).unwrap(),
                &serde_json::from_value(pod).unwrap(),
            );
            assert_eq!(found, expected, "{state:?} {pod_created} {container_id:?}");
        }
    }
}
