//! One volume's replica, snapshots and exports, as the protocol's [`Disk`].

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use engenho_replication::{Disk, DiskError, Regions, Seed, SnapshotReport};

use crate::data_file::Access;
use crate::error::{Error, Result, optional};
use crate::image::{Content, Image, check_size, regions_of};
use crate::layout::{self, IMAGE, IMPORTS, Lock, REPLICA, SCRATCH, SNAPSHOTS, Staging};
use crate::metadata::Metadata;
use crate::replica::{Failure, Replica};
use crate::snapshot::{self, ImageCopy};

/// An unfinished snapshot or export.
#[derive(Debug)]
struct Job {
    id: String,
    copy: ImageCopy,
    /// `None` for an export.
    cut: Option<u64>,
    /// The regions of an export that are yet to be verified, because its reader ignores the checksums.
    unverified: Regions,
}

impl Job {
    fn step(&mut self, source: &Image) -> Result<bool> {
        if self.copy.step(source)? {
            return Ok(true);
        }
        let Some(region) = self.unverified.iter().next() else {
            return Ok(false);
        };
        self.unverified.remove(region);
        self.copy.image.read(self.copy.image.region(region)).map(|_| true)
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
    snapshot_problem: Option<String>,
    has_news: bool,
    /// Last, so that it is released after the unfinished copies are deleted.
    lock: Option<Lock>,
}

impl VolumeDisk {
    pub(crate) fn open(root: &Path, volume: &str) -> Result<Self> {
        let directory = layout::child(root, volume)?;
        let mut disk = Self {
            root: root.into(),
            failure: Failure::new(directory.join(REPLICA))?,
            directory,
            replica: None,
            jobs: Vec::new(),
            jobs_started: 0,
            exports: BTreeMap::new(),
            snapshot_problem: None,
            has_news: false,
            lock: None,
        };
        disk.lock()?;
        Ok(disk)
    }

    /// Returns true while [`Self::work`] should be called.
    pub fn has_work(&self) -> bool {
        self.has_news || !self.jobs.is_empty() || self.replica.as_ref().is_some_and(Replica::has_work)
    }

    /// Copies or checksums one region. Returns true if a snapshot or export finished or failed since the last call.
    pub fn work(&mut self) -> bool {
        match (&self.replica, self.jobs.first_mut()) {
            (Some(replica), Some(job)) => match job.step(&replica.image) {
                Ok(true) => {}
                outcome => self.end_job(0, outcome.map(drop).map_err(|error| error.to_string())),
            },
            // A failure leaves a region marked, which is safe.
            (Some(_), None) => drop(self.with_replica(Replica::work)),
            (None, _) => {}
        }
        std::mem::take(&mut self.has_news)
    }

    /// Announces a read without waiting for it, so that the disk can work on several at once.
    pub fn prefetch(&self, offset: u64, length: u64) {
        if let (Some(replica), Ok(length)) = (&self.replica, length.min(engenho_replication::IO_BYTES_MAX).try_into()) {
            replica.image.data.prefetch(offset, length);
        }
    }

    /// Starts to write the unflushed data without waiting for it, so that the next flush is shorter.
    pub fn start_writeback(&self) {
        if let Some(replica) = &self.replica {
            replica.image.data.start_writeback();
        }
    }

    /// Returns why the latest snapshot failed, if it did.
    pub fn snapshot_problem(&self) -> Option<&str> {
        self.snapshot_problem.as_deref()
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
                })?,
            None => return Err(Error::NotFound(self.directory.join(REPLICA))),
        };
        Ok(self.replica.insert(replica))
    }

    /// Runs an operation on the replica, and closes it for good if an fsync fails.
    fn with_replica<T>(&mut self, operation: impl FnOnce(&mut Replica) -> Result<T>) -> Result<T> {
        let result = self.open_replica().and_then(operation);
        if let Err(error @ Error::Sync { .. }) = &result {
            self.failure.set();
            self.replica = None;
            self.abandon_jobs(error);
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

    /// Changes the image. An unfinished copy that fails, or whose space the write needs, is abandoned.
    fn change(&mut self, offset: u64, length: u64, content: Content) -> Result<()> {
        let range = self.with_replica(|replica| replica.image.range(offset, length))?;
        for index in (0..self.jobs.len()).rev() {
            if let Some(replica) = &self.replica
                && let Err(error) = self.jobs[index].copy.preserve(&replica.image, regions_of(&range))
            {
                self.end_job(index, Err(error.to_string()));
            }
        }
        match self.with_replica(|replica| replica.write(range.clone(), content)) {
            Err(Error::Full) if !self.jobs.is_empty() => {
                self.abandon_jobs(&Error::Full);
                self.with_replica(|replica| replica.write(range, content))
            }
            written => written,
        }
    }

    fn open_seed(&self, seed: &Seed) -> Result<Image> {
        let parent = if seed.volume.is_empty() || self.root.join(&seed.volume) == self.directory {
            self.root.join(IMPORTS)
        } else {
            layout::child(&self.root, &seed.volume)?.join(SNAPSHOTS)
        };
        Ok(snapshot::open(&layout::child(&parent, &seed.snapshot)?)?.0)
    }

    fn create_replica(&mut self, seed: Option<&Seed>, metadata: &Metadata) -> Result<()> {
        check_size(metadata.size_bytes)?;
        let source = seed.map(|seed| self.open_seed(seed)).transpose()?;
        if source
            .as_ref()
            .is_some_and(|source| source.size_bytes > metadata.size_bytes)
        {
            return Err(Error::Size(metadata.size_bytes));
        }
        layout::create(&self.directory)?;
        let target = self.directory.join(REPLICA);
        if self.has_replica()? {
            return Err(Error::Exists(target));
        }
        let directory = self.directory.join(SCRATCH).join(REPLICA);
        let (image, staging) = if let Some(source) = source {
            let mut copy = ImageCopy::start(&source, directory)?;
            while copy.step(&source)? {}
            (copy.image, copy.staging)
        } else {
            let staging = Staging::new(directory)?;
            (
                Image::open(staging.path(), metadata.size_bytes, Access::Create)?,
                staging,
            )
        };
        Replica::format(staging.path(), &image, metadata)?;
        staging.publish(&target)
    }

    /// Deletes a replica or snapshot, and the volume's directory with the last of them.
    fn retire(&mut self, directory: &Path) -> Result<()> {
        if !self.lock()? {
            return Ok(());
        }
        layout::retire(directory, &self.directory.join(SCRATCH))?;
        if !self.has_replica()? && layout::children(&self.directory.join(SNAPSHOTS))?.is_empty() {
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
        Ok(self.create_replica(
            seed,
            &Metadata {
                size_bytes,
                payload: metadata.into(),
            },
        )?)
    }

    fn remove(&mut self) -> Result<(), DiskError> {
        self.jobs.clear();
        self.exports.clear();
        self.replica = None;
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
        let started = self.start_job(id, Some(cut));
        self.snapshot_problem = started
            .as_ref()
            .err()
            .map(|error| format!("failed to start snapshot {id}: {error}"));
        Ok(started?)
    }

    fn delete_snapshot(&mut self, id: &str) -> Result<(), DiskError> {
        self.jobs.retain(|job| job.id != id || job.cut.is_none());
        self.snapshot_problem = None;
        Ok(self.retire(&layout::child(&self.directory.join(SNAPSHOTS), id)?)?)
    }
}
