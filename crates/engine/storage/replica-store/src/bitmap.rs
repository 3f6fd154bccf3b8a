//! The write-intent bitmap on disk.
//!
//! Each sector has 508 bytes of bits, lowest first, and their CRC-32C seeded with the sector's number. All regions of a
//! torn or missing sector count as marked, which only costs a longer resync.

use std::collections::BTreeSet;
use std::path::Path;

use engenho_replication::{REGION_BYTES, Regions};

use crate::data_file::{Access, DataFile};
use crate::error::{Error, Result};

pub(crate) const FILE: &str = "bitmap";
pub(crate) const SECTOR_BYTES: usize = 512;
pub(crate) const BITS_BYTES: usize = SECTOR_BYTES - 4;
pub(crate) const SECTOR_REGIONS: u64 = BITS_BYTES as u64 * 8;

/// The marked regions. A region that is marked here is durably marked in the file.
#[derive(Debug)]
pub(crate) struct Bitmap {
    file: DataFile,
    sectors: Vec<[u8; BITS_BYTES]>,
    regions: u64,
}

pub(crate) fn checksum(sector: usize, bits: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(sector as u32, bits).to_le_bytes()
}

/// Returns the sector, byte and mask of a region's bit.
pub(crate) fn position(region: u64) -> (usize, usize, u8) {
    (
        (region / SECTOR_REGIONS) as usize,
        (region % SECTOR_REGIONS / 8) as usize,
        1 << (region % 8),
    )
}

impl Bitmap {
    fn empty(directory: &Path) -> Result<Self> {
        Ok(Self {
            file: DataFile::open(directory.join(FILE), Access::Create)?,
            sectors: Vec::new(),
            regions: 0,
        })
    }

    pub(crate) fn create(directory: &Path, size_bytes: u64) -> Result<()> {
        Self::empty(directory)?.grow(size_bytes)
    }

    pub(crate) fn open(directory: &Path, size_bytes: u64) -> Result<Self> {
        let mut bitmap = Self::empty(directory)?;
        bitmap.regions = size_bytes.div_ceil(REGION_BYTES);
        bitmap.sectors = vec![[0xff; BITS_BYTES]; bitmap.regions.div_ceil(SECTOR_REGIONS) as usize];
        // A crashed process may have left marks in the page cache only.
        bitmap.file.sync()?;
        let bytes = bitmap
            .file
            .read(0..bitmap.file.length()?.min((bitmap.sectors.len() * SECTOR_BYTES) as u64))?;
        for (sector, stored) in bytes.as_chunks::<SECTOR_BYTES>().0.iter().enumerate() {
            let (bits, sum) = stored.split_at(BITS_BYTES);
            if sum == checksum(sector, bits) {
                bitmap.sectors[sector].copy_from_slice(bits);
            }
        }
        Ok(bitmap)
    }

    pub(crate) fn grow(&mut self, size_bytes: u64) -> Result<()> {
        let regions = size_bytes.div_ceil(REGION_BYTES).max(self.regions);
        self.sectors
            .resize(regions.div_ceil(SECTOR_REGIONS) as usize, [0; BITS_BYTES]);
        self.write(self.regions.div_ceil(SECTOR_REGIONS) as usize..self.sectors.len())?;
        self.file.sync()?;
        self.regions = regions;
        Ok(())
    }

    pub(crate) fn contains(&self, region: u64) -> bool {
        let (sector, byte, mask) = position(region);
        region < self.regions && self.sectors[sector][byte] & mask != 0
    }

    pub(crate) fn marked(&self) -> Regions {
        let bytes = (0..).zip(self.sectors.as_flattened()).filter(|(_, byte)| **byte != 0);
        let candidates = bytes.flat_map(|(index, _)| index * 8..index * 8 + 8);
        candidates.filter(|region| self.contains(*region)).collect()
    }

    pub(crate) fn mark(&mut self, regions: &Regions) -> Result<()> {
        let new: Regions = regions.iter().filter(|region| !self.contains(*region)).collect();
        if let Some(region) = new.iter().find(|region| *region >= self.regions) {
            return Err(Error::Range {
                offset: region * REGION_BYTES,
                length: REGION_BYTES,
                bounds: "the volume",
            });
        }
        if new.is_empty() {
            return Ok(());
        }
        let changed = self.set(&new, true);
        self.write(changed)
            .and_then(|()| self.file.sync())
            .inspect_err(|_| drop(self.set(&new, false)))
    }

    /// Clears marks without a sync.
    pub(crate) fn unmark(&mut self, regions: &Regions) -> Result<()> {
        let changed = self.set(regions, false);
        self.write(changed)
    }

    fn set(&mut self, regions: &Regions, is_marked: bool) -> BTreeSet<usize> {
        let mut changed = BTreeSet::new();
        for (sector, byte, mask) in regions.iter().filter(|region| *region < self.regions).map(position) {
            let byte = &mut self.sectors[sector][byte];
            *byte = if is_marked { *byte | mask } else { *byte & !mask };
            changed.insert(sector);
        }
        changed
    }

    fn write(&self, sectors: impl IntoIterator<Item = usize>) -> Result<()> {
        sectors.into_iter().try_for_each(|sector| {
            let bits = &self.sectors[sector][..];
            self.file.write(
                (sector * SECTOR_BYTES) as u64,
                &[bits, &checksum(sector, bits)].concat(),
            )
        })
    }
}
