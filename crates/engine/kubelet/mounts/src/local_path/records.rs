//! The node's records of local-path volumes: one JSON file per volume whose directory has existed here.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use foundation::input;
use serde::{Deserialize, Serialize};

use crate::VolumeError;
use crate::layout::{Layout, is_component};
use crate::mountinfo::{self, Mount};
use crate::mounting::{GROUP_MAY_ENTER, make_dir};

const EXTENSION: &str = "json";
const KEPT_SUFFIX: &str = ".kept";

/// Serialises the writes of volume setup and of the reclaim loop, so that [`Records::replace`] loses no update.
static WRITING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());

/// On-disk record of a local-path volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub path: PathBuf,
    /// True if the PV exists and has the reclaim policy `Delete`. Only older builds read it: they remove the data a day
    /// after such a PV has vanished.
    pub is_deleted: bool,
    /// Time at which the PV was first found missing, in seconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed_unix_s: Option<i64>,
    /// The last claim, as `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
    /// Mount point of the file system that held the directory when a pod last used it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mount: Option<PathBuf>,
    /// The host that the PV had been moved to when this node last used or restored the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_to: Option<String>,
    /// The space that is promised to the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_bytes: Option<u64>,
}

impl Record {
    /// Returns the volume's mount point if nothing is mounted there now.
    pub(crate) fn unmounted(&self, mounts: &[Mount]) -> Option<&Path> {
        let mount = self.mount.as_deref();
        mount.filter(|point| mountinfo::at(mounts, point).is_none())
    }
}

/// A directory of record files.
#[derive(Debug, Clone)]
pub(crate) struct Records {
    pub dir: PathBuf,
}

impl Records {
    pub(crate) fn new(layout: &Layout) -> Self {
        Self {
            dir: layout.local_paths(),
        }
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.{EXTENSION}"))
    }

    pub(crate) fn lock_file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.lock"))
    }

    /// Returns the file that holds a PV while it is moved to this node.
    pub(crate) fn journal_file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.moving"))
    }

    /// Returns the file of [`crate::bindings`].
    pub(crate) fn history_file(&self) -> PathBuf {
        self.dir.join("bindings.history")
    }

    pub(crate) fn hold_file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.hold"))
    }

    /// Returns the file that exists while a volume's pods may not write.
    pub(crate) fn full_file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.full"))
    }

    /// Returns the file that exists while the cluster keeps a volume for a deleted claim.
    pub(crate) fn kept_file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}{KEPT_SUFFIX}"))
    }

    /// Makes exactly these volumes have their [`Self::kept_file`].
    pub(crate) fn set_kept(&self, names: &BTreeSet<&str>) -> Result<(), VolumeError> {
        let mut missing = names.clone();
        for file in names_in(&self.dir) {
            if let Some(name) = file.strip_suffix(KEPT_SUFFIX).filter(|name| !missing.remove(*name)) {
                let file = self.kept_file(name);
                fs::remove_file(&file).map_err(VolumeError::io("remove", &file))?;
            }
        }
        for file in missing
            .into_iter()
            .filter(|name| is_component(name))
            .map(|name| self.kept_file(name))
        {
            fs::write(&file, "").map_err(VolumeError::io("write", &file))?;
        }
        Ok(())
    }

    /// Keeps the kubelet from creating an empty directory for a new volume, even after its restore has crashed.
    pub(crate) fn hold(&self, name: &str) -> Result<(), VolumeError> {
        let file = self.hold_file(name);
        foundation::file::replace(&file, "", foundation::file::PUBLIC).map_err(VolumeError::io("write", &file))
    }

    /// Removes the hold and the journal, if they exist.
    pub(crate) fn end_restore(&self, name: &str) {
        let _ = fs::remove_file(self.hold_file(name));
        let _ = fs::remove_file(self.journal_file(name));
    }

    /// Removes all files of a volume whose data was deleted.
    pub(crate) fn purge(&self, name: &str) -> Result<(), VolumeError> {
        self.end_restore(name);
        let _ = fs::remove_file(self.lock_file(name));
        let _ = fs::remove_file(self.full_file(name));
        self.remove(name)
    }

    /// Returns a volume's record, or `None` if it is missing or damaged.
    pub(crate) fn get(&self, name: &str) -> Option<Record> {
        let file = self.file(name);
        let record = serde_json::from_slice(&input::read(&file, input::FILE_BYTES_MAX).ok()?).inspect_err(
            |error| tracing::warn!(path = %file.display(), %error, "failed to parse local-path volume record"),
        );
        record.ok()
    }

    pub(crate) fn all(&self) -> BTreeMap<String, Record> {
        let read = names_in(&self.dir).filter_map(|file| {
            let name = file.strip_suffix(EXTENSION)?.strip_suffix('.')?;
            Some((name.to_owned(), self.get(name)?))
        });
        read.collect()
    }

    pub(crate) fn save(&self, name: &str, record: &Record) -> Result<(), VolumeError> {
        let _writing = WRITING.lock();
        self.write(name, record)
    }

    /// Saves a record that was derived from `read`, unless a pod's volume setup has saved another since.
    pub(crate) fn replace(&self, name: &str, read: Option<&Record>, record: &Record) -> Result<(), VolumeError> {
        let _writing = WRITING.lock();
        match self.get(name).as_ref() == read {
            true => self.write(name, record),
            false => Ok(()),
        }
    }

    fn write(&self, name: &str, record: &Record) -> Result<(), VolumeError> {
        let file = self.file(name);
        make_dir(&self.dir, GROUP_MAY_ENTER)?;
        let write = || foundation::file::replace(&file, serde_json::to_vec(record)?, foundation::file::PUBLIC);
        write().map_err(VolumeError::io("write", &file))
    }

    pub(crate) fn remove(&self, name: &str) -> Result<(), VolumeError> {
        // No later write of this record removes what an interrupted one left.
        foundation::file::remove_leftovers(&self.dir).map_err(VolumeError::io("read", &self.dir))?;
        let file = self.file(name);
        match fs::remove_file(&file) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(VolumeError::io("remove", &file)(error)),
            _ => Ok(()),
        }
    }
}

/// Returns new records for the volume directories that `known` lacks, in `roots` and next to the known volumes.
/// Directories on the network file systems among `skipped` are not searched.
pub(crate) fn discover(
    known: &BTreeMap<String, Record>,
    roots: &[PathBuf],
    skipped: &[Mount],
) -> BTreeMap<String, Record> {
    let parents = known.values().filter_map(|record| record.path.parent());
    let roots: BTreeSet<&Path> = parents.chain(roots.iter().map(PathBuf::as_path)).collect();
    let roots = roots
        .into_iter()
        .filter(|root| mountinfo::on_network(skipped, root).is_none());
    let found = roots.flat_map(|root| {
        let names = names_in(root).filter(|name| is_provisioned_name(name) && !known.contains_key(name));
        names.map(move |name| {
            let record = Record {
                path: root.join(&name),
                ..Record::default()
            };
            (name, record)
        })
    });
    found.filter(|(_, record)| record.path.is_dir()).collect()
}

/// Returns whether a name has the form that the provisioner gives to volumes: `pvc-` and a UID.
fn is_provisioned_name(name: &str) -> bool {
    let is_uid = |uid: &str| uid.len() == 36 && uid.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
    name.strip_prefix("pvc-").is_some_and(is_uid)
}

fn names_in(dir: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}

/// Returns whether a path is known not to exist. An I/O error, as from a failing disk, does not count.
pub(crate) fn is_absent(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
}
