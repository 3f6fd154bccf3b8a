//! The reader of finished snapshots, which clones, reverts, scrubs and the repairs of other nodes all use.
//!
//! It returns only blocks that match their checksums. A bad one is first repaired in place, through a [`Repairer`].

use std::fmt::Debug;
use std::ops::Range;
use std::path::{Path, PathBuf};

use engenho_replication::{REGION_BYTES, RegionCopy, Regions, SnapshotReport, Survey};

use crate::budget::{Lifetime, admit};
use crate::chains::SharedChains;
use crate::data_file::Access;
use crate::error::{Error, Result};
use crate::extent::{Blocks, EXTENT_BYTES, bytes_of, extents_of};
use crate::image::{BLOCK_BYTES, Image};
use crate::layout::{self, SNAPSHOTS};
use crate::snapshot;

/// The source of good copies of damaged blocks.
pub trait Repairer: Debug + Send {
    /// Tries to repair a region of a snapshot, as with [`SnapshotReader::mend`].
    ///
    /// # Errors
    /// The reason why a copy that may be good could not be consulted.
    fn repair(&mut self, snapshot: &SnapshotReader, region: u64) -> Result<(), String>;
}

/// The [`Repairer`] of a store without peers.
#[derive(Debug)]
pub(crate) struct NoPeers;

impl Repairer for NoPeers {
    fn repair(&mut self, _: &SnapshotReader, _: u64) -> Result<(), String> {
        Ok(())
    }
}

/// The way in which a snapshot is stored.
#[derive(Debug)]
enum Form {
    Layer(SharedChains),
    /// A full copy in this directory.
    Full(PathBuf),
}

/// One snapshot on this host. It needs no open volume, and fails with [`Error::NotFound`] once the snapshot is gone.
#[derive(Debug)]
pub struct SnapshotReader {
    volume: String,
    id: String,
    cut: u64,
    size_bytes: u64,
    form: Form,
}

fn regions_with(extents: &Regions) -> Regions {
    extents
        .iter()
        .map(|extent| extent * EXTENT_BYTES / REGION_BYTES)
        .collect()
}

impl SnapshotReader {
    /// Opens a snapshot of the volume in `directory`, which has these chains.
    pub(crate) fn open(directory: &Path, chains: SharedChains, volume: &str, id: &str) -> Result<Self> {
        let full_copy = layout::child(&directory.join(SNAPSHOTS), id)?;
        if layout::exists(&full_copy)? {
            return Self::open_full(full_copy, volume, id);
        }
        chains.lock().discover()?;
        let found = chains.lock().snapshots().into_iter().find(|held| held.id == id);
        let held = found.ok_or(Error::NotFound(full_copy))?;
        Ok(Self {
            volume: volume.into(),
            id: held.id,
            cut: held.cut,
            size_bytes: held.size_bytes,
            form: Form::Layer(chains),
        })
    }

    pub(crate) fn open_full(directory: PathBuf, volume: &str, id: &str) -> Result<Self> {
        let (image, cut) = snapshot::open(&directory)?;
        Ok(Self {
            volume: volume.into(),
            id: id.into(),
            cut,
            size_bytes: image.size_bytes,
            form: Form::Full(directory),
        })
    }

    /// Returns the name of the snapshot's volume, which is empty for an import.
    pub fn volume(&self) -> &str {
        &self.volume
    }

    /// Returns the snapshot's ID.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the snapshot's barrier. Copies with the same one have the same content.
    pub fn cut(&self) -> u64 {
        self.cut
    }

    fn bytes_of_region(&self, region: u64) -> Range<u64> {
        let start = region.saturating_mul(REGION_BYTES).min(self.size_bytes);
        start..self.size_bytes.min(start + REGION_BYTES)
    }

    /// Calls `visit` for each extent of a region, with the image that has it. The volume cannot change it meanwhile.
    fn visit(
        &self,
        region: u64,
        access: Access,
        mut visit: impl FnMut(&Image, Range<u64>) -> Result<()>,
    ) -> Result<()> {
        let mut extents = extents_of(&self.bytes_of_region(region), self.size_bytes);
        match &self.form {
            Form::Layer(chains) => {
                chains.with_snapshot(&self.id, |chain, index| chain.visit(index, extents, access, &mut visit))
            }
            Form::Full(directory) => {
                let image = Image::open_whole(directory, self.size_bytes, access)?;
                extents.try_for_each(|extent| visit(&image, bytes_of(extent, self.size_bytes)))
            }
        }
    }

