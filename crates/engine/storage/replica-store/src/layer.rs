//! One layer of a chain: the extents that were preserved while it was the newest.
//!
//! `image` and `checksums` have them at their usual offsets, and `extents` lists them. Each of its sectors has
//! 508 bytes of bits, lowest first, and their CRC-32C seeded with the sector's number. A bit is set only after its
//! extent is synced, and is never cleared. A sector that fails its checksum makes the layer unusable, because a missing
//! bit would pass off newer data as the snapshot's.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use engenho_replication::Regions;
use serde::{Deserialize, Serialize};

use crate::bitmap::{BITS_BYTES, SECTOR_BYTES, SECTOR_REGIONS, checksum, position};
use crate::data_file::{Access, DataFile};
use crate::error::{Error, Result};
use crate::extent::{Blocks, EXTENT_BYTES, bytes_of};
use crate::image::{Image, check_size, sums_of};
use crate::layout::{self, EXTENTS};

/// The number of sectors that are read or written at once.
const BATCH_SECTORS: usize = 2048;

/// The purpose of a layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Role {
    Snapshot {
        id: String,
        cut: u64,
    },
    /// The replica's content before a resync.
    Fallback,
    /// It stays until the next older layer has its extents.
    Deleted,
    /// An unfinished copy of another node's snapshot. It is always the oldest layer, and is stored as `Deleted`.
    #[serde(skip)]
    Incoming,
}

/// A layer's entry in the manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Entry {
    /// The name of its directory.
    pub number: u64,
    pub size_bytes: u64,
    pub role: Role,
}

/// A layer keeps no file open, because a volume may have dozens.
#[derive(Debug)]
pub(crate) struct Layer {
    pub entry: Entry,
    /// The extents that are durably here.
    pub extents: Regions,
}

fn sector(number: usize, bits: &[u8]) -> Vec<u8> {
    [bits, &checksum(number, bits)].concat()
}

impl Entry {
    /// Returns the entry as the manifest has it.
    pub(crate) fn stored(&self) -> Self {
        let mut entry = self.clone();
        if entry.role == Role::Incoming {
            entry.role = Role::Deleted;
        }
        entry
    }

    pub(crate) fn directory(&self, layers: &Path) -> PathBuf {
        layers.join(self.number.to_string())
    }

    fn batches(&self) -> impl Iterator<Item = Range<usize>> {
        let count = self.size_bytes.div_ceil(EXTENT_BYTES).div_ceil(SECTOR_REGIONS) as usize;
        (0..count)
            .step_by(BATCH_SECTORS)
            .map(move |first| first..count.min(first + BATCH_SECTORS))
    }
}

/// Reads and verifies sectors, and returns their bits.
fn read_bits(file: &DataFile, sectors: Range<usize>) -> Result<Vec<u8>> {
    let damaged = |reason| Error::Damaged {
        path: file.path().into(),
        reason,
    };
    let range = (sectors.start * SECTOR_BYTES) as u64..(sectors.end * SECTOR_BYTES) as u64;
    if file.length()? < range.end {
        return Err(damaged("it is too short"));
    }
    let mut all = Vec::new();
    for (number, stored) in sectors.zip(file.read(range)?.chunks(SECTOR_BYTES)) {
        let (bits, sum) = stored.split_at(BITS_BYTES);
        if sum != checksum(number, bits) {
            return Err(damaged("its checksum is wrong"));
        }
        all.extend(bits);
    }
    Ok(all)
}

impl Layer {
    /// Creates a durable, empty layer in the directory `layers`. Later updates of its list need no space.
    pub(crate) fn create(layers: &Path, entry: Entry) -> Result<Self> {
        let directory = entry.directory(layers);
        layout::remove_all(&directory)?;
        layout::create(&directory)?;
        let image = Image::open(&directory, entry.size_bytes, Access::Create)?;
        image.extend(entry.size_bytes)?;
        let file = DataFile::open(directory.join(EXTENTS), Access::Create)?;
        for batch in entry.batches() {
            let sectors: Vec<_> = batch.clone().map(|number| sector(number, &[0; BITS_BYTES])).collect();
            file.write((batch.start * SECTOR_BYTES) as u64, &sectors.concat())?;
        }
        file.sync()?;
        image.sync()?;
        layout::sync(&directory)?;
        Ok(Self {
            entry,
            extents: Regions::default(),
        })
    }

