//! The identity of a disk that is mounted for the images. While it is missing, nothing may be built in its place.
//!
//! The identity is a random ID in a file on that disk, because device numbers and the `f_fsid` of XFS change between
//! boots. It also moves with the images when they are copied to a new disk.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_replication::Report;
use foundation::finding::Finding;
use foundation::versioned::{Error, Format};
use serde::{Deserialize, Serialize};

use crate::{Agent, Directories};

/// The data path's store while the disk is missing. Nothing can be created there, so it reports each replica as failed,
/// and still serves volumes from other nodes' replicas.
pub(crate) const NO_STORE: &str = "/dev/null/the-disk-of-volume-images-is-not-mounted";
/// Source of the finding.
const SOURCE: &str = "volume disk identity";
const INTERVAL: Duration = Duration::from_secs(5);
/// The file on the disk.
const MARKER: &str = ".disk.json";
const FORMAT: Format = Format { version: 1 };

#[derive(PartialEq, Serialize, Deserialize)]
struct Identity {
    id: String,
}

/// Returns the file in the data directory that names the disk.
fn record(directories: &Directories) -> PathBuf {
    directories.state.with_file_name("volume-disk.json")
}

fn marker(directories: &Directories) -> Result<Option<Identity>, Error> {
    match FORMAT.read(&directories.store.join(MARKER)) {
        Err(Error::Damaged { .. }) => Ok(None),
        read => read,
    }
}

/// The absence of the disk that held the images.
#[derive(Debug, Clone)]
pub struct MissingDisk {
    /// The finding.
    pub problem: String,
    /// The remedy.
    pub advice: String,
}

impl std::fmt::Display for MissingDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.problem, self.advice)
    }
}

/// Checks that the disk that held the images is in its place. Blocks.
///
/// # Errors
/// The identity cannot be read.
pub fn missing_disk(directories: &Directories) -> Result<Option<MissingDisk>> {
    let record = record(directories);
    let Some(expected) = FORMAT.read::<Identity>(&record)? else {
        return Ok(None);
    };
    let store = directories.store.display();
    let record = record.display();
    Ok((marker(directories)? != Some(expected)).then(|| MissingDisk {
        problem: format!("the disk of {store} is not mounted, so this node stores no volumes"),
        advice: format!("mount it, or delete {record} if the disk was replaced or is gone for good"),
    }))
}

/// Replaces the data path's errors about [`NO_STORE`] with their cause.
pub(crate) fn explain(mut report: Report) -> Report {
    if let Some(problem) = report.problem.as_mut().filter(|problem| problem.contains(NO_STORE)) {
        *problem = "the disk of volume-images is not mounted; run `engenho doctor` there".into();
    }
    report
}

/// Records the disk, unless one is recorded or the images share the data directory's.
fn adopt(directories: &Directories) -> Result<()> {
    let record = record(directories);
    let device = |path: &Path| path.metadata().map(|found| found.dev());
    let is_separate = match device(&directories.store) {
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        found => found? != device(&std::path::absolute(&record)?.with_file_name(""))?,
    };
    if !is_separate || record.try_exists()? {
        return Ok(());
    }
    let identity = match marker(directories)? {
        Some(identity) => identity,
        None => {
            let id = std::fs::read_to_string("/proc/sys/kernel/random/uuid").context("failed to create an ID")?;
            let identity = Identity { id: id.trim().into() };
            FORMAT.write(&directories.store.join(MARKER), &identity)?;
            identity
        }
    };
    Ok(FORMAT.write(&record, &identity)?)
}

/// Keeps [`Agent::has_disk`] and the finding current. Never returns.
pub(crate) async fn run(agent: &Agent) {
    loop {
        let directories = agent.options.directories.clone();
        let check = move || adopt(&directories).and_then(|()| missing_disk(&directories));
        let (has_disk, finding) = match foundation::sync::try_blocking(check, Into::into).await {
            Ok(missing) => (
                missing.is_none(),
                missing.map(|missing| Finding::warning("VolumeDiskMissing", missing.problem, missing.advice)),
            ),
            // An error is no reason to take working replicas away.
            Err(error) => (
                agent.has_disk.borrow().unwrap_or(true),
                Some(Finding::warning(
                    "VolumeDiskUnidentified",
                    format!("failed to identify the disk of the volumes: {error:#}"),
                    "check that disk",
                )),
            ),
        };
        agent.options.findings.set(SOURCE, finding);
        agent
            .has_disk
            .send_if_modified(|known| known.replace(has_disk) != Some(has_disk));
        foundation::tick::next(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn directory_on_the_data_directorys_disk_is_not_recorded() {
        FORMAT.assert_fixture::<Identity>(r#"{"version":1,"id":"a"}"#);
        let root = tempfile::tempdir().unwrap();
        let directories = Directories::new(root.path());
        adopt(&directories).unwrap();
        fs::create_dir(&directories.store).unwrap();
        adopt(&directories).unwrap();
        assert!(!record(&directories).exists() && !directories.store.join(MARKER).exists());
        assert!(missing_disk(&directories).unwrap().is_none());
    }
}
