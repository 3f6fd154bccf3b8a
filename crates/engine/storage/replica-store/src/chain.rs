//! Copy-on-write snapshots of one image, as a chain of layers from the oldest to the newest.
//!
//! A layer's content is, for each extent, that of the first layer from it on that has the extent, and otherwise that of
//! the image. Four rules keep it so through a power cut:
//!
//! 1. The image is synced before a layer is added.
//! 2. An extent of the image changes only after the newest layer durably has it.
//! 3. A deleted layer gives up an extent only after the next older one durably has it.
//! 4. The manifest lists the layers. Nothing that one of them needs changes until a manifest without it is durable.
//!
//! A layer that is lost takes all older ones with it. The oldest can go alone, so that one is given up for space.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry::{Occupied, Vacant};
use std::ops::Range;
use std::path::{Path, PathBuf};

use engenho_replication::{REGION_BYTES, Regions, SnapshotReport};
use foundation::versioned::Format;
use serde::{Deserialize, Serialize};

use crate::bitmap::Bitmap;
use crate::budget::{Lifetime, admit};
use crate::data_file::Access;
use crate::error::{Context, Error, Result};
use crate::extent::{Blocks, EXTENT_BYTES, bytes_of, extents_of};
use crate::image::{BLOCK_BYTES, Image};
use crate::layer::{self, Entry, Layer, Role};
use crate::layout::{self, LAYERS, Lock};
use crate::metadata::Metadata;

const FORMAT: Format = Format { version: 1 };
/// The most extents of one step of background work.
const STEP_EXTENTS: usize = 64;

#[derive(Serialize, Deserialize)]
struct Manifest {
    layers: Vec<Entry>,
}

impl Manifest {
    fn decode(layers: &Path, metadata: &Metadata) -> Result<Self> {
        FORMAT.decode(layers, &metadata.payload).map_err(|error| match error {
            foundation::versioned::Error::Version { path, version, .. } => Error::Version {
                path,
                version: version.try_into().unwrap_or(u32::MAX),
            },
            _ => Error::Damaged {
                path: layers.into(),
                reason: "its manifest is invalid",
            },
        })
    }
}

fn report(entry: &Entry) -> Option<SnapshotReport> {
    let Role::Snapshot { id, cut } = &entry.role else {
        return None;
    };
    Some(SnapshotReport {
        id: id.clone(),
        cut: *cut,
        size_bytes: entry.size_bytes,
        finished: true,
    })
}

/// Lists the snapshots of the image in `directory` from its manifest alone. It changes nothing.
pub(crate) fn list(directory: &Path) -> Result<Vec<SnapshotReport>> {
    let layers = directory.join(LAYERS);
    let manifest = Manifest::decode(&layers, &Metadata::read(&layers)?)?;
    Ok(manifest.layers.iter().filter_map(report).collect())
}

/// A snapshot or fallback that was given up, with the reason.
pub(crate) type Loss = (Role, String);

/// The reaction to a lack of space for the newest layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnFull {
    /// Fail with [`Error::Full`], so that the caller can make room.
    Fail,
    /// Give up the oldest layers.
    Yield,
}

/// The layers of one image.
#[derive(Debug)]
pub(crate) struct Chain {
    /// The directory of the image.
    pub directory: PathBuf,
    /// A second handle of the image, for reading.
    pub base: Image,
    layers: Vec<Layer>,
    /// Whether the manifest on disk may list other layers.
    is_unsaved: bool,
    /// For the image of a deleted replica, the extents that no layer reads from it, and that may still take space.
    dead: Option<Regions>,
    pub losses: Vec<Loss>,
    _lock: Lock,
}

impl Chain {
    /// Starts a chain for the image in `directory`, in place of an unusable one.
    pub(crate) fn create(directory: PathBuf) -> Result<Self> {
        let layers = directory.join(LAYERS);
        layout::remove_all(&layers)?;
        layout::create(&layers)?;
        let mut chain = Self::empty(Lock::take(&layers)?, directory, BLOCK_BYTES)?;
        chain.save()?;
        layout::sync(&layers)?;
        Ok(chain)
    }

    fn empty(lock: Lock, directory: PathBuf, size_bytes: u64) -> Result<Self> {
        Ok(Self {
            base: Image::open_whole(&directory, size_bytes, Access::Read)?,
            directory,
            layers: Vec::new(),
            is_unsaved: false,
            dead: None,
            losses: Vec::new(),
            _lock: lock,
        })
    }

