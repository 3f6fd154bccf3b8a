//! Pod checkpoints: one file per pod with the state that must survive a kubelet restart or a reboot.
//!
//! Checkpoints let pods start after a reboot while the API server is still unavailable, and keep a terminal pod from
//! running twice. A power failure leaves the new version of a checkpoint or the previous one, never a torn file.

use std::io;
use std::path::{Path, PathBuf};

use engenho_podspec::IdRange;
use engenho_podspec::resize::ResourceAllocation;
use foundation::{file, input};
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::devices::PodDevices;

/// Maximum size of a checkpoint file: the API server's object size limit, plus room for the allocated resources.
const FILE_BYTES_MAX: u64 = 8 << 20;

/// The last known state of a pod. Field names are part of the file format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct PodCheckpoint {
    /// The pod from the API server, with its last generated status.
    #[serde(with = "engenho_client::typed::embedded")]
    pub pod: Pod,
    /// Allocated resources, by container.
    #[serde(default)]
    pub granted: ResourceAllocation,
    /// Actuated resources, by container.
    #[serde(default)]
    pub given: ResourceAllocation,
    /// First host ID and length of the pod's user namespace range.
    #[serde(default)]
    pub ids: Option<(u32, u32)>,
    /// Devices allocated by device plugins.
    #[serde(default)]
    pub devices: PodDevices,
}

impl PodCheckpoint {
    /// Returns the ID range of the pod's user namespace.
    pub(crate) fn ids(&self) -> Option<IdRange> {
        self.ids.map(|(first, length)| IdRange { first, length })
    }
}

/// The directory of pod checkpoints.
#[derive(Debug, Clone)]
pub(crate) struct CheckpointStore {
    dir: PathBuf,
}

impl CheckpointStore {
    /// Creates the directory if needed, and removes the files of interrupted writes. Only root can read it, because pod
    /// specs may hold secrets in environment variables.
    pub(crate) fn open(dir: PathBuf) -> io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        file::remove_leftovers(&dir)?;
        // Earlier releases named their temporary files `UID.new`.
        for path in std::fs::read_dir(&dir)?.flatten().map(|entry| entry.path()) {
            if path.extension().is_some_and(|extension| extension == "new") {
                std::fs::remove_file(path)?;
            }
        }
        Ok(Self { dir })
    }

    fn path(&self, uid: &str) -> Option<PathBuf> {
        // The UID is untrusted input and must not escape the directory.
        let is_plain = !uid.is_empty() && uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_plain.then(|| self.dir.join(format!("{uid}.json")))
    }

    /// Replaces a pod's checkpoint atomically.
    pub(crate) fn save(&self, uid: &str, checkpoint: &PodCheckpoint) -> io::Result<()> {
        let Some(path) = self.path(uid) else {
            return Err(io::Error::other(format!("invalid pod UID {uid:?}")));
        };
        file::replace(&path, serde_json::to_vec(checkpoint)?, file::PRIVATE)
    }

    /// Deletes a pod's checkpoint.
    pub(crate) fn remove(&self, uid: &str) -> io::Result<()> {
        match self.path(uid).map(std::fs::remove_file) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns all readable checkpoints. Unreadable ones are logged and left in place.
    pub(crate) fn load(&self) -> io::Result<Vec<PodCheckpoint>> {
        let mut checkpoints = Vec::new();
        for entry in std::fs::read_dir(&self.dir)?.flatten() {
            let path = entry.path();
            if path.extension().is_none_or(|extension| extension != "json") {
                continue;
            }
            match read(&path) {
                Ok(checkpoint) => checkpoints.push(checkpoint),
                Err(error) => tracing::warn!(path = %path.display(), %error, "failed to read pod checkpoint"),
            }
        }
        Ok(checkpoints)
    }
}

fn read(path: &Path) -> io::Result<PodCheckpoint> {
    if std::fs::metadata(path)?.len() > FILE_BYTES_MAX {
        return Err(io::Error::other("file is too large"));
    }
    Ok(serde_json::from_slice(&input::read(path, input::FILE_BYTES_MAX)?)?)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;

    #[test]
    fn file_of_an_interrupted_write_is_removed_at_the_next_start() {
        let dir = tempfile::tempdir().unwrap();
        let names = ["a.new", ".b.json.0.engenho-tmp", "a.json"].map(|name| dir.path().join(name));
        names.iter().for_each(|name| std::fs::write(name, "{").unwrap());
        CheckpointStore::open(dir.path().to_owned()).unwrap();
        assert_eq!(names.map(|name| name.exists()), [false, false, true]);
    }

    #[test]
    fn saved_checkpoints_load_and_corrupt_ones_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let store = CheckpointStore::open(dir.path().join("known")).unwrap();
        let checkpoint = PodCheckpoint {
            pod: Pod {
                metadata: ObjectMeta {
                    uid: Some("a-1".to_owned()),
                    ..ObjectMeta::default()
                },
                ..Pod::default()
            },
            granted: ResourceAllocation::new(),
            given: ResourceAllocation::new(),
            ids: Some((65_536, 65_536)),
            devices: PodDevices::new(),
        };
        store.save("a-1", &checkpoint).unwrap();
        std::fs::write(dir.path().join("known/torn.json"), "{").unwrap();
        assert_eq!(store.load().unwrap(), std::slice::from_ref(&checkpoint));
        assert!(store.save("../a", &checkpoint).is_err());
        store.remove("a-1").unwrap();
        store.remove("a-1").unwrap();
        assert_eq!(store.load().unwrap(), []);
    }
}
