//! Creation of a Volume from a raw image. The next import removes the leftovers of a killed one.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_client::{DeleteOptions, Selector};
use engenho_replica_store::Entry;
use engenho_volume_agent::missing_disk;
use engenho_volume_api::{Source, Volume, VolumeSwitch, handle_of};
use foundation::Wait;
use foundation::versioned::Format;
use k8s_openapi::api::core::v1::PersistentVolume;
use serde::{Deserialize, Serialize};

use super::filesystem::if_found;
use super::{LocalNode, blocking, unchanged};
use crate::{api, orphans};

const PENDING: &str = "pending.json";
const BINDING: &str = "binding.json";
const FORMAT: Format = Format { version: 1 };
pub(super) const WORK: &str = "work";
/// The first replica gets this time, and that of a copy at [`BYTES_PER_SECOND_MIN`].
const SEED_SECONDS: u64 = 180;
const BYTES_PER_SECOND_MIN: u64 = 5 << 20;
/// The replica takes the files over, which usually needs only a few round trips to the leader.
const SEED_POLL: Duration = Duration::from_millis(25);
/// Time for a node to report that it has closed the device of a deleted pod.
pub(super) const RELEASE_DEADLINE: Duration = Duration::from_secs(60);

/// The journal of an import. It exists for as long as no PersistentVolume can refer to the new Volume.
#[derive(Serialize, Deserialize)]
struct Pending {
    volume: String,
}

/// The journal from then on, until the data that the new Volume supersedes is deleted.
#[derive(Serialize, Deserialize)]
struct Unsettled {
    volume: String,
    replaced: Option<Replaced>,
    /// The orphan whose image the new Volume has.
    adopted: Option<String>,
}

/// The Volume to delete once the claim has the new one.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Replaced {
    pub volume: String,
    /// False if it is to be kept should a replica return.
    pub may_have_data: bool,
    /// The last write to its image on this machine, if it is to be kept should there be a later one.
    pub changed_ns: Option<u64>,
}

/// The content of a new Volume, and the data that it supersedes.
pub(super) struct Plan {
    /// Writes an image into an empty directory and returns its path. The Volume gets the size of that image.
    pub build: Box<dyn FnOnce(&Path) -> Result<PathBuf> + Send>,
    /// The amount of data.
    pub bytes: u64,
    pub replaced: Option<Replaced>,
    pub adopted: Option<String>,
}

/// The exclusive right to the directory of restores, with its journals.
pub(super) struct ImportLock {
    pub directory: PathBuf,
    file: File,
}

impl ImportLock {
    /// Returns `None` if another process has the lock.
    pub(crate) fn take(directory: PathBuf) -> Result<Option<Self>> {
        let file = File::create(directory.join("lock"))?;
        Ok(file.try_lock().is_ok().then(|| Self { directory, file }))
    }
}

impl Drop for ImportLock {
    fn drop(&mut self) {
        // Closing is not enough while a forked child has the descriptor.
        let _ = self.file.unlock();
    }
}

impl LocalNode {
    /// Takes the lock, and removes the leftovers of an interrupted import, except a replaced Volume named `spare`.
    pub(super) async fn lock_imports(&self, spare: Option<&str>) -> Result<ImportLock> {
        // The journals and the new image would land below the mount point, and vanish when the disk returns.
        let directories = self.directories.clone();
        if let Some(missing) = blocking(move || missing_disk(&directories)).await? {
            return Err(foundation::failure::refused(missing.to_string()));
        }
        let lock = ImportLock::take(self.store.restore_directory()?)?
            .context("another restore, adoption or move is running on this machine: wait for it to finish")?;
        if let Err(error) = Box::pin(super::scratch::remove(&lock, &self.directories)).await {
            tracing::warn!(error = %format!("{error:#}"), "failed to remove the leftovers of a move");
        }
        self.clean_up(&lock).await?;
        if let Some(reason) = Box::pin(self.end_import(&lock, spare)).await? {
            tracing::warn!(reason, "failed to remove the leftovers of a restore");
        }
        Ok(lock)
    }