    pub(crate) fn open(directory: PathBuf) -> Result<Self> {
        let layers = directory.join(LAYERS);
        let lock = Lock::take(&layers)?;
        let manifest = Manifest::decode(&layers, &Metadata::recover(&layers)?)?;
        layout::sync(&layers)?;
        let size_bytes = manifest.layers.iter().map(|entry| entry.size_bytes).max();
        let mut chain = Self::empty(lock, directory, size_bytes.unwrap_or(BLOCK_BYTES))?;
        chain.base.stale = Bitmap::open(&chain.directory, chain.base.size_bytes)?.marked();
        for entry in manifest.layers {
            match Layer::open(&layers, entry.clone()) {
                Ok(layer) => chain.layers.push(layer),
                Err(error) if error.is_loss() || error.is_medium_error() => {
                    let extents = Regions::default();
                    chain.layers.push(Layer { entry, extents });
                    chain.give_up(chain.layers.len(), &error);
                }
                Err(error) => return Err(error),
            }
        }
        chain.settle()?;
        chain.remove_unlisted(false);
        Ok(chain)
    }

    fn layers_directory(&self) -> PathBuf {
        self.directory.join(LAYERS)
    }

    /// Returns false once the image was deleted, replaced or hidden by a mount.
    pub(crate) fn is_in_place(&self) -> bool {
        self.base.data.check_in_place().is_ok()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.layers.is_empty() && !self.is_unsaved
    }

    pub(crate) fn snapshots(&self) -> impl Iterator<Item = SnapshotReport> {
        self.layers.iter().filter_map(|layer| report(&layer.entry))
    }

    pub(crate) fn find_snapshot(&self, wanted: &str) -> Option<usize> {
        let is_wanted = |layer: &Layer| matches!(&layer.entry.role, Role::Snapshot { id, .. } if id == wanted);
        self.layers.iter().position(is_wanted)
    }

    pub(crate) fn find_fallback(&self) -> Option<usize> {
        self.layers.iter().position(|layer| layer.entry.role == Role::Fallback)
    }

    pub(crate) fn size_bytes(&self, index: usize) -> u64 {
        self.layers[index].entry.size_bytes
    }

    fn newest(&self) -> Option<usize> {
        self.layers.iter().rposition(|layer| layer.entry.role != Role::Deleted)
    }

    fn save(&mut self) -> Result<()> {
        let (layers, was_unsaved) = (self.layers_directory(), std::mem::replace(&mut self.is_unsaved, true));
        // The manifest is saved by path. Beside another image, it would describe that one's layers.
        self.base.data.check_in_place()?;
        // The last attempt may have torn one copy, so the other must not be torn first.
        let is_lost = match was_unsaved.then(|| Metadata::recover(&layers)) {
            Some(Err(error)) if error.is_loss() => true,
            recovered => recovered.transpose().map(|_| false)?,
        };
        if is_lost {
            layout::create(&layers)?;
        }
        let manifest = Manifest {
            layers: self.layers.iter().map(|layer| layer.entry.stored()).collect(),
        };
        Metadata::new(0, FORMAT.encode(&manifest).context("encode", &layers)?).save(&layers)?;
        if is_lost {
            layout::sync(&layers)?;
        }
        self.is_unsaved = false;
        Ok(())
    }

    /// Makes the list of layers durable, and frees the space of those that have left it.
    pub(crate) fn settle(&mut self) -> Result<()> {
        if self.is_unsaved {
            self.save()?;
            self.remove_unlisted(true);
        }
        Ok(())
    }

    /// Leftovers only waste space. Unless that is needed now, a thread frees their extents.
    fn remove_unlisted(&self, is_urgent: bool) {
        let layers = self.layers_directory();
        for name in layout::children(&layers).unwrap_or_default() {
            if self.layers.iter().all(|layer| layer.entry.number.to_string() != name) {
                let remove = if is_urgent {
                    layout::remove_all
                } else {
                    layout::remove_image
                };
                let _ = remove(&layers.join(name));
            }
        }
    }

    /// Forgets the oldest `count` layers, and the deleted ones that only those needed. The caller then settles.
    fn give_up(&mut self, count: usize, reason: &Error) {
        let lost = self.layers.drain(..count).map(|layer| layer.entry.role);
        let losses = lost.filter(|role| *role != Role::Deleted);
        self.losses.extend(losses.map(|role| (role, reason.to_string())));
        self.forget_unneeded();
        self.is_unsaved = !planted!("lose-in-memory");
    }

    fn forget_unneeded(&mut self) {
        let unneeded = self.layers.iter().take_while(|layer| layer.entry.role == Role::Deleted);
        self.layers.drain(..unneeded.count());
    }

