//! Extents, the unit of copy-on-write, and their transfer between images together with their checksums.

use std::ops::Range;

use crate::data_file::{ZEROS, is_zero};
use crate::error::Result;
use crate::image::{BLOCK_BYTES, Image, SUM_BYTES, checksum, checksums, regions_of, sums_of};

/// It is part of the stored format, and divides a region.
pub(crate) const EXTENT_BYTES: u64 = 64 << 10;

/// The checksum that marks a block of zeros as the stand-in for an unreadable one.
const UNREADABLE: [u8; SUM_BYTES as usize] = [0xff; SUM_BYTES as usize];

/// Returns the extents that a range of bytes touches below `size_bytes`.
pub(crate) fn extents_of(range: &Range<u64>, size_bytes: u64) -> Range<u64> {
    let end = range.end.min(size_bytes);
    if range.start < end {
        range.start / EXTENT_BYTES..end.div_ceil(EXTENT_BYTES)
    } else {
        0..0
    }
}

/// Returns the bytes of an extent in an image of `size_bytes`.
pub(crate) fn bytes_of(extent: u64, size_bytes: u64) -> Range<u64> {
    (extent * EXTENT_BYTES).min(size_bytes)..((extent + 1) * EXTENT_BYTES).min(size_bytes)
}

/// Whole blocks of one extent with their stored checksums, so that the copy of a corrupt block is known to be corrupt.
#[derive(Debug)]
pub(crate) struct Blocks {
    pub range: Range<u64>,
    pub data: Vec<u8>,
    pub sums: Vec<u8>,
}

impl Blocks {
    /// Returns the offsets of the blocks that do not match their checksums.
    pub(crate) fn damaged(&self) -> impl Iterator<Item = u64> {
        let blocks = self.data.chunks(BLOCK_BYTES as usize);
        let offsets = self.range.clone().step_by(BLOCK_BYTES as usize);
        offsets
            .zip(blocks.zip(self.sums.chunks(SUM_BYTES as usize)))
            .filter(|(_, (block, sum))| checksum(block) != **sum)
            .map(|(offset, _)| offset)
    }
}

/// The result of [`Image::mend`].
#[derive(Default)]
pub(crate) struct Mended {
    pub was_damaged: bool,
    /// The parts of the range that still differ from the new data.
    pub changed: Vec<Range<u64>>,
}

impl Image {
    /// Returns true if the blocks are a hole, and their checksums say that they should be.
    pub(crate) fn is_blank(&self, blocks: &Range<u64>) -> Result<bool> {
        let is_hole = self.data.next_data(blocks.start)?.is_none_or(|data| data >= blocks.end);
        Ok(is_hole && is_zero(&self.sums.read(sums_of(blocks))?))
    }

    /// Reads blocks of one extent without verifying them.
    pub(crate) fn load(&self, range: Range<u64>) -> Result<Blocks> {
        let data = self.data.read(range.clone())?;
        let sums = if regions_of(&range).any(|region| self.stale.contains(region)) {
            checksums(&data)
        } else {
            self.sums.read(sums_of(&range))?
        };
        Ok(Blocks { range, data, sums })
    }

    /// [`Self::load`] in which an unreadable sector becomes a corrupt block, so that it costs a copy only that block.
    pub(crate) fn salvage(&self, range: Range<u64>) -> Result<Blocks> {
        match self.load(range.clone()) {
            Err(error) if error.is_medium_error() => {}
            loaded => return loaded,
        }
        let (mut data, mut sums) = (Vec::new(), Vec::new());
        for offset in range.clone().step_by(BLOCK_BYTES as usize) {
            match self.load(offset..offset + BLOCK_BYTES) {
                Ok(block) => {
                    data.extend(block.data);
                    sums.extend(block.sums);
                }
                Err(error) if error.is_medium_error() => {
                    // With its stored checksum, a later repair can tell that it has the block's content.
                    let stored = self.sums.read(sums_of(&(offset..offset + BLOCK_BYTES))).ok();
                    let is_exact = !regions_of(&range).any(|region| self.stale.contains(region));
                    data.extend(ZEROS);
                    sums.extend(stored.filter(|_| is_exact).unwrap_or_else(|| UNREADABLE.into()));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Blocks { range, data, sums })
    }

    /// [`Self::salvage`] in which a block of a stale region is corrupt unless it matches its stored checksum.
    pub(crate) fn salvage_with_stored_sums(&self, range: Range<u64>) -> Result<Blocks> {
        let mut blocks = self.salvage(range.clone())?;
        if regions_of(&range).any(|region| self.stale.contains(region)) {
            let stored = self.sums.read(sums_of(&range))?;
            let pairs = blocks.sums.chunks_mut(SUM_BYTES as usize);
            for (sum, stored) in pairs.zip(stored.chunks(SUM_BYTES as usize)) {
                if *sum != UNREADABLE {
                    sum.copy_from_slice(stored);
                }
            }
        }
        Ok(blocks)
    }

    /// Overwrites one block and its checksum.
    pub(crate) fn put_block(&self, offset: u64, block: &[u8]) -> Result<()> {
        self.data.write(offset, block)?;
        self.sums
            .write(sums_of(&(offset..offset + BLOCK_BYTES)).start, &checksum(block))
    }

    /// Writes blocks with their checksums, and with holes for zeros.
    pub(crate) fn store(&mut self, blocks: &Blocks) -> Result<()> {
        self.write_runs(blocks.range.start, &blocks.data)?;
        self.sums.write(sums_of(&blocks.range).start, &blocks.sums)
    }

    /// Returns the space that a copy of the extents takes at most, if it has `size_bytes`.
    pub(crate) fn cost_of(&self, extents: impl Iterator<Item = u64>, size_bytes: u64) -> Result<u64> {
        let mut bytes = 0;
        for range in extents.map(|extent| bytes_of(extent, size_bytes)) {
            if !self.is_blank(&range)? {
                bytes += range.end - range.start;
            }
        }
        Ok(bytes)
    }

    /// Repairs the unreadable blocks for which `data` has the content that their checksums describe, and the
    /// checksums of those that have that content.
    pub(crate) fn mend(&self, range: &Range<u64>, data: &[u8]) -> Result<Mended> {
        let part_of = |part: &Range<u64>| &data[(part.start - range.start) as usize..(part.end - range.start) as usize];
        let mut mended = Mended::default();
        for extent in extents_of(range, self.size_bytes) {
            let bytes = bytes_of(extent, self.size_bytes);
            let part = bytes.start.max(range.start)..bytes.end.min(range.end);
            let mut found = self.read(part.clone());
            if found.is_err() {
                for block in part.start.div_ceil(BLOCK_BYTES)..part.end / BLOCK_BYTES {
                    let block = block * BLOCK_BYTES..(block + 1) * BLOCK_BYTES;
                    let is_original = |sum: Vec<u8>| sum == checksum(part_of(&block));
                    // Lost data reads as zeros, so zeros do not show that only the checksum is wrong.
                    let is_same = |found: Vec<u8>| found == part_of(&block) && !is_zero(&found);
                    if self.read(block.clone()).is_err()
                        && (self.sums.read(sums_of(&block)).is_ok_and(is_original)
                            || self.data.read(block.clone()).is_ok_and(is_same))
                    {
                        self.put_block(block.start, part_of(&block))?;
                    }
                }
                mended.was_damaged = true;
                found = self.read(part.clone());
            }
            if !found.is_ok_and(|found| found == part_of(&part)) {
                mended.changed.push(part);
            }
        }
        Ok(mended)
    }
}
