//! Removal of the partial copies that a killed restore or move leaves on its machine. No claim ever had that data.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use engenho_replica_store::Store;
use engenho_volume_agent::{Directories, missing_disk};
use foundation::finding::{Finding, Findings};
use foundation::versioned::Format;
use serde::{Deserialize, Serialize};

use super::filesystem::if_found;
use super::import::{ImportLock, WORK};
use super::{blocking, move_journal};

const FILE: &str = "scratch.json";
const FORMAT: Format = Format { version: 1 };
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);
/// ID of the temporary snapshot from which an image is copied.
pub(super) const EXPORT: &str = "move";

/// The temporary data of a move. It is recorded before it exists.
#[derive(Serialize, Deserialize)]
pub(super) struct Scratch {
    /// The private directory in which a directory is put together.
    pub staging: Option<PathBuf>,
    /// The Volume that has the snapshot [`EXPORT`].
    pub exported: Option<String>,
    /// The ID of the imported image.
    pub imported: Option<String>,
}

impl Scratch {
    pub(crate) fn record(&self, lock: &ImportLock) -> Result<()> {
        Ok(FORMAT.write(&lock.directory.join(FILE), self)?)
    }
}

/// Removes the temporary data of the last move.
pub(super) async fn remove(lock: &ImportLock, directories: &Directories) -> Result<()> {
    let path = lock.directory.join(FILE);
    let Some(scratch) = FORMAT.read::<Scratch>(&path)? else {
        return Ok(());
    };
    let store = Store::new(&directories.store);
    let (staging, imported) = (scratch.staging, scratch.imported);
    let removed = blocking(move || {
        staging.iter().try_for_each(|path| if_found(fs::remove_dir_all(path)))?;
        Ok(imported.iter().try_for_each(|id| store.delete_import(id))?)
    });
    removed.await?;
    if let Some(volume) = scratch.exported
        && directories.store.join(&volume).exists()
    {
        directories.client().drop_export(&volume, EXPORT).await?;
    }
    Ok(foundation::versioned::remove(&path)?)
}

/// Cleans up unless a command runs. Returns the finding about a move that only its command can finish.
async fn sweep_once(directories: &Directories) -> Result<Option<Finding>> {
    let own = directories.clone();
    let locked = blocking(move || {
        if !own.store.exists() || missing_disk(&own)?.is_some() {
            return Ok(None);
        }
        let directory = Store::new(&own.store).restore_directory()?;
        // A command that finds the lock taken fails.
        if ![FILE, WORK, move_journal::FILE]
            .iter()
            .any(|name| directory.join(name).exists())
        {
            return Ok(None);
        }
        let lock = ImportLock::take(directory)?;
        if let Some(lock) = &lock {
            if_found(fs::remove_dir_all(lock.directory.join(WORK)))?;
        }
        Ok(lock)
    });
    let Some(lock) = locked.await? else { return Ok(None) };
    remove(&lock, directories).await?;
    move_journal::finding(&lock)
}

/// Cleans up after killed commands, for as long as the member runs.
pub(crate) async fn sweep(data_dir: &Path, findings: &Findings) {
    let directories = Directories::new(data_dir);
    loop {
        let finding = sweep_once(&directories).await.unwrap_or_else(|error| {
            tracing::warn!(error = %format!("{error:#}"), "failed to remove the leftovers of a restore or move");
            None
        });
        findings.set("volume moves", finding);
        tokio::time::sleep(SWEEP_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn partial_copies_are_removed_once_their_command_has_ended() {
        FORMAT.assert_fixture::<Scratch>(include_str!("../../fixtures/scratch-1.json"));
        let home = tempfile::tempdir().unwrap();
        let directories = Directories::new(home.path());
        let directory = Store::new(&directories.store).restore_directory().unwrap();
        let partial = [home.path().join(".u.move"), directory.join(WORK)];
        partial.iter().for_each(|path| fs::create_dir(path).unwrap());
        let lock = ImportLock::take(directory).unwrap().unwrap();
        let scratch = Scratch {
            staging: Some(partial[0].clone()),
            exported: None,
            imported: Some("pvc-new".to_owned()),
        };
        scratch.record(&lock).unwrap();
        sweep_once(&directories).await.unwrap();
        assert!(partial.iter().all(|path| path.exists()));
        drop(lock);
        sweep_once(&directories).await.unwrap();
        assert!(!partial.iter().any(|path| path.exists()));
    }
}
