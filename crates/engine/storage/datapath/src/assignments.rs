//! The last record of each volume on disk, from which the data path starts without the control plane.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use engenho_replication::Record;
use foundation::file;
use foundation::versioned::{Error, Format};
use serde::{Deserialize, Serialize};

use crate::control::VolumeOptions;

const DIRECTORY: &str = "assignments";
const FORMAT: Format = Format { version: 1 };
/// The longest name of a volume, which is also its device's.
pub(crate) const NAME_BYTES_MAX: usize = 160;
/// A file whose space is given up to store a record on a full disk. That record may be the one that frees the disk.
const RESERVE: &str = ".reserve";
const RESERVE_BYTES: usize = 256 << 10;

#[derive(Serialize, Deserialize)]
struct Stored<R> {
    record: R,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    options: Option<VolumeOptions>,
}

/// Returns whether the data path with this [state directory](crate::Config::state) has volumes to serve. Blocks.
pub fn has_assignments(state: &Path) -> bool {
    Assignments {
        dir: state.join(DIRECTORY),
    }
    .names()
    .is_ok_and(|names| !names.is_empty())
}

/// Returns the last record of a volume that the data path with this state directory received. Blocks.
pub fn stored_record(state: &Path, volume: &str) -> io::Result<Record> {
    let dir = state.join(DIRECTORY);
    Ok(Assignments { dir }.load(volume)?.0)
}

/// Fails if a record in this state directory has a format that this build cannot read. Damage is not reported. Blocks.
pub fn check_record_formats(state: &Path) -> io::Result<()> {
    let dir = state.join(DIRECTORY);
    let assignments = Assignments { dir };
    for volume in assignments.names().unwrap_or_default() {
        if let Err(error @ Error::Version { .. }) = FORMAT.read::<serde::de::IgnoredAny>(&assignments.path(&volume)) {
            return Err(io::Error::other(error));
        }
    }
    Ok(())
}

/// Returns whether `name` can name a volume's files and device.
pub(crate) fn is_valid_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

/// A directory with one file for each volume.
pub(crate) struct Assignments {
    dir: PathBuf,
}

impl Assignments {
    pub(crate) fn open(state: &Path) -> io::Result<Self> {
        let dir = state.join(DIRECTORY);
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        state.ancestors().take(2).try_for_each(file::sync_directory)?;
        file::remove_leftovers(&dir)?;
        // The last process may have died between a rename and its sync.
        file::sync_directory(&dir)?;
        Ok(Self { dir })
    }

    pub(crate) fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let file = entry?.file_name();
            let name = file.to_str().and_then(|file| file.strip_suffix(".json"));
            names.extend(name.filter(|name| is_valid_name(name)).map(str::to_owned));
        }
        Ok(names)
    }

    pub(crate) fn load(&self, volume: &str) -> io::Result<(Record, VolumeOptions)> {
        match FORMAT.read(&self.path(volume)) {
            Ok(Some(Stored { record, options })) => Ok((record, options.unwrap_or_default())),
            Ok(None) => Err(ErrorKind::NotFound.into()),
            Err(Error::Io { cause, .. }) => Err(cause),
            // The usual advice to remove the file is unsafe: a replica without a record never counts as the last copy.
            Err(Error::Damaged { cause, .. }) => Err(cause.into()),
            Err(Error::Version { version, .. }) => Err(io::Error::other(format!(
                "unknown format version {version}; upgrade engenho"
            ))),
        }
    }

    pub(crate) fn save(&self, volume: &str, record: &Record, options: VolumeOptions) -> io::Result<()> {
        let options = Some(options).filter(|options| *options != VolumeOptions::default());
        let content = FORMAT.encode(&Stored { record, options })?;
        let replace = || file::replace(&self.path(volume), &content, 0o600);
        let reserve = self.dir.join(RESERVE);
        let saved = replace().or_else(|error| match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
                let _ = fs::remove_file(&reserve);
                file::sync_directory(&self.dir)?;
                replace()
            }
            _ => Err(error),
        });
        if !reserve.metadata().is_ok_and(|file| file.len() == RESERVE_BYTES as u64) {
            // Random bytes take space on a compressing file system too. A part of the reserve is better than none.
            let mut filler = vec![0; RESERVE_BYTES];
            fastrand::fill(&mut filler);
            let _ = fs::write(reserve, filler);
        }
        saved
    }

    pub(crate) fn remove(&self, volume: &str) -> io::Result<()> {
        match fs::remove_file(self.path(volume)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => file::sync_directory(&self.dir),
        }
    }

    fn path(&self, volume: &str) -> PathBuf {
        self.dir.join(format!("{volume}.json"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERSION_1: &str = r#"{"version":1,"record":{"revision":7,"epoch":5,"phase":"Active","sizeBytes":4096,
        "primary":"a","attached":true,"replicas":{"a":{"state":"InSync","instance":9}}}}"#;

    #[test]
    fn version_1_loads_and_other_versions_are_refused() {
        let state = tempfile::tempdir().unwrap();
        let assignments = Assignments::open(state.path()).unwrap();
        fs::write(assignments.path("v"), VERSION_1).unwrap();
        let (record, options) = assignments.load("v").unwrap();
        assert_eq!(options, VolumeOptions::default());
        assert_eq!((record.revision, record.epoch, record.size_bytes), (7, 5, 4096));
        assert!(record.is_primary("a") && record.is_last_copy("a"));
        fs::write(assignments.path("v"), r#"{"version":2,"record":7}"#).unwrap();
        assert_eq!(
            assignments.load("v").unwrap_err().to_string(),
            "unknown format version 2; upgrade engenho"
        );
    }

    #[test]
    fn options_keep_their_encoding() {
        let fixture = r#"{"version":1,"record":{},"options":{"allowsLayers":true,"hasFileSystem":true}}"#;
        FORMAT.assert_fixture::<Stored<serde_json::Value>>(fixture);
        let kept = r#"{"version":1,"record":{},"options":{"allowsLayers":true,"hasFileSystem":true,"isKept":true}}"#;
        FORMAT.assert_fixture::<Stored<serde_json::Value>>(kept);
    }

    #[test]
    fn only_saved_records_count_as_assignments() {
        let state = tempfile::tempdir().unwrap();
        assert!(!has_assignments(state.path()));
        let assignments = Assignments::open(state.path()).unwrap();
        assignments
            .save("v", &Record::default(), VolumeOptions::default())
            .unwrap();
        assert!(has_assignments(state.path()));
        assignments.remove("v").unwrap();
        assert!(!has_assignments(state.path()));
    }

    proptest::proptest! {
        #[test]
        fn valid_name_is_one_visible_path_component(name in "[a./\\x00-]{0,5}") {
            if is_valid_name(&name) {
                assert_eq!(Path::new(&name).file_name().unwrap(), name.as_str());
                assert!(!name.starts_with('.') && !name.contains('\0'));
            }
        }
    }
}
