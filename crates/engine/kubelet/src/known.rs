//! What the agent has to remember of its pods over its own restarts and those of the machine: one file a pod.
//!
//! With it pods start again after a reboot although the API isn't there yet, and a pod that ended is not started twice.
//! Records are not forced to the disk, which would hold up the log of the cluster's state beside them: one that a power
//! cut takes away is worked out anew from what the API and the runtime know.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use engenho_podspec::IdRange;
use engenho_podspec::resize::Granted;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use crate::devices::Held;

/// Longest file that is read, bytes: the API takes no larger object, and a record holds resources besides.
const RECORD_BYTES_MAX: u64 = 8 << 20;

/// A pod as it was known last.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// As the API had it, with the last status that was worked out here.
    pub pod: Pod,
    /// What the node granted its containers.
    #[serde(default)]
    pub granted: Granted,
    /// What its containers were given.
    #[serde(default)]
    pub given: Granted,
    /// First user id and number of ids of its user namespace.
    #[serde(default)]
    pub ids: Option<(u32, u32)>,
    /// The devices that its containers have.
    #[serde(default)]
    pub devices: Held,
}

impl Record {
    /// Its user namespace.
    pub fn ids(&self) -> Option<IdRange> {
        self.ids.map(|(first, length)| IdRange { first, length })
    }
}

/// The directory of the records.
#[derive(Debug, Clone)]
pub(crate) struct Known {
    dir: PathBuf,
}

impl Known {
    /// Makes the directory if there is none. Only root can look into it: pods may hold secrets in their variables.
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        use std::os::unix::fs::DirBuilderExt;
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        Ok(Self { dir })
    }

    fn path(&self, uid: &str) -> Option<PathBuf> {
        // A uid is text from outside: it must not lead anywhere else.
        let is_plain = !uid.is_empty() && uid.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_plain.then(|| self.dir.join(format!("{uid}.json")))
    }

    /// Replaces the record of a pod, whole or not at all.
    pub fn save(&self, uid: &str, record: &Record) -> io::Result<()> {
        let Some(path) = self.path(uid) else {
            return Err(io::Error::other(format!("{uid:?} is no uid")));
        };
        let text = serde_json::to_vec(record)?;
        let new = path.with_extension("new");
        let mut options = std::fs::OpenOptions::new();
        let mut file = options.create(true).write(true).truncate(true).mode(0o600).open(&new)?;
        file.write_all(&text)?;
        std::fs::rename(&new, &path)
    }

    /// Forgets a pod.
    pub fn remove(&self, uid: &str) -> io::Result<()> {
        match self.path(uid).map(std::fs::remove_file) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// All records that can be read. The others are told in the log and left alone.
    pub fn load(&self) -> io::Result<Vec<Record>> {
        let mut records = Vec::new();
        for entry in std::fs::read_dir(&self.dir)?.flatten() {
            let path = entry.path();
            if path.extension().is_none_or(|extension| extension != "json") {
                continue;
            }
            match read(&path) {
                Ok(record) => records.push(record),
                Err(error) => tracing::warn!(path = %path.display(), %error, "a pod's record cannot be read"),
            }
        }
        Ok(records)
    }
}

fn read(path: &Path) -> io::Result<Record> {
    if std::fs::metadata(path)?.len() > RECORD_BYTES_MAX {
        return Err(io::Error::other("the file is too long"));
    }
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;

    #[test]
    fn records_come_back() {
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
