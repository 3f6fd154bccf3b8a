//! One volume's replica, snapshots and exports, as the protocol's [`Disk`].

mod copy_on_write;
pub(crate) mod flush;
pub(crate) mod incoming;
mod room;
mod seed;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_replication::{Disk, DiskError, IO_BYTES_MAX, Regions, Seed, SnapshotReport};

use crate::chains::{Registry, SharedChains};
use crate::data_file::Access;
use crate::error::{Error, Result, optional};
use crate::image::{Content, Image, check_size, regions_of};
use crate::layer::Role;
use crate::layout::{self, IMAGE, Lock, REPLICA, SCRATCH, SNAPSHOTS, Staging};
use crate::metadata::Metadata;
use crate::reader::{NoPeers, Repairer};
use crate::replica::{Failure, Replica};
use crate::snapshot::{self, ImageCopy};
use crate::view::View;

/// An unfinished snapshot or export.
#[derive(Debug)]
struct Job {
    id: String,
    copy: ImageCopy,
    /// `None` for an export.
    cut: Option<u64>,
    /// The regions of an export that are yet to be verified, because its reader ignores the checksums.
    unverified: Regions,
    /// While an export has bad blocks, the end of its wait for their repair.
    waits_until: Option<Instant>,
    /// The regions with those blocks.
    damaged: Regions,
}

impl Job {
    fn is_waiting(&self) -> bool {
        self.unverified.is_empty() && self.waits_until.is_some_and(|until| Instant::now() < until)
    }

    /// Returns false once the copy is complete. Adds the regions in which it finds bad blocks to `damage`.
    fn step(&mut self, source: &Image, repair_wait: Duration, damage: &mut Regions) -> Result<bool> {
        if self.copy.step(source)? {
            return Ok(true);
        }
        let image = &self.copy.image;
        let Some(region) = self.unverified.iter().next() else {
            let mut overdue = self.damaged.iter();
            return overdue
                .try_for_each(|region| image.read(image.region(region)).map(drop))
                .map(|()| false);
        };
        self.unverified.remove(region);
        match image.read(image.region(region)) {
            Ok(_) if self.damaged.contains(region) => self.damaged.remove(region),
            Ok(_) => return Ok(true),
            Err(Error::Corrupt { .. }) if self.damaged.contains(region) => return Ok(true),
            Err(Error::Corrupt { .. }) => {
                self.damaged.insert(region);
                damage.insert(region);
            }
            Err(error) => return Err(error),
        }
        self.waits_until = (!self.damaged.is_empty()).then(|| Instant::now() + repair_wait);
        Ok(true)
    }
}

/// One volume's storage on this host. It is locked against other users for as long as it has files.
#[derive(Debug)]
pub struct VolumeDisk {
    root: PathBuf,
    directory: PathBuf,
    replica: Option<Replica>,
    failure: Failure,
    jobs: Vec<Job>,
    jobs_started: u64,
    /// Finished exports, and the reasons of failed ones.
    exports: BTreeMap<String, Result<Staging, String>>,
    /// Views, and the reasons of those that were given up.
    views: BTreeMap<String, Result<View, String>>,
    chains: SharedChains,
    registry: Registry,
    allows_layers: bool,
    is_merge_paused: bool,
    /// Whether the replica was written since the last review.
    has_changed: bool,
    /// See [`Self::take_damage`].
    damage: Regions,
    repair_wait: Duration,
    repairer: Box<dyn Repairer>,
    /// The region at which the last copy of a seed failed.
    bad_seed_region: Option<u64>,
    snapshot_problem: Option<String>,
    lost_snapshots: Vec<(String, String)>,
    merge_problem: Option<String>,
    fallback_problem: Option<String>,
    has_news: bool,
    /// Last, so that it is released after the unfinished copies are deleted.
    lock: Option<Lock>,
}

impl VolumeDisk {
    pub(crate) fn open(root: &Path, volume: &str, registry: Registry) -> Result<Self> {
        let directory = layout::child(root, volume)?;
        let mut disk = Self {
            root: root.into(),
            failure: Failure::new(directory.join(REPLICA))?,
            chains: registry.resume(&directory),
            registry,
            directory,
            replica: None,
            jobs: Vec::new(),
            jobs_started: 0,
            exports: BTreeMap::new(),
            views: BTreeMap::new(),
            allows_layers: false,
            is_merge_paused: false,
            has_changed: false,
            damage: Regions::default(),
            repair_wait: Duration::ZERO,
            repairer: Box::new(NoPeers),
            bad_seed_region: None,
            snapshot_problem: None,
            lost_snapshots: Vec::new(),
            merge_problem: None,
            fallback_problem: None,
            has_news: false,
            lock: None,
        };
        disk.lock()?;
        Ok(disk)
    }

