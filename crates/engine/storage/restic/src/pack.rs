//! restic's pack files: encrypted blobs, an encrypted header that lists them, and the header's length.

use std::num::NonZeroU32;
use std::ops::Range;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use rustic_core::repofile::{BlobType, MasterKey};
use rustic_core::{FileType, Id};
use serde::{Deserialize, Serialize};

use crate::cipher::{self, OVERHEAD_BYTES, PLAIN_BYTES_MAX};
use crate::error::{Error, Result};
use crate::storage::{file_name, hash, hex};

/// Size of a length in the header, and of the header's own length.
const LENGTH_BYTES: usize = 4;
/// Size of a header's entry for a blob that is not compressed.
const ENTRY_BYTES: usize = 1 + LENGTH_BYTES + 32;
/// restic's limit.
const HEADER_BYTES_MAX: u64 = 16 << 20;
/// The bits of an entry's first byte.
const IS_TREE: u8 = 1;
const IS_COMPRESSED: u8 = 2;

/// A blob in a pack, as the index describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Blob {
    pub id: Id,
    #[serde(rename = "type")]
    pub kind: BlobType,
    pub offset: u32,
    pub length: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uncompressed_length: Option<NonZeroU32>,
}

impl Blob {
    pub(crate) fn range(&self) -> Range<usize> {
        self.offset as usize..self.offset as usize + self.length as usize
    }

    /// Returns whether the pack exists, and is long enough.
    pub(crate) fn is_within(&self, pack_bytes: Option<&u64>) -> bool {
        pack_bytes.is_some_and(|bytes| self.range().end as u64 <= *bytes)
    }

    pub(crate) fn plain_bytes(&self) -> usize {
        let stored = (self.length as usize).saturating_sub(OVERHEAD_BYTES);
        self.uncompressed_length.map_or(stored, |length| length.get() as usize)
    }

    /// Returns the verified content, or `None` if it is damaged. `part` is the pack from the offset `start`.
    pub(crate) fn open(&self, key: &MasterKey, part: &[u8], start: usize) -> Option<Vec<u8>> {
        let range = self.range();
        let plain = self.decode(key, part.get(range.start.checked_sub(start)?..range.end - start)?)?;
        (plain.len() == self.plain_bytes() && hash(&plain) == self.id).then_some(plain)
    }

    /// Decrypts and decompresses the stored blob, without comparing it with its ID.
    pub(crate) fn decode(&self, key: &MasterKey, sealed: &[u8]) -> Option<Vec<u8>> {
        let opened = cipher::open(key, sealed)?;
        match self.uncompressed_length {
            Some(_) => zstd::bulk::decompress(&opened, self.plain_bytes().min(PLAIN_BYTES_MAX)).ok(),
            None => Some(opened),
        }
    }
}

/// A pack, as the index describes it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pack {
    pub id: Id,
    /// In the order of their offsets.
    pub blobs: Vec<Blob>,
}

impl Pack {
    pub(crate) fn name(&self) -> String {
        file_name(FileType::Pack, &self.id)
    }

    /// Returns the size that the file must have.
    pub(crate) fn bytes(&self) -> u64 {
        file_bytes(&self.blobs)
    }
}

fn file_bytes(blobs: &[Blob]) -> u64 {
    let entry_bytes = |blob: &Blob| ENTRY_BYTES + blob.uncompressed_length.map_or(0, |_| LENGTH_BYTES);
    let blobs = blobs
        .iter()
        .map(|blob| u64::from(blob.length) + entry_bytes(blob) as u64);
    blobs.sum::<u64>() + (OVERHEAD_BYTES + LENGTH_BYTES) as u64
}

/// Returns the size of the header and its length, from the end of a pack.
pub(crate) fn tail_bytes(tail: &[u8]) -> Option<u64> {
    let length = u64::from(u32::from_le_bytes(*tail.last_chunk()?));
    (length <= HEADER_BYTES_MAX).then_some(length + LENGTH_BYTES as u64)
}