    /// Adds a layer with the content of `live`, which must be synced.
    pub(crate) fn add(&mut self, role: Role, live: &Image) -> Result<()> {
        self.base.data.check_in_place()?;
        self.settle()?;
        let entry = Entry {
            number: self.next_number(),
            size_bytes: live.size_bytes,
            role,
        };
        let created = Layer::create(&self.layers_directory(), entry);
        let layer = created.inspect_err(|_| self.remove_unlisted(true))?;
        self.base.size_bytes = live.size_bytes;
        self.base.stale = live.stale.clone();
        self.layers.push(layer);
        self.save().inspect_err(|_| drop(self.layers.pop()))
    }

    fn next_number(&self) -> u64 {
        self.layers.iter().map(|layer| layer.entry.number).max().unwrap_or(0) + 1
    }

    /// Adds an empty layer before the oldest, and returns the entry of that one. `live` must be synced.
    pub(crate) fn add_incoming(&mut self, size_bytes: u64, live: &Image) -> Result<Option<Entry>> {
        self.base.data.check_in_place()?;
        self.drop_incoming();
        self.settle()?;
        self.drop_merged()?;
        let next = self.layers.first().map(|layer| layer.entry.clone());
        let entry = Entry {
            number: self.next_number(),
            size_bytes,
            role: Role::Incoming,
        };
        let created = Layer::create(&self.layers_directory(), entry);
        let layer = created.inspect_err(|_| self.remove_unlisted(true))?;
        self.base.size_bytes = live.size_bytes;
        self.base.stale = live.stale.clone();
        self.layers.insert(0, layer);
        self.save().inspect_err(|_| self.drop_incoming())?;
        Ok(next)
    }

    pub(crate) fn has_incoming(&self) -> bool {
        self.layers
            .first()
            .is_some_and(|layer| layer.entry.role == Role::Incoming)
    }

    /// Replaces extents of the incoming layer, which must exist.
    pub(crate) fn store_incoming(&mut self, extents: &[(u64, Blocks)]) -> Result<()> {
        self.base.data.check_in_place()?;
        let layers = self.layers_directory();
        self.layers[0].overwrite(&layers, extents)
    }

    /// Gives the incoming layer, which must exist, its final role.
    pub(crate) fn finish_incoming(&mut self, role: Role) -> Result<()> {
        self.layers[0].entry.role = role;
        self.save().inspect_err(|_| self.layers[0].entry.role = Role::Incoming)
    }

    /// Gives up the incoming layer, if there is one.
    pub(crate) fn drop_incoming(&mut self) {
        if self.has_incoming() {
            self.layers.remove(0);
            self.forget_unneeded();
            self.is_unsaved = true;
            // The next change of the image tries again, and reports the failure.
            let _ = self.settle();
        }
    }

    /// Deletes a layer. [`Self::work`] passes its extents on, if an older layer needs them.
    pub(crate) fn delete(&mut self, index: usize) -> Result<()> {
        let role = std::mem::replace(&mut self.layers[index].entry.role, Role::Deleted);
        // The layer stays usable unless its deletion is durable, so that the caller tries again.
        self.save().inspect_err(|_| self.layers[index].entry.role = role)?;
        if planted!("delete-without-merge") {
            self.layers.remove(index);
        }
        self.drop_merged()?;
        if self.dead.is_some() {
            self.retire();
        }
        Ok(())
    }

    /// Removes the deleted layers that no older one needs any more.
    fn drop_merged(&mut self) -> Result<()> {
        let count = self.layers.len();
        self.forget_unneeded();
        self.layers
            .retain(|layer| layer.entry.role != Role::Deleted || !layer.extents.is_empty());
        if self.layers.len() < count {
            self.save()?;
            self.remove_unlisted(false);
        }
        Ok(())
    }

    /// Notes that the image no longer belongs to a replica, so that only the layers need its extents.
    pub(crate) fn retire(&mut self) {
        let newest = if planted!("trim-all") { Some(0) } else { self.newest() };
        self.dead = Some(newest.map(|index| self.changed_since(index)).unwrap_or_default());
    }

    /// Returns the extents in which the image may differ from a layer.
    pub(crate) fn changed_since(&self, index: usize) -> Regions {
        let mut extents = Regions::default();
        self.layers[index..]
            .iter()
            .for_each(|layer| extents.merge(&layer.extents));
        extents
    }

