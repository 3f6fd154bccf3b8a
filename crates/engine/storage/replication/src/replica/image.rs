//! An open image: the order in which its metadata, its bitmap and its data become durable.

use crate::metadata::Metadata;
use crate::{Disk, DiskError, Regions, wire};

pub(super) struct Image {
    pub metadata: Metadata,
    pub marked: Regions,
    /// See [`wire::Opened::applied`].
    pub applied: u64,
    /// Whether the disk may hold other metadata, because a save failed.
    unsaved: bool,
}

impl Image {
    pub fn load(disk: &mut impl Disk, boot_id: &str) -> Result<Option<Self>, DiskError> {
        let Some(bytes) = disk.load()? else { return Ok(None) };
        let mut metadata: Metadata = wire::decode(&bytes)
            .map_err(|error| DiskError::Io(format!("failed to read the replica's metadata: {error}")))?;
        let marked = disk.marked()?;
        let rebooted = metadata.boot_id != boot_id;
        if rebooted && !marked.is_empty() && !mutated!("ignore-reboot") {
            metadata.holds = None;
        }
        metadata.boot_id = boot_id.to_owned();
        Ok(Some(Self {
            metadata,
            marked,
            applied: 0,
            unsaved: rebooted,
        }))
    }

    /// Changes the metadata, and returns once it is durable.
    pub fn update(&mut self, disk: &mut impl Disk, change: impl FnOnce(&mut Metadata)) -> Result<(), DiskError> {
        let mut next = self.metadata.clone();
        change(&mut next);
        if self.unsaved || next != self.metadata {
            self.unsaved = true;
            disk.save(&wire::encode(&next))?;
            self.unsaved = false;
            self.metadata = next;
        }
        Ok(())
    }

    pub fn mark(&mut self, disk: &mut impl Disk, regions: impl Iterator<Item = u64>) -> Result<(), DiskError> {
        let new: Regions = regions.filter(|region| !self.marked.contains(*region)).collect();
        if !new.is_empty() && !mutated!("volatile-bitmap") {
            disk.mark(&new)?;
        }
        self.marked.merge(&new);
        Ok(())
    }

    /// Flushes the data. A failed flush loses writes like a power cut, although the next one may succeed.
    pub fn flush(&mut self, disk: &mut impl Disk) -> Result<(), DiskError> {
        let result = disk.flush();
        if result.is_err() && !mutated!("retry-flush") {
            self.metadata.holds = None;
            self.unsaved = true;
            self.update(disk, |_| {})?;
        }
        result
    }

    pub fn checkpoint(&mut self, disk: &mut impl Disk, keep: &Regions, degraded: bool) -> Result<(), DiskError> {
        let clean = self.marked.without(keep);
        self.update(disk, |metadata| {
            if metadata.complete && !mutated!("never-confirm") {
                metadata.confirmed = metadata.stamp();
            }
            if !degraded {
                metadata.missed = Regions::default();
                metadata.missed_since = metadata.stamp();
            } else if !mutated!("forget-missed") {
                metadata.missed.merge(&clean);
            }
        })?;
        if clean.is_empty() {
            return Ok(());
        }
        self.marked = self.marked.without(&clean);
        disk.unmark(&clean)
    }
}