/// Returns the blobs of a pack of `pack_bytes` that ends with `tail`, or `None` if the header is damaged.
pub(crate) fn parse_header(key: &MasterKey, tail: &[u8], pack_bytes: u64) -> Option<Vec<Blob>> {
    let start = tail.len().checked_sub(tail_bytes(tail)? as usize)?;
    let header = cipher::open(key, &tail[start..tail.len() - LENGTH_BYTES])?;
    parse_entries(&header).filter(|blobs| file_bytes(blobs) == pack_bytes)
}

fn parse_entries(mut header: &[u8]) -> Option<Vec<Blob>> {
    fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
        let (first, rest) = bytes.split_first_chunk::<N>()?;
        *bytes = rest;
        Some(*first)
    }
    let mut blobs = Vec::new();
    let mut offset = 0_u32;
    while let Some([flags]) = take(&mut header) {
        if flags > (IS_TREE | IS_COMPRESSED) {
            return None;
        }
        let length = u32::from_le_bytes(take(&mut header)?);
        let mut uncompressed_length = None;
        if flags & IS_COMPRESSED != 0 {
            uncompressed_length = Some(NonZeroU32::new(u32::from_le_bytes(take(&mut header)?))?);
        }
        blobs.push(Blob {
            id: Id::new(take(&mut header)?),
            kind: if flags & IS_TREE == 0 {
                BlobType::Data
            } else {
                BlobType::Tree
            },
            offset,
            length,
            uncompressed_length,
        });
        offset = offset.checked_add(length)?;
    }
    Some(blobs)
}

/// Returns a new pack with these blobs of the pack `old`, which must have them.
pub(crate) fn repack(key: &MasterKey, old: &[u8], kept: &[Blob]) -> Result<(Pack, Bytes)> {
    let mut content = Vec::new();
    let mut blobs = Vec::new();
    for blob in kept {
        blobs.push(Blob {
            offset: content.len() as u32,
            ..*blob
        });
        content.extend_from_slice(&old[blob.range()]);
    }
    finish(key, content, blobs)
}

/// Returns the pack whose `content` has these blobs and nothing else, and that content with its header.
pub(crate) fn finish(key: &MasterKey, mut content: Vec<u8>, blobs: Vec<Blob>) -> Result<(Pack, Bytes)> {
    let mut header = Vec::new();
    for blob in &blobs {
        let kind = if blob.kind == BlobType::Tree { IS_TREE } else { 0 };
        header.push(kind | blob.uncompressed_length.map_or(0, |_| IS_COMPRESSED));
        header.extend(blob.length.to_le_bytes());
        if let Some(length) = blob.uncompressed_length {
            header.extend(length.get().to_le_bytes());
        }
        let id = HEXLOWER.decode(hex(&blob.id).as_bytes());
        header.extend(id.map_err(|error| Error::system("write a pack", error))?);
    }
    let header = cipher::seal(key, &header)?;
    content.extend_from_slice(&header);
    content.extend((header.len() as u32).to_le_bytes());
    let id = hash(&content);
    Ok((Pack { id, blobs }, content.into()))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_a_whole_pack_has_its_header(blobs in vec((0..9_u32, 0..3_u32, any::<bool>()), 0..5), cut: usize) {
            let key = MasterKey::new();
            let blobs = Vec::from_iter(blobs.into_iter().map(|(length, plain, is_tree)| Blob {
                id: hash(&length.to_le_bytes()),
                kind: if is_tree { BlobType::Tree } else { BlobType::Data },
                offset: 1,
                length,
                uncompressed_length: NonZeroU32::new(plain),
            }));
            let (pack, content) = repack(&key, &[7; 10], &blobs).unwrap();
            prop_assert_eq!(parse_header(&key, &content, pack.bytes()), Some(pack.blobs));
            let cut = cut % content.len();
            prop_assert_eq!(parse_header(&key, &content[..cut], cut as u64), None);
        }

        #[test]
        fn entries_account_for_every_byte_of_a_header(header in vec(0..5_u8, 0..130)) {
            if let Some(blobs) = parse_entries(&header) {
                let data = blobs.last().map_or(0, |blob| blob.range().end);
                prop_assert_eq!(file_bytes(&blobs) as usize, data + header.len() + OVERHEAD_BYTES + LENGTH_BYTES);
            }
        }
    }
}
