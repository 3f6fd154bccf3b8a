//! The directory of all volumes on a host: inventory, free space, imports and deletion.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use engenho_replication::SnapshotReport;

use crate::account::Account;
use crate::bitmap::Bitmap;
use crate::budget::{self, plan::Need};
use crate::chain;
use crate::chains::Registry;
use crate::data_file::{Access, DataFile};
use crate::error::{Context, Error, Result};
use crate::image::{Image, check_size};
use crate::label::Label;
use crate::layout::{self, IMAGE, IMPORTS, Lock, REPLICA, RESTORE, SNAPSHOTS, Staging};
use crate::metadata::Metadata;
use crate::reader::SnapshotReader;
use crate::replica::Failure;
use crate::snapshot;
use crate::space::{Headroom, Space};
use crate::volume::VolumeDisk;

/// A volume that has a replica or a snapshot on this host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entry {
    pub volume: String,
    pub label: Option<Label>,
    /// The replica's raw image. `None` if only snapshots are left.
    pub image: Option<PathBuf>,
    /// The replica's size, or zero if it is unknown.
    pub size_bytes: u64,
    /// The disk space of the replica and the snapshots.
    pub used_bytes: u64,
    /// The protocol's state of the replica.
    pub metadata: Option<Vec<u8>>,
    /// The finished snapshots.
    pub snapshots: Vec<SnapshotReport>,
    /// The reason why the replica, a snapshot or the label is unusable.
    pub problem: Option<String>,
}

impl Entry {
    fn inspect(&mut self, directory: &Path) -> Result<()> {
        let (replica, snapshots) = (directory.join(REPLICA), directory.join(SNAPSHOTS));
        self.image = layout::exists(&replica)?.then(|| replica.join(IMAGE));
        self.snapshots = snapshot::list(directory)?;
        let mut layered = Ok(());
        for image in layout::retired(directory)?.iter().chain([&replica]) {
            match chain::list(image) {
                Ok(snapshots) => self.snapshots.extend(snapshots),
                Err(Error::NotFound(_)) if *image == replica => {}
                Err(error) => layered = Err(error),
            }
        }
        self.snapshots.sort_by(|left, right| left.id.cmp(&right.id));
        if self.image.is_some() {
            let metadata = Metadata::read(&replica)?;
            (self.size_bytes, self.metadata) = (metadata.size_bytes, Some(metadata.payload));
            Image::open(&replica, self.size_bytes, Access::Read)?;
            Failure::new(replica)?.check()?;
        }
        layout::children(&snapshots)?
            .iter()
            .try_for_each(|id| snapshot::open(&snapshots.join(id)).map(drop))?;
        layered
    }
}

/// The replicas and snapshots of a host. Its directory is created with the first of them.
#[derive(Debug, Clone)]
pub struct Store {
    root: PathBuf,
    pub(crate) chains: Registry,
}

