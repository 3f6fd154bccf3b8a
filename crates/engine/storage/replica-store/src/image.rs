//! A raw sparse image with a checksum for each block.
//!
//! A checksum is the block's CRC-32C, XORed with that of zeros so that a hole in one file matches a hole in the other.

use std::ops::Range;
use std::path::Path;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::thread;

use bytes::Bytes;
use engenho_replication::{IO_BYTES_MAX, REGION_BYTES, Regions, VOLUME_BYTES_MAX};

use crate::data_file::{Access, DataFile, ZEROS, is_zero};
use crate::error::{Error, Result};
use crate::layout::{CHECKSUMS, IMAGE};
use crate::writeback::Writeback;

pub(crate) const BLOCK_BYTES: u64 = engenho_replication::BLOCK_BYTES;
pub(crate) const SUM_BYTES: u64 = 4;
const CRC_OF_ZEROS: u32 = 0x98f9_4189;
const CHECKSUM_THREADS_MAX: usize = 4;

/// Returns the regions that a range of bytes touches.
pub(crate) fn regions_of(range: &Range<u64>) -> Range<u64> {
    if range.is_empty() {
        0..0
    } else {
        range.start / REGION_BYTES..range.end.div_ceil(REGION_BYTES)
    }
}

pub(crate) fn check_size(size_bytes: u64) -> Result<()> {
    let is_valid = (1..=VOLUME_BYTES_MAX).contains(&size_bytes) && size_bytes.is_multiple_of(BLOCK_BYTES);
    if is_valid { Ok(()) } else { Err(Error::Size(size_bytes)) }
}

pub(crate) fn checksum(block: &[u8]) -> [u8; 4] {
    (crc32c::crc32c(block) ^ CRC_OF_ZEROS).to_le_bytes()
}

pub(crate) fn checksums(blocks: &[u8]) -> Vec<u8> {
    Vec::from_iter(blocks.chunks(BLOCK_BYTES as usize).map(checksum)).into_flattened()
}

/// Widens a range to whole blocks.
fn blocks_of(range: &Range<u64>) -> Range<u64> {
    range.start / BLOCK_BYTES * BLOCK_BYTES..range.end.next_multiple_of(BLOCK_BYTES)
}

/// Returns the place of whole blocks in the file of checksums.
pub(crate) fn sums_of(blocks: &Range<u64>) -> Range<u64> {
    blocks.start / BLOCK_BYTES * SUM_BYTES..blocks.end / BLOCK_BYTES * SUM_BYTES
}

/// The new content of a range.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    Data(&'a [u8]),
    /// Data whose blocks of zeros become holes.
    Sparse(&'a [u8]),
    Zeros,
}

/// The image and the checksums of a replica or snapshot.
#[derive(Debug)]
pub(crate) struct Image {
    pub data: DataFile,
    pub sums: DataFile,
    pub size_bytes: u64,
    /// Regions whose checksums may be out of date, because a write was interrupted. They are not verified.
    pub stale: Regions,
    writeback: Writeback,
}

impl Image {
    /// Opens the files. A missing file of checksums is created unless `access` is `Read`.
    pub(crate) fn open(directory: &Path, size_bytes: u64, access: Access) -> Result<Self> {
        check_size(size_bytes)?;
        let data = DataFile::open(directory.join(IMAGE), access)?;
        if access != Access::Create && data.length()? < size_bytes {
            return Err(Error::Damaged {
                path: data.path().into(),
                reason: "it is shorter than the volume",
            });
        }
        let sums = DataFile::open(
            directory.join(CHECKSUMS),
            if access == Access::Read { access } else { Access::Create },
        )?;
        Ok(Self {
            data,
            sums,
            size_bytes,
            stale: Regions::default(),
            writeback: Writeback::default(),
        })
    }

    /// Opens existing files, and fails if the checksums are missing.
    pub(crate) fn open_whole(directory: &Path, size_bytes: u64, access: Access) -> Result<Self> {
        let image = Self::open(directory, size_bytes, access)?;
        if image.has_checksums()? {
            return Ok(image);
        }
        Err(Error::Damaged {
            path: image.sums.path().into(),
            reason: "it is shorter than the volume needs",
        })
    }

    pub(crate) fn has_checksums(&self) -> Result<bool> {
        Ok(self.sums.length()? >= sums_of(&(0..self.size_bytes)).end)
    }

    /// Extends both files. The caller sets `size_bytes` once that is durable.
    pub(crate) fn extend(&self, size_bytes: u64) -> Result<()> {
        check_size(size_bytes)?;
        self.data.extend(size_bytes)?;
        self.sums.extend(sums_of(&(0..size_bytes)).end)
    }

    pub(crate) fn sync(&self) -> Result<()> {
        self.data.sync()?;
        self.sums.sync()
    }

    /// Syncs the data without the checksums.
    pub(crate) fn sync_data(&mut self) -> Result<()> {
        self.writeback.reset();
        self.data.sync()
    }

