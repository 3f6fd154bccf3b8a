//! A view: a temporary, writable copy-on-write snapshot, from which a backup reads.
//!
//! It ends with the process, so nothing is synced, and its list of extents is only in memory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use engenho_replication::Regions;

use crate::budget::{Lifetime, admit};
use crate::data_file::{Access, is_zero};
use crate::error::{Error, Result};
use crate::extent::{bytes_of, extents_of};
use crate::image::{Content, Image, sums_of};
use crate::layout::Staging;

/// Dropping a view deletes its files.
#[derive(Debug)]
pub(crate) struct View {
    pub image: Image,
    /// The extents that are read from `image` instead of the replica.
    extents: Regions,
    /// The CRC-32C of the checksums of each extent with data. Without a sync, nothing else shows a failed writeback.
    seals: BTreeMap<u64, u32>,
    _staging: Staging,
}

fn seal(sums: &[u8]) -> Option<u32> {
    (!is_zero(sums)).then(|| crc32c::crc32c(sums))
}

impl View {
    pub(crate) fn start(live: &Image, directory: PathBuf) -> Result<Self> {
        let staging = Staging::new(directory)?;
        let image = Image::open(staging.path(), live.size_bytes, Access::Create)?;
        image.extend(live.size_bytes)?;
        Ok(Self {
            image,
            extents: Regions::default(),
            seals: BTreeMap::new(),
            _staging: staging,
        })
    }

    pub(crate) fn takes_space(&self) -> bool {
        !self.seals.is_empty()
    }

    /// Copies the extents of `live` that the range touches. It must precede their change.
    pub(crate) fn preserve(&mut self, live: &Image, range: &Range<u64>) -> Result<()> {
        for extent in extents_of(range, self.image.size_bytes) {
            let bytes = bytes_of(extent, self.image.size_bytes);
            if !self.extents.contains(extent) && !live.is_blank(&bytes)? {
                admit(&live.data, bytes.end - bytes.start, Lifetime::Temporary)?;
                let blocks = live.salvage(bytes)?;
                self.image.store(&blocks)?;
                self.seals.extend(seal(&blocks.sums).map(|seal| (extent, seal)));
            }
            self.extents.insert(extent);
        }
        Ok(())
    }

    fn check_seal(&self, extent: u64, sums: &[u8]) -> Result<()> {
        if seal(sums) == self.seals.get(&extent).copied() {
            return Ok(());
        }
        Err(Error::Corrupt {
            path: self.image.data.path().into(),
            offset: bytes_of(extent, self.image.size_bytes).start,
        })
    }

    fn sums(&self, extent: u64) -> Result<Vec<u8>> {
        self.image.sums.read(sums_of(&bytes_of(extent, self.image.size_bytes)))
    }

    /// Reads a range and verifies it.
    pub(crate) fn read(&self, live: &Image, range: Range<u64>) -> Result<Bytes> {
        let extents = extents_of(&range, self.image.size_bytes);
        if !extents.clone().any(|extent| self.extents.contains(extent)) {
            return live.read(range);
        }
        let mut data = Vec::with_capacity((range.end - range.start) as usize);
        for extent in extents {
            let bytes = bytes_of(extent, self.image.size_bytes);
            let part = bytes.start.max(range.start)..bytes.end.min(range.end);
            if self.extents.contains(extent) {
                data.extend_from_slice(&self.image.read(part)?);
                self.check_seal(extent, &self.sums(extent)?)?;
            } else {
                data.extend_from_slice(&live.read(part)?);
            }
        }
        Ok(data.into())
    }

    /// Changes the view alone, as the replay of a journal does.
    pub(crate) fn write(&mut self, live: &Image, range: Range<u64>, content: Content) -> Result<()> {
        self.preserve(live, &range)?;
        if !matches!(content, Content::Zeros) {
            admit(&live.data, range.end - range.start, Lifetime::Temporary)?;
        }
        let mut extents = extents_of(&range, self.image.size_bytes);
        extents
            .clone()
            .try_for_each(|extent| self.check_seal(extent, &self.sums(extent)?))?;
        self.image.write(range, content)?;
        extents.try_for_each(|extent| {
            match seal(&self.sums(extent)?) {
                Some(seal) => self.seals.insert(extent, seal),
                None => self.seals.remove(&extent),
            };
            Ok(())
        })
    }
}
