//! A simulated disk with a volatile cache. A block is one number, which identifies the write.

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use engenho_replication::{Disk, DiskError, Regions, Seed, SnapshotReport, describe};
use fastrand::Rng;

pub(crate) const BLOCK_BYTES: u64 = 4;
pub(crate) const REGION_BLOCKS: usize = 2;
pub(crate) const REGION_BYTES: u64 = BLOCK_BYTES * REGION_BLOCKS as u64;

pub(crate) fn blocks(offset: u64, length: u64) -> Range<usize> {
    (offset / BLOCK_BYTES) as usize..((offset + length) / BLOCK_BYTES) as usize
}

pub(crate) fn to_bytes(values: &[u32]) -> Bytes {
    values.iter().flat_map(|value| value.to_le_bytes()).collect()
}

pub(crate) fn to_values(bytes: &[u8]) -> impl Iterator<Item = u32> {
    bytes.as_chunks().0.iter().map(|chunk| u32::from_le_bytes(*chunk))
}

#[derive(Clone, Default)]
pub(crate) struct Image {
    /// Whether a drill has put back this older state, and the protocol may not have noticed yet.
    pub rolled_back: bool,
    /// Empty if it is damaged.
    pub metadata: Vec<u8>,
    pub cached: Vec<u32>,
    pub durable: Vec<u32>,
    /// Blocks that fail their checksum.
    pub corrupt: BTreeSet<usize>,
    /// Blocks that fail their checksum, but are accepted because a crash may have torn them.
    pub doubtful: BTreeSet<usize>,
    unsynced: Vec<(usize, u32)>,
    pub marked: Regions,
    /// The last regions to be unmarked, which a power cut may mark again.
    pub unmarked: Regions,
    pub fallback: Option<Vec<u32>>,
    /// While the image is incomplete, the content that it had before, unless the disk could not keep that.
    pub whole: Option<Vec<u32>>,
    /// Whether the last attempt to keep a fallback failed.
    is_excused: bool,
    /// Whether the image became complete again without the end of a resync, and without its earlier content.
    pub is_torn: bool,
    /// Set whenever the image becomes complete.
    pub has_joined: bool,
}

impl Image {
    /// Notes the start and the end of a resync, for the checks.
    fn note_metadata(&mut self, metadata: &[u8], keeps_fallbacks: bool) {
        let (Ok(old), Ok(new)) = (describe(&self.metadata), describe(metadata)) else {
            return;
        };
        self.has_joined |= new.complete && !old.complete;
        if old.complete && !new.complete {
            self.whole = (keeps_fallbacks && !self.is_excused).then(|| self.durable.clone());
        } else if new.complete
            && let Some(mut whole) = self.whole.take()
        {
            whole.resize(self.durable.len(), 0);
            self.is_torn |= new.active == old.active && whole != self.durable;
        }
    }

    /// Keeps a random subset of the unsynced writes.
    fn lose_cache(&mut self, rng: &mut Rng) {
        self.doubtful
            .extend(self.unsynced.iter().map(|(block, _)| *block).filter(|_| rng.bool()));
        let kept_quarters = rng.u8(0..=4);
        for (block, value) in self.unsynced.drain(..).filter(|_| rng.u8(0..4) < kept_quarters) {
            self.durable[block] = value;
        }
        self.cached = self.durable.clone();
    }
}

#[derive(Default)]
pub(crate) struct Medium {
    pub image: Option<Image>,
    pub snapshots: BTreeMap<String, (SnapshotReport, Vec<u32>)>,
    /// The content of the snapshot that the volume is created from.
    pub seed: Option<Vec<u32>>,
    pub full: bool,
    /// Whether the disk may store copy-on-write layers. Its snapshots are then finished at once.
    pub keeps_fallbacks: bool,
    /// Makes the next flush fail and lose writes.
    pub failing_flush: Option<Rng>,
    /// Whether a failed flush disables the image until it is reopened, as in the real store.
    pub strict: bool,
    pub disabled: bool,
    /// The image on a disk that is not mounted.
    pub unmounted: Option<Image>,
    /// Whether a change was refused for lack of space since the volume was last healthy.
    pub was_full: bool,
    /// The number of events that may have lost or hidden unflushed writes.
    pub losses: u64,
    /// The number of changes until the machine stops. At zero, nothing reaches the disk any more.
    pub changes_left: Option<u32>,
    pub changes: u64,
    pub regions_verified: u64,
}

impl Medium {
    /// Marks random regions, as the real store's spare marks do once its process has died.
    pub(crate) fn reveal_spare_marks(&mut self, rng: &mut Rng) {
        if let Some(image) = &mut self.image {
            let regions = 0..image.cached.len().div_ceil(REGION_BLOCKS) as u64;
            image.marked.extend(regions.filter(|_| rng.bool()));
        }
    }