    /// Returns at least the regions that are not all zeros.
    fn allocated(&self) -> Result<Regions> {
        match &self.form {
            Form::Layer(chains) => chains.with_snapshot(&self.id, |chain, index| chain.allocated(index)),
            Form::Full(directory) => snapshot::open(directory)?.0.allocated(),
        }
    }

    /// Returns the regions that another node must fetch for a copy, if it starts from the snapshot `base`.
    pub fn survey(&self, base: Option<(String, u64)>) -> Result<Survey> {
        let mut differing = None;
        if let (Form::Layer(chains), Some((id, cut))) = (&self.form, base) {
            differing = chains.with_snapshot(&self.id, |chain, index| {
                let is_base =
                    |held: &SnapshotReport| held.id == id && held.cut == cut && held.size_bytes == self.size_bytes;
                let other = chain
                    .find_snapshot(&id)
                    .filter(|_| chain.snapshots().any(|held| is_base(&held)));
                Ok(other.map(|other| regions_with(&chain.between(index, other))))
            })?;
        }
        Ok(Survey {
            is_relative: differing.is_some(),
            regions: differing.map_or_else(|| self.allocated(), Ok)?,
        })
    }

    /// Returns the regions with data that no newer snapshot shares. A scrub of these reads each stored block.
    pub fn own_regions(&self) -> Result<Regions> {
        let own = match &self.form {
            Form::Layer(chains) => chains.with_snapshot(&self.id, |chain, index| Ok(chain.own_extents(index)))?,
            Form::Full(_) => None,
        };
        own.map_or_else(|| self.allocated(), |extents| Ok(regions_with(&extents)))
    }

    /// Returns true if a bad block of the region is also a block of the live replica, which its primary can repair.
    pub fn shares_damage(&self, region: u64) -> Result<bool> {
        let Form::Layer(chains) = &self.form else {
            return Ok(false);
        };
        let live = chains
            .lock()
            .live
            .as_ref()
            .map(|chain| chain.base.data.path().to_owned());
        let mut is_shared = false;
        self.visit(region, Access::Read, |image, range| {
            is_shared |= live.as_deref() == Some(image.data.path()) && image.salvage(range)?.damaged().next().is_some();
            Ok(())
        })?;
        Ok(is_shared)
    }

    /// Reads a region from the medium, verifies it, and repairs it if need be. Returns true if it did repair it.
    pub fn scrub(&self, region: u64, repairer: &mut dyn Repairer) -> Result<bool> {
        self.visit(region, Access::Read, |image, range| {
            image.evict(&range);
            Ok(())
        })?;
        if self.is_intact(region)? {
            return Ok(false);
        }
        self.read(region, repairer)?;
        self.is_intact(region)
    }

    /// Returns true if every block of a region matches its checksum.
    pub fn is_intact(&self, region: u64) -> Result<bool> {
        Ok(first_damage(&self.load(region, Image::salvage_with_stored_sums)?).is_none())
    }

    fn load(&self, region: u64, load: fn(&Image, Range<u64>) -> Result<Blocks>) -> Result<Vec<Blocks>> {
        let mut found = Vec::new();
        self.visit(region, Access::Read, |image, range| {
            found.push(load(image, range)?);
            Ok(())
        })?;
        Ok(found)
    }

    /// Returns the verified content of a region.
    pub(crate) fn read(&self, region: u64, repairer: &mut dyn Repairer) -> Result<Vec<Blocks>> {
        let found = self.load(region, Image::salvage_with_stored_sums)?;
        if first_damage(&found).is_none() {
            return Ok(found);
        }
        let attempt = repairer.repair(self, region);
        // After a crash, a marked region's checksums may be out of date. Without a better copy, its data is accepted.
        let found = self.load(region, Image::salvage)?;
        let snapshot = self.id.clone();
        match (first_damage(&found), attempt) {
            (None, _) => Ok(found),
            (Some(offset), Ok(())) => Err(Error::NoGoodCopy { snapshot, offset }),
            (Some(offset), Err(reason)) => Err(Error::Unrepaired {
                snapshot,
                offset,
                reason,
            }),
        }
    }