    /// Returns the newest layer, and the extents of the ranges that it has yet to preserve, if there are any.
    fn unpreserved(&self, ranges: &[Range<u64>]) -> Option<(usize, Regions)> {
        let newest = self.newest()?;
        let is_missing = |extent: &u64| {
            self.layers[newest..]
                .iter()
                .all(|layer| !layer.extents.contains(*extent))
        };
        let touched = ranges
            .iter()
            .flat_map(|range| extents_of(range, self.size_bytes(newest)));
        let missing: Regions = touched.filter(is_missing).collect();
        (!missing.is_empty()).then_some((newest, missing))
    }

    pub(crate) fn lifetime(&self) -> Lifetime {
        match self.snapshots().next() {
            Some(_) => Lifetime::Lasting,
            None => Lifetime::Temporary,
        }
    }

    /// Returns the space that [`Self::preserve`] needs, or `None` if that is unknown or nothing.
    pub(crate) fn growth_bytes(&self, live: &Image, ranges: &[Range<u64>]) -> Option<u64> {
        let (newest, missing) = self.unpreserved(ranges)?;
        let bytes = live.cost_of(missing.iter(), self.size_bytes(newest));
        bytes.ok().filter(|bytes| *bytes > 0)
    }

    /// Preserves the extents of `live` that the ranges touch. It must precede their change, and must have succeeded.
    ///
    /// Layers that cannot be kept are given up. Apart from `on_full`, it fails only if that cannot be stored.
    pub(crate) fn preserve(&mut self, live: &Image, ranges: &[Range<u64>], on_full: OnFull) -> Result<()> {
        // Some file systems take a while to count freed space.
        let mut freed_bytes = 0;
        loop {
            self.settle()?;
            let Some((newest, missing)) = self.unpreserved(ranges) else {
                return Ok(());
            };
            match self.fill(newest, live, &missing, freed_bytes) {
                Ok(()) => return Ok(()),
                Err(Error::Full) if on_full == OnFull::Fail => return Err(Error::Full),
                Err(error @ Error::Full) => {
                    freed_bytes += self.oldest_bytes();
                    self.give_up(1, &error);
                }
                Err(error) => self.give_up(self.layers.len(), &error),
            }
        }
    }

    fn fill(&mut self, index: usize, live: &Image, extents: &Regions, freed: u64) -> Result<()> {
        self.base.data.check_in_place()?;
        let bytes = live.cost_of(extents.iter(), self.size_bytes(index))?;
        admit(&live.data, bytes.saturating_sub(freed), self.lifetime())?;
        let layers = self.layers_directory();
        self.layers[index].fill(&layers, live, extents)
    }

    /// Returns the space that [`Self::yield_oldest`] can free. A fallback stays, and so does the last snapshot of a
    /// deleted replica, which takes no more than that did.
    pub(crate) fn yieldable_bytes(&self) -> u64 {
        let kept = self.dead.as_ref().and_then(|_| self.newest()).or(self.find_fallback());
        let mut layers = &self.layers[..kept.unwrap_or(self.layers.len())];
        // Giving up a snapshot after which nothing has changed would gain nothing.
        while let [older @ .., newest] = layers
            && newest.extents.is_empty()
        {
            layers = older;
        }
        let directory = self.layers_directory();
        let used_bytes = |layer: &Layer| layout::used_bytes(&layer.entry.directory(&directory));
        layers.iter().map(used_bytes).sum()
    }

    /// Returns the space that giving up the oldest layer frees, with the deleted ones that only it needs.
    fn oldest_bytes(&self) -> u64 {
        let deleted = self.layers.iter().skip(1);
        let deleted = deleted.take_while(|layer| layer.entry.role == Role::Deleted);
        let directory = self.layers_directory();
        let used_bytes = |layer: &Layer| layout::used_bytes(&layer.entry.directory(&directory));
        self.layers.iter().take(1).chain(deleted).map(used_bytes).sum()
    }

    /// Gives up the oldest snapshot, because something else needs its space. Returns that space.
    pub(crate) fn yield_oldest(&mut self) -> Result<u64> {
        let mut bytes = 0;
        if self.yieldable_bytes() > 0 {
            bytes = self.oldest_bytes();
            self.give_up(1, &Error::Full);
        }
        self.settle().map(|()| bytes)
    }

    /// Repairs the blocks that were already damaged when they were preserved. See [`Image::mend`].
    pub(crate) fn mend(&self, range: &Range<u64>, data: &[u8]) -> Result<()> {
        self.base.data.check_in_place()?;
        for layer in &self.layers {
            if extents_of(range, layer.entry.size_bytes).any(|extent| layer.extents.contains(extent)) {
                let image = layer.image(&self.layers_directory(), Access::Write)?;
                image.mend(range, data)?;
                image.sync()?;
            }
        }
        Ok(())
    }

