//! Creation of a Volume with the content of a backup. The next import removes the leftovers of a killed one.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_client::{DeleteOptions, Selector};
use engenho_restic::Repository;
use engenho_versioned::Format;
use engenho_volume_api::{Source, Volume, VolumeSpec, handle_of};
use foundation::{Wait, file};
use serde::{Deserialize, Serialize};

use super::{Recovery, unchanged};
use crate::api;
use crate::catalog::{BLOCK_FILE, Backup};
use crate::mount::MountedImage;

const JOURNAL: &str = "pending.json";
const FORMAT: Format = Format { version: 1 };
const WORK: &str = "work";
/// The first replica gets this time, and that of a copy at [`BYTES_PER_SECOND_MIN`].
const SEED_SECONDS: u64 = 180;
const BYTES_PER_SECOND_MIN: u64 = 5 << 20;

/// The journal of an import. It exists for as long as no PersistentVolume can refer to the new Volume.
#[derive(Serialize, Deserialize)]
struct Pending {
    volume: String,
}

impl Recovery {
    /// Creates `volume` with its first replica on this node. It is deleted again unless `check` then succeeds.
    pub(super) async fn import(
        &self,
        volume: &Volume,
        backup: &Backup,
        check: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let directory = self.store.restore_directory()?;
        let lock = File::create(directory.join("lock"))?;
        ensure!(
            lock.try_lock().is_ok(),
            "another restore is running on this machine: wait for it to finish"
        );
        self.clean_up(&directory).await?;
        let pending = Pending {
            volume: volume.name().to_owned(),
        };
        FORMAT.write(&directory.join(JOURNAL), &pending)?;
        let imported = async {
            let seeded = Box::pin(self.seed(volume.clone(), backup, directory.join(WORK))).await;
            seeded.map_err(unchanged)?;
            self.store.delete_import(volume.name())?;
            check.await?;
            anyhow::Ok(engenho_versioned::remove(&directory.join(JOURNAL))?)
        };
        let result = imported.await;
        if let Err(error) = self.clean_up(&directory).await {
            tracing::warn!(error = %format!("{error:#}"), "failed to remove the leftovers of a restore");
        }
        result
    }

    async fn seed(&self, mut volume: Volume, backup: &Backup, work: PathBuf) -> Result<()> {
        let (repository, store) = (Arc::clone(&self.repository), self.store.clone());
        let (id, spec, snapshot) = (backup.id.clone(), volume.spec.clone(), volume.name().to_owned());
        volume.spec.source = Some(Source {
            volume: None,
            snapshot: snapshot.clone(),
        });
        let import = move || anyhow::Ok(store.import_snapshot(&snapshot, &build(&repository, &id, &spec, &work)?)?);
        tokio::task::spawn_blocking(import).await??;
        let volumes = self.client.custom::<Volume>("");
        api::call("create the Volume", volumes.create(&volume)).await?;
        let deadline = Duration::from_secs(SEED_SECONDS + backup.bytes / BYTES_PER_SECOND_MIN);
        let wait = Wait::new("the first replica", deadline).every(Duration::from_millis(500));
        let populated = wait.until(async || {
            let now = api::call("read the Volume", volumes.get(volume.name())).await?;
            ensure!(now.is_populated(), "{} {}", now.status.state, now.status.message);
            Ok(())
        });
        Ok(populated.await?)
    }

    async fn clean_up(&self, directory: &Path) -> Result<()> {
        let (pending, work) = (FORMAT.read(&directory.join(JOURNAL))?, directory.join(WORK));
        if_found(fs::remove_dir_all(&work)).with_context(|| format!("failed to remove {}", work.display()))?;
        if let Some(Pending { volume }) = pending {
            self.delete_volume(&volume).await?;
            self.store.delete_import(&volume)?;
            engenho_versioned::remove(&directory.join(JOURNAL))?;
        }
        Ok(())
    }

