//! Pod checkpoints: one file per pod with the state that must survive a kubelet restart or a reboot.
//!
//! Checkpoints let pods start after a reboot while the API server is still unavailable, and keep a terminal pod from
//! running twice. They are not fsynced, because that would delay the Raft log on the same disk. A checkpoint lost in a
//! power failure is rebuilt from the API server and the container runtime.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use engenho_podspec::IdRange;
use engenho_podspec::resize::Granted;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::devices::Held;

/// Maximum size of a checkpoint file: the API server's object size limit, plus room for the allocated resources.
const RECORD_BYTES_MAX: u64 = 8 << 20;

/// The last known state of a pod. Field names are part of the file format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The pod from the API server, with its last generated status.
    pub pod: Pod,
    /// Allocated resources, by container.
    #[serde(default)]
    pub granted: Granted,
    /// Actuated resources, by container.
    #[serde(default)]
    pub given: Granted,
    /// First host ID and length of the pod's user namespace range.
    #[serde(default)]
    pub ids: Option<(u32, u32)>,
    /// Devices allocated by device plugins.
    #[serde(default)]
    pub devices: Held,
}

impl Record {
    /// Returns the ID range of the pod's user namespace.
    pub fn ids(&self) -> Option<IdRange> {
        self.ids.map(|(first, length)| IdRange { first, length })
    }
}

/// The directory of pod checkpoints.
#[derive(Debug, Clone)]
pub(crate) struct Known {
    dir: PathBuf,
}

impl Known {
    /// Creates the directory if needed. Only root can read it, because pod specs may hold secrets in environment
    /// variables.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        Ok(Self { dir })
    }

    fn path(&self, uid: &str) -> Option<PathBuf> {
        // The UID is untrusted input and must not escape the directory.
        let is_plain = !uid.is_empty() && uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_plain.then(|| self.dir.join(format!("{uid}.json")))
    }

    /// Replaces a pod's checkpoint atomically.
    pub fn save(&self, uid: &str, record: &Record) -> io::Result<()> {
        let Some(path) = self.path(uid) else {
            return Err(io::Error::other(format!("invalid pod UID {uid:?}")));
        };
        let text = serde_json::to_vec(record)?;
        let new = path.with_extension("new");
        let mut options = std::fs::OpenOptions::new();
        let mut file = options.create(true).write(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all(&text)?;
        std::fs::rename(&new, &path)
    }

    /// Deletes a pod's checkpoint.
    pub fn remove(&self, uid: &str) -> io::Result<()> {
        match self.path(uid).map(std::fs::remove_file) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns all readable checkpoints. Unreadable ones are logged and left in place.
    pub fn load(&self) -> io::Result<Vec<Record>> {
        let mut records = Vec::new();
        for entry in std::fs::read_dir(&self.dir)?.flatten() {
            let path = entry.path();
            if path.extension().is_none_or(|extension| extension != "json") {
                continue;
            }
            match read(&path) {
                Ok(record) => records.push(record),
                Err(error) => tracing::warn!(path = %path.display(), %error, "failed to read pod checkpoint"),
            }
        }
        Ok(records)
    }
}

fn read(path: &Path) -> io::Result<Record> {
    if std::fs::metadata(path)?.len() > RECORD_BYTES_MAX {
        return Err(io::Error::other("file is too large"));
    }
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;

    #[test]
    fn saved_checkpoints_load_and_corrupt_ones_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let known = Known::open(dir.path().join("known")).unwrap();
        let record = Record {
            pod: Pod {
                metadata: ObjectMeta {
                    uid: Some("a-1".to_owned()),
                    ..ObjectMeta::default()
                },
                ..Pod::default()
            },
            granted: Granted::new(),
            given: Granted::new(),
            ids: Some((65_536, 65_536)),
            devices: Held::new(),
        };
        known.save("a-1", &record).unwrap();
        std::fs::write(dir.path().join("known/torn.json"), "{").unwrap();
        assert_eq!(known.load().unwrap(), std::slice::from_ref(&record));
        assert!(known.save("../a", &record).is_err());
        known.remove("a-1").unwrap();
        known.remove("a-1").unwrap();
        assert_eq!(known.load().unwrap(), []);
    }
}