    pub(crate) fn cut_power(&mut self, rng: &mut Rng) {
        self.disabled = false;
        self.losses += 1;
        self.snapshots.retain(|_, (snapshot, _)| snapshot.finished);
        if let Some(image) = &mut self.image {
            image.lose_cache(rng);
            image.marked.extend(image.unmarked.iter().filter(|_| rng.bool()));
        }
    }
}

/// A handle to a medium, which outlives the processes that use it.
#[derive(Clone, Default)]
pub(crate) struct SimDisk(Rc<RefCell<Medium>>);

impl SimDisk {
    pub(crate) fn medium(&self) -> RefMut<'_, Medium> {
        self.0.borrow_mut()
    }

    pub(crate) fn image(&self) -> RefMut<'_, Image> {
        RefMut::map(self.medium(), |medium| medium.image.as_mut().expect("the image exists"))
    }

    fn check_enabled(&self) -> Result<(), DiskError> {
        let mut medium = self.medium();
        if medium.disabled {
            medium.losses += 1;
            return Err(DiskError::Io("an fsync failed".to_owned()));
        }
        Ok(())
    }

    fn begin_change(&self, needs_space: bool) -> Result<(), DiskError> {
        self.check_enabled()?;
        let mut medium = self.medium();
        medium.changes += 1;
        match &mut medium.changes_left {
            Some(0) => return Err(DiskError::Io("the machine has stopped".to_owned())),
            Some(left) => *left -= 1,
            None => {}
        }
        if needs_space && medium.full {
            medium.was_full = true;
            Err(DiskError::Full)
        } else {
            Ok(())
        }
    }
}

impl Disk for SimDisk {
    fn load(&mut self) -> Result<Option<Vec<u8>>, DiskError> {
        self.check_enabled()?;
        match self.medium().image.as_ref().map(|image| image.metadata.clone()) {
            Some(metadata) if metadata.is_empty() => Err(DiskError::Damaged("the image is damaged".to_owned())),
            metadata => Ok(metadata),
        }
    }

    fn save(&mut self, metadata: &[u8]) -> Result<(), DiskError> {
        let grows = metadata.len() > self.image().metadata.len();
        self.begin_change(grows)?;
        let keeps_fallbacks = self.medium().keeps_fallbacks;
        self.image().note_metadata(metadata, keeps_fallbacks);
        self.image().metadata = metadata.to_vec();
        Ok(())
    }

    fn create(&mut self, size_bytes: u64, seed: Option<&Seed>, metadata: &[u8]) -> Result<(), DiskError> {
        self.begin_change(true)?;
        let mut medium = self.medium();
        assert!(medium.image.is_none(), "an image is created over another");
        let mut cached = match seed {
            Some(_) => medium
                .seed
                .clone()
                .ok_or_else(|| DiskError::Io("no such snapshot".to_owned()))?,
            None => Vec::new(),
        };
        cached.resize(blocks(0, size_bytes).end, 0);
        medium.image = Some(Image {
            metadata: metadata.to_vec(),
            durable: cached.clone(),
            cached,
            ..Image::default()
        });
        Ok(())
    }

    fn remove(&mut self) -> Result<(), DiskError> {
        self.begin_change(false)?;
        self.medium().image = None;
        self.medium().snapshots.retain(|_, (snapshot, _)| snapshot.finished);
        Ok(())
    }

    fn grow(&mut self, size_bytes: u64) -> Result<(), DiskError> {
        self.begin_change(false)?;
        let mut image = self.image();
        let length = blocks(0, size_bytes).end.max(image.cached.len());
        image.cached.resize(length, 0);
        image.durable.resize(length, 0);
        Ok(())
    }

    fn read(&mut self, offset: u64, length: u64) -> Result<Bytes, DiskError> {
        self.check_enabled()?;
        let image = self.image();
        match image.corrupt.range(blocks(offset, length)).next() {
            Some(_) => Err(DiskError::Corrupt),
            None => Ok(to_bytes(&image.cached[blocks(offset, length)])),
        }
    }

    fn read_verified(&mut self, offset: u64, length: u64) -> Result<Bytes, DiskError> {
        self.medium().regions_verified += 1;
        self.read(offset, length)
    }

    fn is_doubtful(&mut self, region: u64) -> bool {
        self.image()
            .doubtful
            .range(blocks(region * REGION_BYTES, REGION_BYTES))
            .next()
            .is_some()
    }

    fn write(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        for (block, value) in blocks(offset, data.len() as u64).zip(to_values(data)) {
            let fills_hole = value != 0 && self.image().cached[block] == 0;
            self.begin_change(fills_hole)?;
            let is_full = self.medium().full;
            let mut image = self.image();
            let is_unpreserved = |old: &Vec<u32>| old.get(block) == Some(&image.cached[block]);
            if is_full && image.fallback.as_ref().is_some_and(is_unpreserved) {
                (image.fallback, image.whole) = (None, None);
            }
            image.cached[block] = value;
            image.corrupt.remove(&block);
            image.doubtful.remove(&block);
            image.unsynced.push((block, value));
        }
        Ok(())
    }