    /// Deletes a Volume, unless an administrator has given it another PersistentVolume. Its snapshots stay.
    pub(super) async fn delete_volume(&self, name: &str) -> Result<()> {
        let all = self.client.all();
        let all = api::call("list the PersistentVolumes", all.list(&Selector::all())).await?;
        let is_used = all.iter().any(|volume| handle_of(volume) == Some(name));
        if !is_used && self.volume(name).await?.is_some() {
            let volumes = self.client.custom::<Volume>("");
            api::call(
                "delete an unused Volume",
                volumes.delete(name, &DeleteOptions::default()),
            )
            .await?;
        }
        Ok(())
    }
}

/// Ignores the error for a missing file.
fn if_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Writes a backup into a raw image in the new directory `work`, and returns the image. Blocks.
fn build(repository: &Repository, id: &str, spec: &VolumeSpec, work: &Path) -> Result<PathBuf> {
    fs::create_dir(work)?;
    let path = work.join(BLOCK_FILE);
    let Some(fs_type) = &spec.fs_type else {
        repository.restore(id, work)?;
        let fits = path
            .symlink_metadata()
            .is_ok_and(|found| found.is_file() && found.len() <= spec.size_bytes);
        ensure!(
            fits,
            "the backup has no {BLOCK_FILE} that fits into the volume: choose another with --backup"
        );
        let image = File::options().write(true).open(&path)?;
        image.set_len(spec.size_bytes)?;
        image.sync_all()?;
        return Ok(path);
    };
    file::replace(&path, "", file::PRIVATE)?;
    File::options().write(true).open(&path)?.set_len(spec.size_bytes)?;
    engenho_volume_agent::mkfs(fs_type, &path)?;
    let mounted = MountedImage::new(&path, fs_type, &[])?;
    if_found(fs::remove_dir(mounted.root().join("lost+found")))?;
    if let Err(error) = repository.restore(id, &mounted.root()) {
        ensure!(
            !mounted.is_full(),
            "its {} MiB have too little space or too few inodes ({error}): increase the claim's size, or create a larger one",
            spec.size_bytes >> 20
        );
        return Err(error.into());
    }
    mounted
        .finish()
        .context("failed to write the image: check the free space of the data directory")?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use engenho_restic::{BackupRequest, Location};

    use super::*;

    #[test]
    fn journal_of_version_1_is_read_in_full() {
        FORMAT.assert_fixture::<Pending>(include_str!("../../fixtures/pending-1.json"));
    }

    #[test]
    fn files_pass_through_an_image_and_its_block_backup() {
        if File::options().write(true).open("/dev/loop-control").is_err() {
            return println!("skipped: needs root and loop devices");
        }
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        let repository = Repository::open_or_create(Location::Directory(at("repository")), "secret").unwrap();
        let request = BackupRequest {
            path: "/shop/data".into(),
            ..BackupRequest::default()
        };
        let image_of = |saved: engenho_restic::Backup, fs_type: Option<&str>, size_bytes: u64| {
            let spec = VolumeSpec {
                size_bytes,
                fs_type: fs_type.map(str::to_owned),
                ..VolumeSpec::default()
            };
            build(&repository, &saved.snapshot.id, &spec, &at(&size_bytes.to_string()))
        };
        for name in ["in", "out"] {
            fs::create_dir(at(name)).unwrap();
        }
        fs::write(at("in/file"), "data").unwrap();
        let image = image_of(repository.backup(&at("in"), &request).unwrap(), Some("ext4"), 16 << 20).unwrap();
        let blocks = repository.backup_file(&image, BLOCK_FILE, &request).unwrap();
        image_of(blocks.clone(), None, 15 << 20).expect_err("it would be cut off");
        let mounted = MountedImage::new(&image_of(blocks, None, 17 << 20).unwrap(), "ext4", &["ro"]).unwrap();
        let files = repository.backup(&mounted.root(), &request).unwrap();
        repository.restore(&files.snapshot.id, &at("out")).unwrap();
        assert_eq!(fs::read(at("out/file")).unwrap(), b"data");

        for index in 0..1100 {
            fs::write(at(&format!("in/{index}")), "").unwrap();
        }
        let error = image_of(repository.backup(&at("in"), &request).unwrap(), Some("ext4"), 14 << 20).unwrap_err();
        assert!(error.to_string().contains("increase the claim's size"), "{error}");
    }
}