    /// Returns true while [`Self::work`] should be called.
    pub fn has_work(&self) -> bool {
        self.has_news
            || self.jobs.iter().any(|job| !job.is_waiting())
            || self.replica.as_ref().is_some_and(Replica::has_work)
            || self.has_merge_work()
    }

    /// Copies, merges or checksums a little. Returns true if a copy finished or failed since the last call.
    pub fn work(&mut self) -> bool {
        match (&self.replica, self.jobs.iter().position(|job| !job.is_waiting())) {
            (Some(replica), Some(index)) => {
                match self.jobs[index].step(&replica.image, self.repair_wait, &mut self.damage) {
                    Ok(true) => {}
                    outcome => self.end_job(index, outcome.map(drop).map_err(|error| error.to_string())),
                }
            }
            (Some(replica), None) if replica.has_work() => {
                // A failure leaves a region marked, which is safe.
                let _ = self.with_replica(Replica::work);
                if let (Some(replica), Some(chain)) = (&self.replica, &mut self.chains.lock().live) {
                    chain.base.stale = replica.image.stale.clone();
                }
            }
            _ => self.merge(),
        }
        std::mem::take(&mut self.has_news)
    }

    /// Sets the time for which an export waits for each repair of its [damage](Self::take_damage), before it fails.
    pub fn wait_for_repairs(&mut self, wait: Duration) {
        self.repair_wait = wait;
    }

    /// Returns true if closing the files loses nothing, and leaves no work undone. Never waits for a disk.
    pub fn is_idle(&self) -> bool {
        // A reader of a snapshot holds this lock during its I/O.
        let chains = self.chains.try_lock();
        chains.is_some_and(|mut chains| !chains.all().any(|chain| chain.has_work()))
            && !self.has_news
            && !self.replica.as_ref().is_some_and(Replica::has_work)
            && !self.is_merge_paused
            && self.jobs.is_empty()
            && self.exports.is_empty()
            && self.views.is_empty()
    }

    /// Closes all files. Unlike after a drop, the snapshots still give way on a full disk.
    pub fn suspend(self) {
        self.registry.suspend(&self.directory, &self.chains);
    }

    /// Announces a read without waiting for it, so that the disk can work on several at once.
    pub fn prefetch(&self, offset: u64, length: u64) {
        if let (Some(replica), Ok(length)) = (&self.replica, length.min(IO_BYTES_MAX).try_into()) {
            replica.image.data.prefetch(offset, length);
        }
    }

    /// Starts to write the unflushed data without waiting for it, so that the next flush is shorter.
    pub fn start_writeback(&self) {
        if let Some(replica) = &self.replica {
            replica.image.data.start_writeback();
        }
    }

    /// Clears the marks that only speed up scattered writes, so that the next process has less to compare.
    pub fn clear_spare_marks(&mut self) {
        if self.replica.is_some() {
            // A failure leaves regions marked, which is safe.
            let _ = self.with_replica(Replica::clear_spare_marks);
        }
    }

    /// Returns why the latest snapshot failed, or why the space of a deleted one cannot be freed.
    pub fn snapshot_problem(&self) -> Option<&str> {
        self.snapshot_problem.as_deref().or(self.merge_problem.as_deref())
    }

    /// Starts a temporary snapshot, unless one with this ID exists. It lasts no longer than the replica and this value.
    pub fn take_export(&mut self, id: &str) -> Result<()> {
        if self.export(id).is_ok() {
            return Ok(());
        }
        self.exports.remove(id);
        self.start_job(id, None)
    }

    /// Returns the raw image of an export once it is finished. The caller may change it.
    pub fn export(&self, id: &str) -> Result<Option<PathBuf>> {
        match self.exports.get(id) {
            Some(Ok(staging)) => Ok(Some(staging.path().join(IMAGE))),
            Some(Err(reason)) => Err(Error::Abandoned(reason.clone())),
            None if self.jobs.iter().any(|job| job.id == id && job.cut.is_none()) => Ok(None),
            None => Err(Error::Abandoned(
                "the copy was cancelled, or the data path restarted".into(),
            )),
        }
    }

    /// Deletes an export, if it exists.
    pub fn drop_export(&mut self, id: &str) -> Result<()> {
        self.jobs.retain(|job| job.id != id || job.cut.is_some());
        self.exports
            .remove(id)
            .and_then(Result::ok)
            .map_or(Ok(()), |staging| layout::remove_all(staging.path()))
    }

