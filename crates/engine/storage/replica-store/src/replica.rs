//! An open replica: the order of writes and syncs among its files.
//!
//! A region changes only while it is durably marked, and loses its mark only after its data and checksums are synced.
//! After a crash, the checksums of unmarked regions are therefore exact, and those of marked regions are computed again.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_replication::Regions;

use crate::bitmap::{self, Bitmap};
use crate::data_file::{Access, DataFile, is_zero};
use crate::error::{Context, Error, Result, optional};
use crate::extent::Blocks;
use crate::image::{Content, Image, regions_of};
use crate::layout::{self, CHECKSUMS, IMAGE};
use crate::metadata::{self, Metadata};
use crate::spare::SpareMarks;

const FAILURE: &str = "failure";
const FAILURE_BYTES: u64 = 64;
/// The least time between two flushes that look for the image. A stat makes the next write update the inode.
const PLACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which writes rely on a reading of ample free space.
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// The number of consecutive marked regions from which a writer counts as sequential.
const SEQUENTIAL_REGIONS_MIN: u64 = 4;
const AHEAD_REGIONS_MAX: usize = 64;

/// The record of a failed fsync.
///
/// Linux reports a writeback error once and marks the pages clean, so a second fsync would succeed without the data.
/// The replica is refused until its files have left the page cache, by a reboot or by [`Failure::drop_cache`]. The
/// protocol treats both as a loss of unflushed writes.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    directory: PathBuf,
    boot_id: Vec<u8>,
    pub is_set: bool,
}

impl Failure {
    pub(crate) fn new(directory: PathBuf) -> Result<Self> {
        let boot_id = foundation::boot::id().context("read", Path::new(foundation::boot::ID_PATH))?;
        Ok(Self {
            directory,
            boot_id: format!("{boot_id}\n").into_bytes(),
            is_set: false,
        })
    }

    /// Fails if an fsync failed since the boot, in any process.
    pub(crate) fn check(&self) -> Result<()> {
        let path = self.directory.join(FAILURE);
        let stored = optional(std::fs::read(&path).context("read", &path))?.unwrap_or_default();
        if self.is_set || stored.starts_with(&self.boot_id) {
            Err(Error::Failed(self.directory.clone()))
        } else {
            Ok(())
        }
    }

    /// Makes the replica's files read as they are on the medium.
    pub(crate) fn drop_cache(&self) -> Result<()> {
        for name in [IMAGE, CHECKSUMS, bitmap::FILE].into_iter().chain(metadata::FILES) {
            if let Some(file) = optional(DataFile::open(self.directory.join(name), Access::Write))? {
                // Dirty pages would stay.
                file.sync()?;
                file.evict(0..0);
            }
        }
        Ok(())
    }

    pub(crate) fn clear(&mut self) -> Result<()> {
        DataFile::open(self.directory.join(FAILURE), Access::Create)?.fill(0..FAILURE_BYTES)?;
        self.is_set = false;
        Ok(())
    }

    /// The file is not synced: it only has to last as long as the page cache.
    pub(crate) fn set(&mut self) {
        self.is_set = true;
        let _ =
            DataFile::open(self.directory.join(FAILURE), Access::Create).and_then(|file| file.write(0, &self.boot_id));
    }
}

/// The open files of a replica.
#[derive(Debug)]
pub(crate) struct Replica {
    directory: PathBuf,
    pub image: Image,
    bitmap: Bitmap,
    /// `None` after a failed save, which may have torn a copy.
    metadata: Option<Metadata>,
    unflushed: Regions,
    /// Stale regions that lose their mark once their checksums are computed.
    to_refresh: Regions,
    refreshed: Regions,
    /// Holes that are marked in the bitmap, although the caller has not asked for that yet.
    ahead: Regions,
    spare: SpareMarks,
    /// Whether a detached sync covers all of `unflushed`.
    is_syncing: bool,
    next_place_check: Instant,
    next_space_check: Instant,
}

impl Replica {
    /// Makes a durable replica of the image in `directory`.
    pub(crate) fn format(directory: &Path, image: &Image, metadata: &Metadata) -> Result<()> {
        image.extend(metadata.size_bytes)?;
        image.sync()?;
        Bitmap::create(directory, metadata.size_bytes)?;
        DataFile::open(directory.join(FAILURE), Access::Create)?.fill(0..FAILURE_BYTES)?;
        metadata.save(directory)
    }

    pub(crate) fn open(directory: PathBuf) -> Result<Self> {
        let metadata = Metadata::recover(&directory)?;
        let mut image = Image::open(&directory, metadata.size_bytes, Access::Write)?;
        let mut bitmap = Bitmap::open(&directory, metadata.size_bytes)?;
        if !image.has_checksums()? {
            // The image may have been edited, and nothing could tell that from the content of its snapshots.
            layout::remove_layers(&directory)?;
            bitmap.mark(&image.allocated()?)?;
            image.extend(metadata.size_bytes)?;
        }
        layout::sync(&directory)?;
        directory.parent().map_or(Ok(()), layout::sync)?;
        image.stale = bitmap.marked();
        let (unflushed, to_refresh, refreshed) = (image.stale.clone(), Regions::default(), Regions::default());
        Ok(Self {
            directory,
            image,
            bitmap,
            metadata: Some(metadata),
            unflushed,
            to_refresh,
            refreshed,
            ahead: Regions::default(),
            spare: SpareMarks::default(),
            is_syncing: false,
            next_place_check: Instant::now(),
            next_space_check: Instant::now(),
        })
    }