    /// Fails unless the disk of the images can take this much data.
    pub(super) async fn require_image_space(&self, lock: &ImportLock, bytes: u64) -> Result<()> {
        let kept = self.kept_data().await;
        kept.require_space(&lock.directory, bytes, self.store.space()?.reserve_bytes)
    }

    /// Creates `volume` with its first replica on this node. It is deleted again unless `check` then succeeds. The
    /// caller binds it, and calls [`Self::end_import`].
    pub(super) async fn import(
        &self,
        lock: &ImportLock,
        volume: &mut Volume,
        plan: Plan,
        check: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        let name = volume.name().to_owned();
        FORMAT.write(&lock.directory.join(PENDING), &Pending { volume: name.clone() })?;
        let imported = async {
            let store = self.store.clone();
            let id = name.clone();
            let work = lock.directory.join(WORK);
            let build = plan.build;
            let built = blocking(move || {
                fs::create_dir(&work)?;
                let image = build(&work)?;
                let size_bytes = image.metadata()?.len();
                store.import_snapshot(&id, &image)?;
                Ok(size_bytes)
            });
            volume.spec.size_bytes = built.await.map_err(unchanged)?;
            Box::pin(self.seed(volume.clone(), plan.bytes))
                .await
                .map_err(unchanged)?;
            self.store.delete_import(&name)?;
            check.await?;
            let unsettled = Unsettled {
                volume: name.clone(),
                replaced: plan.replaced,
                adopted: plan.adopted,
            };
            FORMAT.write(&lock.directory.join(BINDING), &unsettled)?;
            anyhow::Ok(foundation::versioned::remove(&lock.directory.join(PENDING))?)
        };
        let result = imported.await;
        if let Err(error) = self.clean_up(lock).await {
            tracing::warn!(error = %format!("{error:#}"), "failed to remove the leftovers of a restore");
        }
        result
    }

    async fn seed(&self, mut volume: Volume, bytes: u64) -> Result<()> {
        volume.spec.source = Some(Source {
            volume: None,
            snapshot: volume.name().to_owned(),
        });
        // The volume controller sets this once the Volume is bound. One without it has never had a writer.
        volume.spec.claim = None;
        let volumes = self.client.custom::<Volume>("");
        api::call("create the Volume", volumes.create(&volume)).await?;
        let deadline = Duration::from_secs(SEED_SECONDS + bytes / BYTES_PER_SECOND_MIN);
        let wait = Wait::new("the first replica", deadline).every(SEED_POLL);
        let populated = wait.until(async || {
            let now = api::call("read the Volume", volumes.get(volume.name())).await?;
            ensure!(now.is_populated(), "{} {}", now.status.state, now.status.message);
            Ok(())
        });
        Ok(populated.await?)
    }

    async fn clean_up(&self, lock: &ImportLock) -> Result<()> {
        let pending = FORMAT.read(&lock.directory.join(PENDING))?;
        let work = lock.directory.join(WORK);
        if_found(fs::remove_dir_all(&work)).with_context(|| format!("failed to remove {}", work.display()))?;
        if let Some(Pending { volume }) = pending {
            self.delete_volume(&volume).await?;
            self.store.delete_import(&volume)?;
            foundation::versioned::remove(&lock.directory.join(PENDING))?;
        }
        Ok(())
    }