    pub(crate) fn range(&self, offset: u64, length: u64) -> Result<Range<u64>> {
        match offset.checked_add(length) {
            Some(end) if end <= self.size_bytes => Ok(offset..end),
            _ => Err(Error::Range {
                offset,
                length,
                bounds: "the volume",
            }),
        }
    }

    pub(crate) fn region(&self, region: u64) -> Range<u64> {
        (region * REGION_BYTES).min(self.size_bytes)..((region + 1) * REGION_BYTES).min(self.size_bytes)
    }

    /// Returns the regions that have data, or whose checksums say that they should.
    pub(crate) fn allocated(&self) -> Result<Regions> {
        let mut regions = Regions::default();
        for (file, unit) in [
            (&self.data, REGION_BYTES),
            (&self.sums, sums_of(&(0..REGION_BYTES)).end),
        ] {
            let mut next = 0;
            while let Some(region) = file.next_data(next * unit)?.map(|offset| offset / unit)
                && region * REGION_BYTES < self.size_bytes
            {
                let expects_data = || {
                    !self
                        .sums
                        .read(sums_of(&self.region(region)))
                        .is_ok_and(|sums| is_zero(&sums))
                };
                if unit == REGION_BYTES || (!regions.contains(region) && expects_data()) {
                    regions.insert(region);
                }
                next = region + 1;
            }
        }
        Ok(regions)
    }

    /// Returns the leading regions that are holes, and whose checksums say that they should be.
    pub(crate) fn leading_holes(&self, regions: Range<u64>) -> Result<Range<u64>> {
        let start = regions.start * REGION_BYTES;
        let data = self.data.next_data(start)?.unwrap_or(u64::MAX).min(self.size_bytes);
        let end = regions.end.min(data / REGION_BYTES);
        let is_blank = regions.start < end && is_zero(&self.sums.read(sums_of(&(start..end * REGION_BYTES)))?);
        Ok(if is_blank { regions.start..end } else { 0..0 })
    }