impl Store {
    /// Names the store, without touching the disk.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            chains: Registry::default(),
        }
    }

    /// Opens a volume's storage, which need not exist. Fails with [`Error::InUse`] if it is open already.
    pub fn open(&self, volume: &str) -> Result<VolumeDisk> {
        VolumeDisk::open(&self.root, volume, self.chains.clone())
    }

    /// Opens a finished snapshot, whether or not its volume is open.
    pub fn snapshot(&self, volume: &str, id: &str) -> Result<SnapshotReader> {
        let directory = layout::child(&self.root, volume)?;
        SnapshotReader::open(&directory, self.chains.of(&directory), volume, id)
    }

    /// Returns whether a [suspended](VolumeDisk::suspend) volume has had to give up a snapshot. Open it to learn which.
    pub fn is_disturbed(&self, volume: &str) -> bool {
        self.chains.is_disturbed(&self.root.join(volume))
    }

    /// Forgets that a volume is suspended, so that its snapshots are left alone like those of any closed volume.
    pub fn release(&self, volume: &str) {
        self.chains.resume(&self.root.join(volume));
    }

    /// Returns whether the image of a volume's replica exists.
    pub fn has_image(&self, volume: &str) -> Result<bool> {
        layout::exists(&layout::child(&self.root, volume)?.join(REPLICA).join(IMAGE))
    }

    /// Returns the space of the file system that holds the store, or that will.
    pub fn space(&self) -> Result<Space> {
        Ok(self.headroom()?.space())
    }

    fn headroom(&self) -> Result<Headroom> {
        let existing = self
            .root
            .ancestors()
            .find(|path| path.exists())
            .unwrap_or(Path::new("."));
        let headroom = File::open(existing).and_then(|file| Headroom::of(&file));
        headroom.context("read the free space of", existing)
    }

    /// Measures the use of the disk. It changes nothing.
    pub fn account(&self) -> Result<Account> {
        Account::of(&self.root, self.space()?)
    }

    /// Gives up snapshots of the open and suspended volumes until they have freed `bytes` for the host. Returns false, and gives up
    /// none, if all of them together take less.
    pub fn reclaim(&self, bytes: u64) -> Result<bool> {
        let available_bytes = || self.headroom().map(|headroom| headroom.available_bytes);
        let wanted_bytes = available_bytes()?.saturating_add(bytes);
        let has_freed = bytes > 0 && self.chains.make_room(&Need::Data, bytes);
        if has_freed {
            budget::await_freed(&self.root, || available_bytes().is_ok_and(|now| now >= wanted_bytes));
        }
        Ok(has_freed)
    }

    /// Lists the volumes by name, including open and damaged ones. It changes nothing.
    pub fn inventory(&self) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for volume in layout::children(&self.root)? {
            let directory = self.root.join(&volume);
            let label = Label::read(&directory);
            let mut entry = Entry {
                volume,
                label: label.as_ref().ok().cloned().flatten(),
                ..Entry::default()
            };
            entry.problem = entry
                .inspect(&directory)
                .and(label)
                .err()
                .map(|error| error.to_string());
            let has_leftovers = layout::used_bytes(&directory.join(layout::SCRATCH)) > 0;
            if entry.image.is_some() || !entry.snapshots.is_empty() || entry.problem.is_some() || has_leftovers {
                entries.push(Entry {
                    used_bytes: layout::used_bytes(&directory),
                    ..entry
                });
            }
        }
        Ok(entries)
    }

    /// Fails with [`Error::Version`] if a volume has a format that this build cannot read. Damage is not reported. It
    /// changes nothing.
    pub fn check_formats(&self) -> Result<()> {
        for volume in layout::children(&self.root)? {
            let directory = self.root.join(volume);
            let results = [Label::read(&directory).map(drop), Entry::default().inspect(&directory)];
            for result in results {
                if matches!(result, Err(Error::Version { .. })) {
                    return result;
                }
            }
        }
        Ok(())
    }

    /// Compares a replica with its checksums. Returns the number of regions whose difference may come from an
    /// interrupted write, or `None` without checksums. Fails with [`Error::Corrupt`] at any other difference, and with
    /// [`Error::InUse`] while the volume is open.
    pub fn verify(&self, volume: &str) -> Result<Option<u64>> {
        let directory = layout::child(&self.root, volume)?;
        let (_lock, replica) = (Lock::take(&directory)?, directory.join(REPLICA));
        let mut image = Image::open(&replica, Metadata::read(&replica)?.size_bytes, Access::Read)?;
        if !image.has_checksums()? {
            return Ok(None);
        }
        image.stale = Bitmap::open(&replica, image.size_bytes)?.marked();
        let mut doubtful = 0;
        for region in image.allocated()?.iter() {
            image.read(image.region(region))?;
            doubtful += u64::from(image.is_doubtful(region)?);
        }
        Ok(Some(doubtful))
    }

    /// Stores a volume's label, unless it is unchanged or the volume has no replica or snapshot here.
    pub fn set_label(&self, volume: &str, label: &Label) -> Result<()> {
        let directory = layout::child(&self.root, volume)?;
        if Label::read(&directory)?.as_ref() == Some(label) {
            return Ok(());
        }
        // A deletion may just have removed the label. A new one would keep the directory for good.
        if !layout::has_data(&directory)? {
            return Ok(());
        }
        label.write(&directory)
    }

    /// Deletes a volume's replica and snapshots. Fails with [`Error::InUse`] while it is open.
    pub fn delete(&self, volume: &str) -> Result<()> {
        self.open(volume)?.delete()
    }

    /// Creates and returns the directory in which to build an image for [`Self::import_snapshot`].
    pub fn restore_directory(&self) -> Result<PathBuf> {
        let directory = self.root.join(RESTORE);
        layout::create(&directory).map(|()| directory)
    }

    /// Moves a raw image into the store, as the snapshot for a seed without a volume. A failure may delete the image.
    ///
    /// The volume that is named `id` takes the image over instead of copying it, and so does one for which a copy has
    /// no room. The snapshot is then gone.
    pub fn import_snapshot(&self, id: &str, image: &Path) -> Result<()> {
        let imports = self.root.join(IMPORTS);
        let target = layout::child(&imports, id)?;
        if layout::exists(&target)? {
            return Err(Error::Exists(target));
        }
        let size_bytes = DataFile::open(image.into(), Access::Read)?.length()?;
        check_size(size_bytes)?;
        let staging = Staging::new(imports.join(format!(".{id}")))?;
        fs::rename(image, staging.path().join(IMAGE)).context("move", image)?;
        let image = Image::open(staging.path(), size_bytes, Access::Write)?;
        image.extend(size_bytes)?;
        image.store_all_checksums()?;
        snapshot::publish(&image, staging, 0, &target)
    }

    /// Deletes an imported snapshot, finished or not. Volumes that were created from it are not affected.
    pub fn delete_import(&self, id: &str) -> Result<()> {
        let imports = self.root.join(IMPORTS);
        layout::remove_all(&layout::child(&imports, id)?)?;
        layout::remove_all(&imports.join(format!(".{id}")))
    }
}