    pub(crate) fn has_work(&self) -> bool {
        self.layers.iter().any(|layer| layer.entry.role == Role::Deleted)
            || self.dead.as_ref().is_some_and(|dead| !dead.is_empty())
    }

    /// Merges a part of a deleted layer, or frees a part of a deleted replica. A failure loses nothing.
    pub(crate) fn work(&mut self) -> Result<()> {
        self.base.data.check_in_place()?;
        self.settle()?;
        self.drop_merged()?;
        let layers = self.layers_directory();
        if let Some(deleted) = self.layers.iter().position(|layer| layer.entry.role == Role::Deleted) {
            let (older, deleted) = self.layers.split_at_mut(deleted);
            let (older, deleted) = (&mut older[older.len() - 1], &mut deleted[0]);
            let batch: Regions = deleted.extents.iter().take(STEP_EXTENTS).collect();
            let is_needed = |extent: &u64| extent * EXTENT_BYTES < older.entry.size_bytes;
            let needed: Regions = batch.without(&older.extents).iter().filter(is_needed).collect();
            let image = deleted.image(&layers, Access::Write)?;
            if !needed.is_empty() {
                older.fill(&layers, &image, &needed)?;
            }
            layer::release(&image, &batch)?;
            batch.iter().for_each(|extent| deleted.extents.remove(extent));
        } else if let Some(dead) = &mut self.dead {
            let batch: Regions = dead.iter().take(STEP_EXTENTS).collect();
            let image = Image::open_whole(&self.directory, self.base.size_bytes, Access::Write)?;
            layer::release(&image, &batch)?;
            batch.iter().for_each(|extent| dead.remove(extent));
        }
        Ok(())
    }

    /// Returns at least the regions in which a layer's content is not all zeros.
    pub(crate) fn allocated(&self, index: usize) -> Result<Regions> {
        let mut regions = self.base.allocated()?;
        let changed = self.changed_since(index);
        regions.extend(changed.iter().map(|extent| extent * EXTENT_BYTES / REGION_BYTES));
        Ok(regions)
    }

    /// Returns the extents in which a layer may differ from the next newer snapshot, or `None` if there is none.
    pub(crate) fn own_extents(&self, index: usize) -> Option<Regions> {
        let is_snapshot = |layer: &Layer| matches!(layer.entry.role, Role::Snapshot { .. });
        let between = self.layers[index + 1..].iter().position(is_snapshot)?;
        let mut extents = Regions::default();
        self.layers[index..=index + between]
            .iter()
            .for_each(|layer| extents.merge(&layer.extents));
        Some(extents)
    }

    /// Returns at least the extents in which two layers of one size differ.
    pub(crate) fn between(&self, one: usize, other: usize) -> Regions {
        let mut extents = Regions::default();
        self.layers[one.min(other)..one.max(other)]
            .iter()
            .for_each(|layer| extents.merge(&layer.extents));
        extents
    }

    /// Calls `visit` for extents of a layer's content, with the image that has each. Those beyond its size are left out.
    pub(crate) fn visit(
        &self,
        index: usize,
        extents: impl Iterator<Item = u64>,
        access: Access,
        mut visit: impl FnMut(&Image, Range<u64>) -> Result<()>,
    ) -> Result<()> {
        self.base.data.check_in_place()?;
        let layers = self.layers_directory();
        let size_bytes = self.size_bytes(index);
        let mut writable = None;
        if access != Access::Read {
            let base = writable.insert(Image::open_whole(&self.directory, self.base.size_bytes, access)?);
            base.stale = self.base.stale.clone();
        }
        let mut images = BTreeMap::new();
        for extent in extents.filter(|extent| extent * EXTENT_BYTES < size_bytes) {
            let image = match self.layers[index..].iter().find(|layer| layer.extents.contains(extent)) {
                None => writable.as_ref().unwrap_or(&self.base),
                Some(layer) => match images.entry(layer.entry.number) {
                    Occupied(entry) => &*entry.into_mut(),
                    Vacant(entry) => &*entry.insert(layer.image(&layers, access)?),
                },
            };
            visit(image, bytes_of(extent, size_bytes))?;
        }
        Ok(())
    }

    /// Reads extents of a layer's content with their checksums, so that a corrupt block stays known to be corrupt.
    pub(crate) fn read(&self, index: usize, extents: impl Iterator<Item = u64>) -> Result<Vec<Blocks>> {
        let mut found = Vec::new();
        self.visit(index, extents, Access::Read, |image, range| {
            found.push(image.load(range)?);
            Ok(())
        })?;
        Ok(found)
    }
}