    pub(crate) fn open(layers: &Path, entry: Entry) -> Result<Self> {
        check_size(entry.size_bytes)?;
        let file = DataFile::open(entry.directory(layers).join(EXTENTS), Access::Write)?;
        // A crashed process may have left bits in the page cache only, and a failed fsync leaves them there for good.
        if !planted!("open-unsynced") {
            file.sync()?;
        }
        file.evict(0..0);
        let mut extents = Regions::default();
        for batch in entry.batches() {
            let first = batch.start as u64 * SECTOR_REGIONS;
            for (index, byte) in (0..).zip(read_bits(&file, batch)?).filter(|(_, byte)| *byte != 0) {
                extents.extend(
                    (0..8)
                        .filter(|bit| byte >> bit & 1 == 1)
                        .map(|bit| first + index * 8 + bit),
                );
            }
        }
        let layer = Self { entry, extents };
        layer.image(layers, Access::Read)?;
        Ok(layer)
    }

    pub(crate) fn image(&self, layers: &Path, access: Access) -> Result<Image> {
        Image::open_whole(&self.entry.directory(layers), self.entry.size_bytes, access)
    }

    /// Copies extents from `source`, and returns once the layer has them durably. All of them share three syncs.
    pub(crate) fn fill(&mut self, layers: &Path, source: &Image, extents: &Regions) -> Result<()> {
        let mut image = self.image(layers, Access::Write)?;
        let mut has_data = false;
        for range in extents.iter().map(|extent| bytes_of(extent, self.entry.size_bytes)) {
            if !source.is_blank(&range)? || !image.is_blank(&range)? {
                image.store(&source.salvage(range)?)?;
                has_data = true;
            }
        }
        if has_data && !planted!("list-unsynced-data") {
            image.sums.start_writeback();
            image.sync()?;
        }
        self.list(layers, extents)
    }

    /// Stores extents durably. Those that the layer has are overwritten, so nothing may depend on its content yet.
    pub(crate) fn overwrite(&mut self, layers: &Path, extents: &[(u64, Blocks)]) -> Result<()> {
        let mut image = self.image(layers, Access::Write)?;
        for (_, blocks) in extents {
            image.store(blocks)?;
        }
        if !planted!("incoming-unsynced") {
            image.sync()?;
        }
        self.list(layers, &extents.iter().map(|(extent, _)| *extent).collect())
    }

    /// Adds extents to the list, once their data is synced.
    fn list(&mut self, layers: &Path, extents: &Regions) -> Result<()> {
        let mut changed: BTreeMap<usize, Vec<(usize, u8)>> = BTreeMap::new();
        for (number, byte, mask) in extents.iter().map(position) {
            changed.entry(number).or_default().push((byte, mask));
        }
        let file = DataFile::open(self.entry.directory(layers).join(EXTENTS), Access::Write)?;
        for (number, masks) in changed {
            let mut bits = read_bits(&file, number..number + 1)?;
            masks.into_iter().for_each(|(byte, mask)| bits[byte] |= mask);
            file.write((number * SECTOR_BYTES) as u64, &sector(number, &bits))?;
        }
        if !planted!("overwrite-before-listed") {
            file.sync()?;
        }
        self.extents.merge(extents);
        Ok(())
    }
}

/// Frees the space of extents that nothing reads any more.
pub(crate) fn release(image: &Image, extents: &Regions) -> Result<()> {
    let extents = Vec::from_iter(extents.iter());
    for run in extents.chunk_by(|left, right| left + 1 == *right) {
        let range = bytes_of(run[0], image.size_bytes).start..bytes_of(run[run.len() - 1], image.size_bytes).end;
        image.data.punch(range.clone())?;
        image.sums.punch(sums_of(&range))?;
    }
    Ok(())
}