    pub(crate) fn metadata(&mut self) -> Result<Metadata> {
        // Metadata is saved by path. Beside another image, it would pass off stale data as current.
        self.image.data.check_in_place()?;
        let metadata = self
            .metadata
            .take()
            .map_or_else(|| Metadata::recover(&self.directory), Ok)?;
        self.image.size_bytes = metadata.size_bytes;
        Ok(self.metadata.insert(metadata).clone())
    }

    pub(crate) fn update(&mut self, change: impl FnOnce(&mut Metadata)) -> Result<()> {
        let mut metadata = self.metadata()?;
        change(&mut metadata);
        self.metadata = None;
        metadata.save(&self.directory)?;
        self.image.size_bytes = metadata.size_bytes;
        self.metadata = Some(metadata);
        Ok(())
    }

    pub(crate) fn grow(&mut self, size_bytes: u64) -> Result<()> {
        if size_bytes <= self.metadata()?.size_bytes {
            return Ok(());
        }
        self.image.extend(size_bytes)?;
        self.image.sync()?;
        self.bitmap.grow(size_bytes)?;
        self.update(|metadata| metadata.size_bytes = size_bytes)
    }

    /// Reads past the page cache. An unreadable sector counts as corrupt, because overwriting it repairs it.
    pub(crate) fn read_from_medium(&self, range: Range<u64>) -> Result<Bytes> {
        self.image.data.check_in_place()?;
        self.image.evict(&range);
        let read = self.image.read(range.clone());
        self.image.data.evict(range.clone());
        match read {
            Err(Error::Io { path, cause, .. }) if cause.raw_os_error() == Some(libc::EIO) => Err(Error::Corrupt {
                path,
                offset: range.start,
            }),
            read => read,
        }
    }

    /// Makes the content and its checksums durable, and the replica one that earlier releases refuse.
    pub(crate) fn prepare_layer(&mut self) -> Result<()> {
        if !planted!("layer-unflushed") {
            self.flush()?;
            self.image.sums.sync()?;
        }
        if self.metadata()?.is_layered {
            return Ok(());
        }
        self.update(|metadata| metadata.is_layered = true)
    }

    /// Returns true if the region is marked because the caller has asked for that.
    fn is_marked(&self, region: u64) -> bool {
        self.bitmap.contains(region) && !self.ahead.contains(region) && !self.spare.contains(region)
    }

    pub(crate) fn check_marked(&self, range: &Range<u64>) -> Result<()> {
        if regions_of(range).all(|region| self.is_marked(region)) {
            return Ok(());
        }
        Err(Error::Range {
            offset: range.start,
            length: range.end - range.start,
            bounds: "the marked regions",
        })
    }

    /// Writes blocks with the checksums that they once had. It may use the host's reserve.
    pub(crate) fn restore(&mut self, blocks: &Blocks) -> Result<()> {
        self.check_marked(&blocks.range)?;
        self.note_change(&blocks.range);
        self.image.store(blocks)
    }

    pub(crate) fn write(&mut self, range: Range<u64>, content: Content) -> Result<()> {
        let length = range.end - range.start;
        self.check_marked(&range)?;
        let needs_space = match content {
            Content::Data(_) => true,
            Content::Sparse(data) => !is_zero(data),
            Content::Zeros => false,
        };
        let now = Instant::now();
        if needs_space && self.next_space_check <= now {
            let headroom = self.image.data.require_room(|room| {
                Ok(room.admits_allocation(length) || room.admits_overwrite() && !self.image.has_hole(&range)?)
            })?;
            if headroom.is_ample() {
                self.next_space_check = now + SPACE_CHECK_INTERVAL;
            }
        }
        self.note_change(&range);
        self.image.write(range, content)
    }

    fn note_change(&mut self, range: &Range<u64>) {
        self.keep_marks(regions_of(range));
        self.unflushed.extend(regions_of(range));
        self.spare.note_write(range.end - range.start);
        self.is_syncing = false;
    }

    /// Returns the file to sync, if a flush would do that.
    pub(crate) fn begin_sync(&mut self) -> Option<DataFile> {
        self.is_syncing = !self.unflushed.is_empty();
        self.is_syncing.then(|| self.image.data.try_clone().ok())?
    }