    /// Deletes the new Volume if it was never bound, and otherwise the data that it supersedes. Returns the reason if
    /// the replaced Volume is kept.
    pub(super) async fn end_import(&self, lock: &ImportLock, spare: Option<&str>) -> Result<Option<String>> {
        let journal = lock.directory.join(BINDING);
        let Some(unsettled) = FORMAT.read::<Unsettled>(&journal)? else {
            return Ok(None);
        };
        // Either Volume may be without its PersistentVolume while the leader replaces that.
        let is_switching = |switch: &VolumeSwitch| {
            let committed = switch.spec.commit.as_ref().map(|commit| &commit.new.persistent_volume);
            let mut volumes = committed.into_iter().chain(&switch.spec.copy);
            !switch.has_ended() && volumes.any(|volume| volume["spec"]["csi"]["volumeHandle"] == unsettled.volume)
        };
        if engenho_mounts::switch::list(&self.client)
            .await?
            .iter()
            .any(is_switching)
        {
            return Ok(None);
        }
        let new = self.volume(&unsettled.volume).await?;
        let mut kept = None;
        if self.is_referred_to(&unsettled.volume).await? || new.is_some_and(|new| new.spec.claim.is_some()) {
            if let Some(orphan) = unsettled.adopted
                && self.entry(&orphan).await?.is_some()
            {
                let store = self.store.clone();
                blocking(move || Ok(store.delete(&orphan)?)).await?;
            }
            if let Some(old) = unsettled.replaced.filter(|old| Some(old.volume.as_str()) != spare) {
                kept = Box::pin(self.retire(&old)).await?;
            }
        } else {
            self.delete_volume(&unsettled.volume).await?;
        }
        foundation::versioned::remove(&journal)?;
        Ok(kept)
    }

    /// Deletes the replaced Volume, unless a pod has started on it or a replica has returned since the last check.
    pub(super) async fn retire(&self, old: &Replaced) -> Result<Option<String>> {
        let name = &old.volume;
        let wait = Wait::new("its release", RELEASE_DEADLINE).every(Duration::from_millis(500));
        let released = wait.until(async || -> Result<Option<&str>> {
            let Some(volume) = self.volume(name).await? else {
                return Ok(None);
            };
            if self.is_lost(&volume).await? {
                return Ok(None);
            }
            if !old.may_have_data {
                return Ok(Some("a replica has returned"));
            }
            ensure!(!volume.status.nodes.values().any(|node| node.in_use), "a node uses it");
            let is_written = old.changed_ns.is_some() && self.changed_ns(name).await? != old.changed_ns;
            Ok(is_written.then_some("a pod has written to it"))
        });
        let reason = match released.await {
            Ok(None) => return self.delete_volume(name).await.map(|()| None),
            Ok(Some(reason)) => reason.to_owned(),
            Err(error) => error.to_string(),
        };
        Ok(Some(format!("its old Volume {name} is kept ({reason})")))
    }

    /// Returns a volume's files on this machine.
    pub(super) async fn entry(&self, name: &str) -> Result<Option<Entry>> {
        let store = self.store.clone();
        let entries = blocking(move || Ok(store.inventory()?)).await?;
        Ok(entries.into_iter().find(|entry| entry.volume == name))
    }

    /// Returns the time of the last write to a volume's image on this machine.
    pub(super) async fn changed_ns(&self, name: &str) -> Result<Option<u64>> {
        let image = self.entry(name).await?.and_then(|entry| entry.image);
        Ok(image.as_deref().and_then(orphans::changed_ns))
    }

    /// Returns the PersistentVolumes that refer to a Volume.
    pub(super) async fn persistent_volumes_of(&self, name: &str) -> Result<Vec<PersistentVolume>> {
        let all = self.client.all::<PersistentVolume>();
        let mut all = api::call("list the PersistentVolumes", all.list(&Selector::all())).await?;
        all.retain(|volume| handle_of(volume) == Some(name));
        Ok(all)
    }

    async fn is_referred_to(&self, name: &str) -> Result<bool> {
        Ok(!self.persistent_volumes_of(name).await?.is_empty())
    }

    /// Deletes a Volume, unless an administrator has given it another PersistentVolume. Its snapshots stay.
    pub(super) async fn delete_volume(&self, name: &str) -> Result<()> {
        if !self.is_referred_to(name).await? && self.volume(name).await?.is_some() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journals_of_version_1_are_read_in_full() {
        FORMAT.assert_fixture::<Pending>(include_str!("../../fixtures/pending-1.json"));
        FORMAT.assert_fixture::<Unsettled>(include_str!("../../fixtures/binding-1.json"));
    }
}