    /// Returns true if writing the range fills a hole. `SEEK_HOLE` would scan to the end of a dense image.
    pub(crate) fn has_hole(&self, range: &Range<u64>) -> Result<bool> {
        for block in blocks_of(range).step_by(BLOCK_BYTES as usize) {
            if self.data.next_data(block)? != Some(block) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads a range and verifies it.
    pub(crate) fn read(&self, range: Range<u64>) -> Result<Bytes> {
        let blocks = blocks_of(&range);
        let (data, sums) = (self.data.read(blocks.clone())?, self.sums.read(sums_of(&blocks))?);
        for (index, (block, sum)) in data
            .chunks(BLOCK_BYTES as usize)
            .zip(sums.chunks(SUM_BYTES as usize))
            .enumerate()
        {
            let offset = blocks.start + index as u64 * BLOCK_BYTES;
            if checksum(block) != sum && !self.stale.contains(offset / REGION_BYTES) {
                return Err(Error::Corrupt {
                    path: self.data.path().into(),
                    offset,
                });
            }
        }
        Ok(Bytes::from(data).slice((range.start - blocks.start) as usize..(range.end - blocks.start) as usize))
    }

    /// Drops a range from the page cache, so that the next read of it reaches the medium.
    pub(crate) fn evict(&self, range: &Range<u64>) {
        // Only whole folios are evicted, and one can be larger than a region.
        const FOLIO_BYTES_MAX: u64 = 2 << 20;
        self.data
            .evict(range.start / FOLIO_BYTES_MAX * FOLIO_BYTES_MAX..range.end.next_multiple_of(FOLIO_BYTES_MAX));
    }

    /// Returns true if a stale region does not match its checksums.
    pub(crate) fn is_doubtful(&self, region: u64) -> Result<bool> {
        let blocks = self.region(region);
        Ok(self.stale.contains(region) && self.sums.read(sums_of(&blocks))? != checksums(&self.data.read(blocks)?))
    }

    /// Computes the checksums of a stale region from its data.
    pub(crate) fn refresh(&mut self, region: u64) -> Result<()> {
        self.store_checksums(region).map(|()| self.stale.remove(region))
    }

    /// Computes the checksums of all regions that have data, on several cores.
    pub(crate) fn store_all_checksums(&self) -> Result<()> {
        let regions = self.allocated()?;
        let queue = Mutex::new(regions.iter());
        let next = || queue.lock().unwrap_or_else(PoisonError::into_inner).next();
        let failure = OnceLock::new();
        let store = |region| self.store_checksums(region).map_err(|error| failure.set(error));
        let work = || drop(std::iter::from_fn(next).try_for_each(store));
        thread::scope(|scope| {
            for _ in 1..thread::available_parallelism()
                .map_or(1, usize::from)
                .min(CHECKSUM_THREADS_MAX)
            {
                // The other threads do the work of one that cannot start.
                let _ = thread::Builder::new()
                    .name("checksums".into())
                    .spawn_scoped(scope, work);
            }
            work();
        });
        failure.into_inner().map_or(Ok(()), Err)
    }

    fn store_checksums(&self, region: u64) -> Result<()> {
        let blocks = self.region(region);
        if self
            .data
            .next_data(blocks.start)?
            .is_some_and(|offset| offset < blocks.end)
        {
            self.sums
                .write(sums_of(&blocks).start, &checksums(&self.data.read(blocks)?))
        } else {
            self.sums.punch(sums_of(&blocks))
        }
    }

    /// Changes a range, which may have any alignment.
    pub(crate) fn write(&mut self, range: Range<u64>, content: Content) -> Result<()> {
        let start = range.start.next_multiple_of(BLOCK_BYTES).min(range.end);
        let end = (range.end / BLOCK_BYTES * BLOCK_BYTES).max(start);
        for part in [range.start..start, start..end, end..range.end]
            .into_iter()
            .filter(|part| !part.is_empty())
        {
            let within = (part.start - range.start) as usize..(part.end - range.start) as usize;
            let written = match (content, part == blocks_of(&part)) {
                (Content::Zeros, true) => self
                    .data
                    .punch(part.clone())
                    .and_then(|()| self.sums.punch(sums_of(&part))),
                (Content::Zeros, false) => self.patch(&part, &ZEROS[..within.len()]),
                (Content::Data(data) | Content::Sparse(data), false) => self.patch(&part, &data[within]),
                (Content::Data(data), true) => self.write_blocks(&part, &data[within]),
                (Content::Sparse(data), true) => self.write_sparse(&part, &data[within]),
            };
            written.inspect_err(|_| self.adopt(&blocks_of(&part)))?;
        }
        (start.div_ceil(REGION_BYTES)..end / REGION_BYTES).for_each(|region| self.stale.remove(region));
        Ok(())
    }

    /// Accepts the content that a failed write left in its blocks. Their regions become stale only as a last resort,
    /// because that hides corruption in the other blocks.
    fn adopt(&mut self, blocks: &Range<u64>) {
        let recompute = || {
            let sums = checksums(&self.data.read(blocks.clone())?);
            if sums == self.sums.read(sums_of(blocks))? {
                return Ok(());
            }
            self.sums.write(sums_of(blocks).start, &sums)
        };
        if blocks.end - blocks.start > IO_BYTES_MAX || recompute().is_err() {
            self.stale.extend(regions_of(blocks));
        }
    }

    fn write_data(&mut self, offset: u64, data: &[u8]) -> Result<()> {
        self.data.write(offset, data)?;
        self.writeback.note_write(&self.data, data.len() as u64);
        Ok(())
    }

    fn write_blocks(&mut self, blocks: &Range<u64>, data: &[u8]) -> Result<()> {
        self.write_data(blocks.start, data)?;
        self.sums.write(sums_of(blocks).start, &checksums(data))
    }

    fn write_sparse(&mut self, blocks: &Range<u64>, data: &[u8]) -> Result<()> {
        self.write_runs(blocks.start, data)?;
        if is_zero(data) {
            self.sums.punch(sums_of(blocks))
        } else {
            self.sums.write(sums_of(blocks).start, &checksums(data))
        }
    }

    /// Writes whole blocks, with holes for zeros.
    pub(crate) fn write_runs(&mut self, mut offset: u64, data: &[u8]) -> Result<()> {
        for run in data
            .as_chunks::<{ BLOCK_BYTES as usize }>()
            .0
            .chunk_by(|left, right| is_zero(left) == is_zero(right))
        {
            let end = offset + run.len() as u64 * BLOCK_BYTES;
            if !is_zero(&run[0]) {
                self.write_data(offset, run.as_flattened())?;
            } else if self.data.next_data(offset)?.is_some_and(|next| next < end) {
                self.data.punch(offset..end)?;
            }
            offset = end;
        }
        Ok(())
    }

    /// Changes part of one block. The checksum changes by the difference, so a corrupt block stays corrupt.
    fn patch(&mut self, part: &Range<u64>, data: &[u8]) -> Result<()> {
        let place = blocks_of(part);
        let (mut block, mut sum) = (self.data.read(place.clone())?, self.sums.read(sums_of(&place))?);
        if is_zero(data) && self.has_hole(part)? {
            return Ok(());
        }
        let old = checksum(&block);
        block[(part.start - place.start) as usize..][..data.len()].copy_from_slice(data);
        sum.iter_mut()
            .zip(old)
            .zip(checksum(&block))
            .for_each(|((byte, old), new)| *byte ^= old ^ new);
        self.write_data(part.start, data)?;
        self.sums.write(sums_of(&place).start, &sum)
    }

    /// Copies a region with its stored checksums, so that the copy of a corrupt block is known to be corrupt.
    pub(crate) fn copy_region(&mut self, source: &Self, region: u64) -> Result<()> {
        self.store(&source.salvage(self.region(region))?)
    }
}