    /// Returns a region for another node. A block counts as good only if its stored checksum vouches for it.
    pub fn offer(&self, region: u64) -> Result<RegionCopy> {
        let start = self.bytes_of_region(region).start;
        let mut data = Vec::new();
        let mut damaged = Regions::default();
        self.visit(region, Access::Read, |image, range| {
            let blocks = image.salvage_with_stored_sums(range)?;
            damaged.extend(blocks.damaged().map(|offset| (offset - start) / BLOCK_BYTES));
            data.extend(blocks.data);
            Ok(())
        })?;
        let data = data.into();
        Ok(RegionCopy { data, damaged })
    }

    /// Overwrites the bad blocks of a region with the good ones of another node's copy, which must have the same cut.
    ///
    /// The content of the snapshot does not change, so a crash leaves each block either repaired or still bad.
    pub fn mend(&self, region: u64, copy: &RegionCopy) -> Result<()> {
        let bytes = self.bytes_of_region(region);
        if copy.data.len() as u64 != bytes.end - bytes.start {
            return Err(Error::Size(copy.data.len() as u64));
        }
        self.visit(region, Access::Write, |image, range| {
            let mut has_written = false;
            for offset in image.salvage_with_stored_sums(range)?.damaged() {
                let within = offset - bytes.start;
                if !copy.damaged.contains(within / BLOCK_BYTES) {
                    image.put_block(offset, &copy.data[within as usize..][..BLOCK_BYTES as usize])?;
                    has_written = true;
                }
            }
            if has_written { image.sync() } else { Ok(()) }
        })
    }

    /// Shares the extents of the snapshot's image with `target`. Returns the regions in which that is not the
    /// snapshot's content, or `None` without reflinks.
    fn reflink(&self, target: &Image) -> Result<Option<Regions>> {
        let link = |source: &Image| -> Result<bool> {
            Ok(source.data.length()? == self.size_bytes
                && target.data.reflink(&source.data)?
                && target.sums.reflink(&source.sums)?)
        };
        match &self.form {
            Form::Layer(chains) => chains.with_snapshot(&self.id, |chain, index| {
                let mut regions = regions_with(&chain.changed_since(index));
                regions.merge(&chain.base.stale);
                Ok(link(&chain.base)?.then_some(regions))
            }),
            Form::Full(directory) => Ok(link(&snapshot::open(directory)?.0)?.then(Regions::default)),
        }
    }

    /// Copies the snapshot into a new image in `directory`, for a volume of `size_bytes_max`.
    pub(crate) fn copy(&self, directory: &Path, size_bytes_max: u64, repairer: &mut dyn Repairer) -> Result<Image> {
        if self.size_bytes > size_bytes_max {
            return Err(Error::Size(size_bytes_max));
        }
        let mut image = Image::open(directory, self.size_bytes, Access::Create)?;
        let unlinked = self.reflink(&image)?;
        image.extend(self.size_bytes)?;
        let mut regions = self.allocated()?;
        if let Some(unlinked) = &unlinked {
            regions.merge(unlinked);
        } else if let Form::Full(source) = &self.form {
            let needed_bytes = snapshot::open(source)?.0.data.used_bytes()?;
            admit(&image.data, needed_bytes, Lifetime::Temporary)?;
        }
        for region in regions.iter() {
            let is_linked = unlinked.as_ref().is_some_and(|unlinked| !unlinked.contains(region));
            if is_linked && image.read(image.region(region)).is_ok() {
                continue;
            }
            admit(&image.data, REGION_BYTES, Lifetime::Temporary)?;
            for blocks in self.read(region, repairer)? {
                image.store(&blocks)?;
            }
        }
        Ok(image)
    }
}

fn first_damage(extents: &[Blocks]) -> Option<u64> {
    extents.iter().flat_map(Blocks::damaged).next()
}