    /// Takes the lock. Returns false if the volume has no directory.
    fn lock(&mut self) -> Result<bool> {
        if self.lock.is_none() {
            self.lock = optional(Lock::take(&self.directory))?;
            if self.lock.is_some() {
                // Leftovers only waste space.
                let _ = layout::remove_all(&self.directory.join(SCRATCH));
            }
        }
        Ok(self.lock.is_some())
    }

    fn has_replica(&mut self) -> Result<bool> {
        Ok(self.replica.is_some() || (self.lock()? && layout::exists(&self.directory.join(REPLICA))?))
    }

    fn open_replica(&mut self) -> Result<&mut Replica> {
        let replica = match self.replica.take() {
            Some(replica) => replica,
            None if self.has_replica()? => self
                .failure
                .check()
                .and_then(|()| Replica::open(self.directory.join(REPLICA)))
                .map_err(|error| match error {
                    Error::NotFound(path) => Error::Damaged {
                        path,
                        reason: "it does not exist",
                    },
                    other => other,
                })
                .and_then(|replica| self.chains.lock().reopen_live().map(|()| replica))?,
            None => return Err(Error::NotFound(self.directory.join(REPLICA))),
        };
        Ok(self.replica.insert(replica))
    }

    /// Runs an operation on the replica, and closes it until [`Disk::reopen`] if an fsync fails.
    fn with_replica<T>(&mut self, operation: impl FnOnce(&mut Replica) -> Result<T>) -> Result<T> {
        let result = self.open_replica().and_then(operation);
        if let Err(error @ Error::Sync { .. }) = &result {
            self.failure.set();
            self.replica = None;
            self.abandon_jobs(error);
            self.views.values_mut().for_each(|view| *view = Err(error.to_string()));
        }
        result
    }

    fn start_job(&mut self, id: &str, cut: Option<u64>) -> Result<()> {
        self.jobs_started += 1;
        let directory = self.directory.join(SCRATCH).join(self.jobs_started.to_string());
        let job = self.with_replica(|replica| {
            let unverified = if cut.is_none() {
                replica.image.allocated()?
            } else {
                Regions::default()
            };
            Ok(Job {
                id: id.into(),
                copy: ImageCopy::start(&replica.image, directory)?,
                cut,
                unverified,
                waits_until: None,
                damaged: Regions::default(),
            })
        })?;
        self.jobs.push(job);
        Ok(())
    }

    fn end_job(&mut self, index: usize, outcome: Result<(), String>) {
        let Job { id, copy, cut, .. } = self.jobs.remove(index);
        self.has_news = true;
        if let Some(cut) = cut {
            let target = self.directory.join(SNAPSHOTS).join(&id);
            let publish =
                |()| snapshot::publish(&copy.image, copy.staging, cut, &target).map_err(|error| error.to_string());
            self.snapshot_problem = outcome
                .and_then(publish)
                .err()
                .map(|reason| format!("failed to take snapshot {id}: {reason}"));
        } else {
            // The sync reveals writeback errors.
            let synced = outcome.and_then(|()| copy.image.data.sync().map_err(|error| error.to_string()));
            self.exports.insert(id, synced.map(|()| copy.staging));
        }
    }

    fn abandon_jobs(&mut self, error: &Error) {
        while !self.jobs.is_empty() {
            self.end_job(0, Err(error.to_string()));
        }
    }

    /// Changes the image. A copy that fails is given up, as is one whose space is needed.
    fn change(&mut self, offset: u64, length: u64, content: Content) -> Result<()> {
        let range = self.with_replica(|replica| replica.image.range(offset, length))?;
        self.has_changed = true;
        if self.has_dependents() || (matches!(content, Content::Sparse(_)) && !self.jobs.is_empty()) {
            self.with_replica(|replica| replica.check_marked(&range))?;
            let changed = match content {
                // A resync or repair brings a whole region. Most of it is usually here already.
                Content::Sparse(data) => self.mend(&range, data)?,
                _ => vec![range.clone()],
            };
            if !(planted!("discard-unpreserved") && matches!(content, Content::Zeros)) {
                self.preserve(&changed)?;
            }
        }
        for index in (0..self.jobs.len()).rev() {
            if let Some(replica) = &self.replica
                && let Err(error) = self.jobs[index].copy.preserve(&replica.image, regions_of(&range))
            {
                self.end_job(index, Err(error.to_string()));
            }
        }
        // Another volume may have made room since the refusal.
        let mut may_retry = true;
        loop {
            match self.with_replica(|replica| replica.write(range.clone(), content)) {
                Err(Error::Full) if self.take_space_back(length) || std::mem::take(&mut may_retry) => {}
                written => return written,
            }
        }
    }

