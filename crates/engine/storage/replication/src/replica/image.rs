//! An open image: the order in which its metadata, its bitmap and its data become durable.

use crate::metadata::Metadata;
use crate::{Disk, DiskError, Regions, wire};

#[derive(Clone, Hash)]
pub(super) struct Image {
    pub metadata: Metadata,
    pub marked: Regions,
    /// See [`wire::Opened::applied`].
    pub applied: u64,
    /// The last epoch in which the image may have been written in this boot.
    pub written_in: Option<u64>,
    /// Whether the disk has the content from before the running or interrupted resync.
    pub has_fallback: bool,
    /// Whether the disk may hold other metadata, because a save failed.
    unsaved: bool,
}

impl Image {
    /// Opens an image whose sync has failed. Like one on a rebooted host, it no longer has any writer's unflushed data.
    pub(crate) fn reopen(disk: &mut impl Disk) -> Result<(), DiskError> {
        disk.reopen(&|stored| match wire::decode(&stored) {
            Ok(metadata) if !mutated!("reopen-intact") => wire::encode(&Metadata {
                holds: None,
                ..metadata
            }),
            _ => stored,
        })
    }

    pub(crate) fn load(disk: &mut impl Disk, boot_id: &str) -> Result<Option<Self>, DiskError> {
        let Some(bytes) = disk.load()? else { return Ok(None) };
        let mut metadata: Metadata = wire::decode(&bytes)
            .map_err(|error| DiskError::Io(format!("failed to read the replica's metadata: {error}")))?;
        let marked = disk.marked()?;
        let rebooted = metadata.boot_id != boot_id;
        if rebooted && !marked.is_empty() && !mutated!("ignore-reboot") {
            metadata.holds = None;
        }
        Ok(Some(Self {
            written_in: (!rebooted && metadata.active > 0).then_some(metadata.active),
            metadata,
            marked,
            applied: 0,
            has_fallback: false,
            unsaved: rebooted,
        }))
    }

    /// Changes the metadata, and returns once it is durable.
    pub(crate) fn update(&mut self, disk: &mut impl Disk, change: impl FnOnce(&mut Metadata)) -> Result<(), DiskError> {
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

    pub(crate) fn mark(&mut self, disk: &mut impl Disk, regions: impl Iterator<Item = u64>) -> Result<(), DiskError> {
        let new: Regions = regions.filter(|region| !self.marked.contains(*region)).collect();
        if !new.is_empty() && !mutated!("volatile-bitmap") {
            disk.mark(&new)?;
        }
        self.marked.merge(&new);
        Ok(())
    }

    /// Flushes the data. A failed flush loses writes like a power cut, although the next one may succeed.
    pub(crate) fn flush(&mut self, disk: &mut impl Disk) -> Result<(), DiskError> {
        let result = disk.flush();
        if result.is_err() && !mutated!("retry-flush") {
            self.metadata.holds = None;
            self.unsaved = true;
            self.update(disk, |_| {})?;
        }
        result
    }

    /// Keeps the flushed content of a complete image. Call it before the image is saved as incomplete.
    pub(crate) fn keep_fallback(&mut self, disk: &mut impl Disk) -> Result<(), DiskError> {
        // After a failed save the disk may know the image as incomplete, and the old fallback as its only whole state.
        self.update(disk, |_| {})?;
        if !mutated!("reuse-fallback") {
            disk.drop_fallback()?;
        }
        if !disk.has_fallback() && !mutated!("no-fallback") {
            // Without space for it, redundancy matters more.
            let _ = disk.keep_fallback();
        }
        self.has_fallback = disk.has_fallback();
        Ok(())
    }

    /// Deletes the fallback of a complete image, and notes whether an incomplete one still has its own.
    pub(crate) fn review_fallback(&mut self, disk: &mut impl Disk) -> Result<(), DiskError> {
        self.has_fallback = disk.has_fallback();
        if self.has_fallback && self.metadata.complete && !mutated!("reuse-fallback") {
            self.update(disk, |_| {})?;
            disk.drop_fallback()?;
            self.has_fallback = false;
        }
        Ok(())
    }

    /// Undoes an unfinished resync. That has changed neither the stamp nor the write set of the last active epoch.
    pub(crate) fn revert(&mut self, disk: &mut impl Disk) -> Result<(), DiskError> {
        self.update(disk, |metadata| metadata.holds = None)?;
        if !mutated!("skip-revert") {
            let reverted = disk.revert();
            self.marked = disk.marked()?;
            reverted?;
        }
        self.applied = 0;
        self.update(disk, |metadata| metadata.complete = true)?;
        // The next record repeats it after a failure.
        let _ = self.review_fallback(disk);
        Ok(())
    }

    pub(crate) fn checkpoint(&mut self, disk: &mut impl Disk, keep: &Regions, degraded: bool) -> Result<(), DiskError> {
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
