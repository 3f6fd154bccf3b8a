//! The files from which the restored member learns of the restore. They exist until no part is left. Everything here
//! blocks.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_backup::offline::PendingFiles;
use engenho_backup::pending::DIRECTORY;
use engenho_points::{Kit, Point, Summary};
use foundation::file;
use foundation::versioned::Format;
use serde::{Deserialize, Serialize};

const FORMAT: Format = Format { version: 1 };
const PLAN_FILE: &str = "plan.json";
const KIT_FILE: &str = "kit.json";
/// It exists once the member's controllers and pods may run.
const RELEASED_FILE: &str = "released";

/// The result of the command.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Pending {
    /// Start of the restore, in milliseconds since the Unix epoch. It tells this restore from earlier ones.
    pub started_ms: u64,
    pub point: Point,
    /// Its entry in the list of points.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub summary: Option<Summary>,
    pub repository_id: String,
    /// Time of the cluster's newest backup in the repository, of any kind.
    pub last_write_ms: u64,
    pub is_drill: bool,
}

impl Pending {
    pub(crate) fn to_files(&self, kit: &Kit) -> Result<PendingFiles> {
        Ok(vec![
            (PLAN_FILE, FORMAT.encode(self)?),
            (KIT_FILE, kit.to_text()?.into()),
        ])
    }
}

/// The folder of a pending restore, which may not exist.
#[derive(Clone)]
pub(crate) struct Folder(PathBuf);

impl Folder {
    pub(crate) fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(DIRECTORY))
    }

    /// Returns whether the member must hold its controllers and pods back.
    pub(crate) fn is_unreleased(&self) -> bool {
        self.0.join(PLAN_FILE).exists() && !self.0.join(RELEASED_FILE).exists()
    }

    pub(crate) fn read(&self) -> Result<Pending> {
        let path = self.0.join(PLAN_FILE);
        FORMAT
            .read(&path)?
            .with_context(|| format!("{} is missing", path.display()))
    }

    pub(crate) fn kit(&self) -> Result<Option<Kit>> {
        let path = self.0.join(KIT_FILE);
        path.exists().then(|| Kit::read(&path)).transpose()
    }

    pub(crate) fn release(&self) -> Result<()> {
        Ok(file::replace(&self.0.join(RELEASED_FILE), "", file::PRIVATE)?)
    }

    /// Returns an empty directory for a download. That of a killed member is emptied.
    pub(crate) fn scratch(&self) -> Result<PathBuf> {
        let path = self.0.join("image");
        remove(&path)?;
        std::fs::create_dir_all(&path)?;
        Ok(path)
    }

    pub(crate) fn remove(&self) -> Result<()> {
        // The plan goes first, so that a crash leaves no restore that looks unreleased.
        foundation::versioned::remove(&self.0.join(PLAN_FILE))?;
        remove(&self.0)
    }
}

pub(crate) fn remove(directory: &Path) -> Result<()> {
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("failed to remove {}", directory.display())),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const FIXTURE: &str = include_str!("../fixtures/pending-1.json");

    pub(crate) fn pending() -> Pending {
        FORMAT.decode(PLAN_FILE.as_ref(), FIXTURE.as_bytes()).unwrap()
    }

    #[test]
    fn stored_plan_is_read_in_full() {
        FORMAT.assert_fixture::<Pending>(FIXTURE);
    }

    #[test]
    fn only_a_new_pending_restore_holds_the_member_back() {
        let home = tempfile::tempdir().unwrap();
        let folder = Folder::of(home.path());
        let scratch = folder.scratch().unwrap();
        std::fs::write(scratch.join("leftover"), "").unwrap();
        assert!(!folder.is_unreleased() && folder.kit().unwrap().is_none());
        assert_eq!(folder.scratch().unwrap().read_dir().unwrap().count(), 0);
        std::fs::write(folder.0.join(PLAN_FILE), FIXTURE).unwrap();
        assert!(folder.is_unreleased());
        folder.release().unwrap();
        assert!(!folder.is_unreleased());
        folder.remove().unwrap();
        folder.remove().unwrap();
        assert!(!folder.0.exists());
    }
}