    fn create_replica(&mut self, seed: Option<&Seed>, metadata: &Metadata) -> Result<()> {
        check_size(metadata.size_bytes)?;
        layout::create(&self.directory)?;
        let target = self.directory.join(REPLICA);
        if self.has_replica()? {
            return Err(Error::Exists(target));
        }
        let directory = self.directory.join(SCRATCH).join(REPLICA);
        let (image, staging, import) = if let Some(seed) = seed {
            let copied = self.copy_seed(seed, directory, metadata.size_bytes);
            copied.inspect_err(|_| drop(self.remove_if_empty()))?
        } else {
            let staging = Staging::new(directory)?;
            let image = Image::open(staging.path(), metadata.size_bytes, Access::Create)?;
            (image, staging, None)
        };
        Replica::format(staging.path(), &image, metadata)?;
        staging.publish(&target)?;
        import.map_or(Ok(()), |import| layout::remove_all(&import))
    }

    /// Deletes a replica or snapshot, and the volume's directory with the last of them.
    fn retire(&mut self, directory: &Path) -> Result<()> {
        if !self.lock()? {
            return Ok(());
        }
        layout::retire(directory, &self.directory.join(SCRATCH))?;
        self.remove_if_empty()
    }

    /// Deletes the deleted replicas that no snapshot needs any more.
    fn remove_unneeded_images(&mut self) -> Result<()> {
        let unneeded = Vec::from_iter(self.chains.lock().retired.extract_if(.., |chain| chain.is_empty()));
        for chain in unneeded {
            let directory = chain.directory.clone();
            drop(chain);
            self.retire(&directory)?;
        }
        Ok(())
    }

    fn remove_if_empty(&mut self) -> Result<()> {
        if self.replica.is_none() && !layout::has_data(&self.directory)? {
            // The directory may hold an operator's files, such as a rescued image. It then stays.
            layout::remove_all(&self.directory.join(SCRATCH))?;
            let _ = std::fs::remove_file(self.directory.join(layout::LABEL));
            let _ = std::fs::remove_dir(self.directory.join(SNAPSHOTS));
            let _ = std::fs::remove_dir(&self.directory);
            self.lock = None;
        }
        Ok(())
    }

    /// Deletes the replica and every snapshot.
    pub(crate) fn delete(mut self) -> Result<()> {
        if !self.lock()? {
            return Err(Error::NotFound(self.directory));
        }
        for directory in layout::retired(&self.directory)? {
            self.retire(&directory)?;
        }
        self.retire(&self.directory.join(SNAPSHOTS))?;
        self.retire(&self.directory.join(REPLICA))
    }
}

impl Disk for VolumeDisk {
    fn load(&mut self) -> Result<Option<Vec<u8>>, DiskError> {
        Ok(if self.has_replica()? {
            Some(self.with_replica(Replica::metadata)?.payload)
        } else {
            None
        })
    }

    fn save(&mut self, metadata: &[u8]) -> Result<(), DiskError> {
        Ok(self.with_replica(|replica| replica.update(|stored| stored.payload = metadata.into()))?)
    }

    fn create(&mut self, size_bytes: u64, seed: Option<&Seed>, metadata: &[u8]) -> Result<(), DiskError> {
        Ok(self.create_replica(seed, &Metadata::new(size_bytes, metadata.into()))?)
    }

    fn remove(&mut self) -> Result<(), DiskError> {
        self.jobs.clear();
        self.exports.clear();
        self.views.clear();
        // Snapshots may go on reading the image, and the checksums of marked regions do not count.
        self.clear_spare_marks();
        self.replica = None;
        if self.lock()? {
            self.chains.lock().retire_live()?;
        }
        self.retire(&self.directory.join(REPLICA))?;
        self.failure.is_set = false;
        Ok(())
    }

    fn grow(&mut self, size_bytes: u64) -> Result<(), DiskError> {
        Ok(self.with_replica(|replica| replica.grow(size_bytes))?)
    }

    fn read(&mut self, offset: u64, length: u64) -> Result<Bytes, DiskError> {
        Ok(self.with_replica(|replica| replica.image.read(replica.image.range(offset, length)?))?)
    }

    fn read_verified(&mut self, offset: u64, length: u64) -> Result<Bytes, DiskError> {
        Ok(self.with_replica(|replica| replica.read_from_medium(replica.image.range(offset, length)?))?)
    }

    fn is_doubtful(&mut self, region: u64) -> bool {
        self.with_replica(|replica| replica.image.is_doubtful(region))
            .unwrap_or(true)
    }