    /// Notes that the sync has succeeded.
    pub(crate) fn end_sync(&mut self) {
        if std::mem::take(&mut self.is_syncing) {
            self.unflushed = Regions::default();
        }
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        // An fsync also succeeds on a deleted file.
        if self.next_place_check <= Instant::now() {
            self.image.data.check_in_place()?;
            self.next_place_check = Instant::now() + PLACE_CHECK_INTERVAL;
        }
        if !self.unflushed.is_empty() {
            self.image.sync_data()?;
            self.unflushed = Regions::default();
        }
        Ok(())
    }

    pub(crate) fn marked(&mut self) -> Regions {
        // The caller may rely on the marks that it sees.
        (self.to_refresh, self.refreshed) = Default::default();
        self.spare.hide_in(&self.bitmap.marked().without(&self.ahead))
    }

    pub(crate) fn mark(&mut self, regions: &Regions) -> Result<()> {
        self.keep_marks(regions.iter());
        let ahead = self.predict(regions);
        let holes = self.holes_around(regions).without(&ahead);
        let all = regions.iter().chain(ahead.iter()).chain(holes.iter());
        self.bitmap.mark(&all.collect())?;
        self.ahead.merge(&ahead);
        self.ahead = self.ahead.without(regions);
        self.spare.note_marked(regions, &holes);
        Ok(())
    }

    /// Returns the unmarked holes that a scattered writer may need next, if a sync is due anyway.
    fn holes_around(&mut self, regions: &Regions) -> Regions {
        let mut holes = Regions::default();
        for region in regions.iter().filter(|region| !self.bitmap.contains(*region)) {
            for other in self.spare.zone_to_survey(region) {
                let bytes = self.image.region(other);
                if !bytes.is_empty() && !self.bitmap.contains(other) && self.image.is_blank(&bytes).unwrap_or(false) {
                    holes.insert(other);
                }
            }
        }
        holes
    }

    /// Returns the regions that a sequential writer needs next, so that one sync marks them too.
    ///
    /// Only holes qualify, because a crash voids the checksums of marked regions. They are no more than the marked
    /// regions before them, which bounds the added work after a crash.
    fn predict(&self, regions: &Regions) -> Regions {
        let is_new = |region: &u64| !self.bitmap.contains(*region);
        let Some(last) = regions.iter().filter(is_new).last() else {
            return Regions::default();
        };
        let is_wanted = |region: &u64| regions.contains(*region) || self.is_marked(*region);
        let run = (0..=last).rev().take(AHEAD_REGIONS_MAX).take_while(is_wanted).count() as u64;
        if run < SEQUENTIAL_REGIONS_MIN {
            return Regions::default();
        }
        let holes = self.image.leading_holes(last + 1..last + 1 + run);
        holes.unwrap_or_default().filter(is_new).collect()
    }

    fn keep_marks(&mut self, regions: impl Iterator<Item = u64>) {
        for region in regions {
            self.to_refresh.remove(region);
            self.refreshed.remove(region);
        }
    }

    /// Clears marks. Stale regions must be read first, which is left to [`Self::work`].
    pub(crate) fn unmark(&mut self, regions: &Regions) -> Result<()> {
        // These were never written, so they need no sync. An idle replica must end up without marks.
        self.bitmap.unmark(&std::mem::take(&mut self.ahead))?;
        let marked = regions.iter().filter(|region| self.bitmap.contains(*region));
        let (stale, exact): (Regions, Regions) = marked.partition(|region| self.image.stale.contains(*region));
        self.to_refresh.merge(&stale);
        if exact.is_empty() {
            return Ok(());
        }
        self.keep_marks(exact.iter());
        if exact.iter().any(|region| self.unflushed.contains(region)) {
            self.flush()?;
        }
        let cleared = self.spare.keep(exact);
        self.clear_marks(&cleared)
    }

    /// Clears the marks of regions whose data is synced.
    fn clear_marks(&mut self, regions: &Regions) -> Result<()> {
        if regions.is_empty() {
            return Ok(());
        }
        self.image.sums.sync()?;
        self.bitmap.unmark(regions)
    }

    pub(crate) fn has_spare_marks(&self) -> bool {
        self.spare.is_active()
    }

    /// Call it about once a second while there are spare marks.
    pub(crate) fn age_spare_marks(&mut self) -> Result<()> {
        let mut expired = self.spare.tick();
        if planted!("release-unsynced") {
            return self.bitmap.unmark(&expired);
        }
        if planted!("release-claimed") && !expired.is_empty() {
            expired = self.bitmap.marked();
        }
        self.clear_marks(&expired)
    }

    pub(crate) fn clear_spare_marks(&mut self) -> Result<()> {
        let spare = self.spare.take_all();
        self.clear_marks(&spare)
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.to_refresh.is_empty() || !self.refreshed.is_empty()
    }

    /// Computes the checksums of one stale region. After an error, the region stays marked.
    pub(crate) fn work(&mut self) -> Result<()> {
        let Some(region) = self.to_refresh.iter().next() else {
            let refreshed = std::mem::take(&mut self.refreshed);
            return self.unmark(&refreshed);
        };
        self.to_refresh.remove(region);
        self.image.refresh(region)?;
        self.refreshed.insert(region);
        Ok(())
    }
}