    fn discard(&mut self, offset: u64, length: u64) -> Result<(), DiskError> {
        self.write(offset, &vec![0; length as usize])
    }

    fn replace(&mut self, offset: u64, data: &[u8]) -> Result<(), DiskError> {
        self.write(offset, data)
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        self.begin_change(false)?;
        let failing = Some(self.medium())
            .filter(|medium| medium.changes_left.is_none())
            .and_then(|mut medium| medium.failing_flush.take());
        if let Some(mut rng) = failing {
            self.image().lose_cache(&mut rng);
            let mut medium = self.medium();
            medium.disabled = medium.strict;
            medium.losses += 1;
            return Err(DiskError::Io("the flush failed".to_owned()));
        }
        let mut image = self.image();
        image.unsynced.clear();
        image.durable = image.cached.clone();
        Ok(())
    }

    fn has_failed(&mut self) -> bool {
        self.medium().disabled
    }

    fn reopen(&mut self, amend: &dyn Fn(Vec<u8>) -> Vec<u8>) -> Result<(), DiskError> {
        let mut medium = self.medium();
        if medium.full || medium.changes_left.is_some() {
            return Err(DiskError::Io("the sync failed again".to_owned()));
        }
        if let Some(image) = &mut medium.image {
            image.metadata = amend(std::mem::take(&mut image.metadata));
        }
        medium.disabled = false;
        medium.losses += 1;
        Ok(())
    }

    fn allocated(&mut self) -> Result<Regions, DiskError> {
        let image = self.image();
        let used = (0..image.cached.len()).filter(|block| image.cached[*block] != 0);
        Ok(used.map(|block| (block / REGION_BLOCKS) as u64).collect())
    }

    fn marked(&mut self) -> Result<Regions, DiskError> {
        Ok(self.image().marked.clone())
    }

    fn mark(&mut self, regions: &Regions) -> Result<(), DiskError> {
        self.begin_change(false)?;
        self.image().marked.merge(regions);
        Ok(())
    }

    fn unmark(&mut self, regions: &Regions) -> Result<(), DiskError> {
        self.begin_change(false)?;
        let mut image = self.image();
        image.marked = image.marked.without(regions);
        image
            .doubtful
            .retain(|block| !regions.contains((block / REGION_BLOCKS) as u64));
        image.unmarked = regions.clone();
        Ok(())
    }

    fn snapshots(&mut self) -> Result<Vec<SnapshotReport>, DiskError> {
        Ok(self
            .medium()
            .snapshots
            .values()
            .map(|(snapshot, _)| snapshot.clone())
            .collect())
    }

    fn take_snapshot(&mut self, id: &str, cut: u64) -> Result<(), DiskError> {
        self.begin_change(true)?;
        let finished = self.medium().keeps_fallbacks;
        let content = self.image().cached.clone();
        let snapshot = SnapshotReport {
            id: id.to_owned(),
            cut,
            size_bytes: content.len() as u64 * BLOCK_BYTES,
            finished,
        };
        self.medium().snapshots.insert(id.to_owned(), (snapshot, content));
        Ok(())
    }

    fn delete_snapshot(&mut self, id: &str) -> Result<(), DiskError> {
        self.begin_change(false)?;
        self.medium().snapshots.remove(id);
        Ok(())
    }

    fn keep_fallback(&mut self) -> Result<(), DiskError> {
        if self.medium().keeps_fallbacks {
            self.image().is_excused = true;
            self.begin_change(true)?;
            let mut image = self.image();
            (image.fallback, image.is_excused) = (Some(image.durable.clone()), false);
        }
        Ok(())
    }

    fn has_fallback(&mut self) -> bool {
        let medium = self.medium();
        medium.image.as_ref().is_some_and(|image| image.fallback.is_some())
    }

    fn revert(&mut self) -> Result<(), DiskError> {
        let mut old = self
            .image()
            .fallback
            .clone()
            .expect("only an image with a fallback is reverted");
        old.resize(self.image().cached.len(), 0);
        for (block, value) in old.into_iter().enumerate() {
            if self.image().cached[block] != value {
                self.mark(&Regions::from_iter([(block / REGION_BLOCKS) as u64]))?;
                self.write(block as u64 * BLOCK_BYTES, &value.to_le_bytes())?;
            }
        }
        self.flush()
    }

    fn drop_fallback(&mut self) -> Result<(), DiskError> {
        if self.has_fallback() {
            self.begin_change(false)?;
            self.image().fallback = None;
        }
        Ok(())
    }
}