    fn prepare(&mut self, changes: &[(u64, u64)]) {
        if self.replica.is_some() && self.has_dependents() {
            // A trim queues gigabytes of discards. Copying for all before the first answer would pass for silence.
            let ranges = changes
                .iter()
                .filter(|(_, length)| *length <= IO_BYTES_MAX)
                .map(|(offset, length)| *offset..offset.saturating_add(*length));
            // After a failure, each write tries again and reports the error.
            let _ = self.preserve(&Vec::from_iter(ranges));
        }
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        Ok(self.change(offset, data.len() as u64, Content::Data(data))?)
    }

    fn discard(&mut self, offset: u64, length: u64) -> Result<(), DiskError> {
        Ok(self.change(offset, length, Content::Zeros)?)
    }

    fn replace(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        Ok(self.change(offset, data.len() as u64, Content::Sparse(data))?)
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        Ok(self.with_replica(Replica::flush)?)
    }

    fn has_failed(&mut self) -> bool {
        self.replica.is_none() && matches!(self.failure.check(), Err(Error::Failed(_)))
    }

    fn reopen(&mut self, amend: &dyn Fn(Vec<u8>) -> Vec<u8>) -> Result<(), DiskError> {
        if self.has_replica()? {
            self.failure.drop_cache()?;
            let directory = self.directory.join(REPLICA);
            let mut metadata = Metadata::recover(&directory)?;
            metadata.payload = amend(metadata.payload);
            metadata.save(&directory)?;
            self.failure.clear()?;
        }
        self.failure.is_set = false;
        Ok(())
    }

    fn allocated(&mut self) -> Result<Regions, DiskError> {
        Ok(self.with_replica(|replica| replica.image.allocated())?)
    }

    fn marked(&mut self) -> Result<Regions, DiskError> {
        Ok(self.with_replica(|replica| Ok(replica.marked()))?)
    }

    fn mark(&mut self, regions: &Regions) -> Result<(), DiskError> {
        Ok(self.with_replica(|replica| replica.mark(regions))?)
    }

    fn unmark(&mut self, regions: &Regions) -> Result<(), DiskError> {
        Ok(self.with_replica(|replica| replica.unmark(regions))?)
    }

    fn snapshots(&mut self) -> Result<Vec<SnapshotReport>, DiskError> {
        let mut reports = snapshot::list(&self.directory)?;
        if self.lock()? {
            self.chains.lock().discover()?;
            self.note_losses();
            self.remove_unneeded_images()?;
            reports.extend(self.chains.lock().snapshots());
        }
        reports.extend(self.jobs.iter().filter_map(|job| {
            Some(SnapshotReport {
                id: job.id.clone(),
                cut: job.cut?,
                size_bytes: job.copy.image.size_bytes,
                finished: false,
            })
        }));
        reports.sort_by(|left, right| left.id.cmp(&right.id));
        Ok(reports)
    }

    fn take_snapshot(&mut self, id: &str, cut: u64) -> Result<(), DiskError> {
        let target = layout::child(&self.directory.join(SNAPSHOTS), id)?;
        match self.snapshots()?.into_iter().find(|snapshot| snapshot.id == id) {
            Some(snapshot) if snapshot.cut == cut => return Ok(()),
            Some(snapshot) if snapshot.finished => return Err(Error::Exists(target).into()),
            _ => self.delete_snapshot(id)?,
        }
        let started = if self.allows_layers {
            self.add_layer(Role::Snapshot { id: id.into(), cut })
        } else {
            self.start_job(id, Some(cut))
        };
        self.snapshot_problem = started
            .as_ref()
            .err()
            .map(|error| format!("failed to start snapshot {id}: {error}"));
        Ok(started?)
    }

    fn delete_snapshot(&mut self, id: &str) -> Result<(), DiskError> {
        self.jobs.retain(|job| job.id != id || job.cut.is_none());
        self.snapshot_problem = None;
        let full_copy = layout::child(&self.directory.join(SNAPSHOTS), id)?;
        if self.lock()? {
            let mut chains = self.chains.lock();
            chains.discover()?;
            chains.find(id).map_or(Ok(()), |(chain, index)| chain.delete(index))?;
        }
        self.remove_unneeded_images()?;
        Ok(self.retire(&full_copy)?)
    }

    fn keep_fallback(&mut self) -> Result<(), DiskError> {
        Ok(self.add_fallback()?)
    }

    fn has_fallback(&mut self) -> bool {
        self.fallback_index().is_some()
    }

    fn revert(&mut self) -> Result<(), DiskError> {
        Ok(self.revert_to_fallback()?)
    }

    fn drop_fallback(&mut self) -> Result<(), DiskError> {
        Ok(self.delete_fallback()?)
    }
}
