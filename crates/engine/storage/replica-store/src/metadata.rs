//! Versioned metadata in two checksummed copies.
//!
//! A save writes and syncs the first copy and then the second, and a load takes the first valid one. A torn write thus
//! leaves the old or the new state, and later damage to one copy cannot bring back an older epoch.
//!
//! A copy holds, in little endian: the magic, the payload's length (u32), the version (u32), the image's size (u64), the
//! payload, and the CRC-32C of all that. Every version must keep the length, the version and the CRC in these places.

use std::path::Path;

use engenho_replication::REGION_BYTES;

use crate::data_file::{Access, DataFile};
use crate::error::{Error, Result};

pub(crate) const FILES: [&str; 2] = ["metadata.0", "metadata.1"];
const MAGIC: &[u8; 8] = b"ENGENVOL";
const VERSION: u32 = 1;
/// The version of a replica that has had layers. It differs in nothing else.
const LAYERED_VERSION: u32 = 2;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The metadata of a replica or snapshot.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Metadata {
    pub size_bytes: u64,
    /// The protocol's state for a replica, the cut for a snapshot, and the manifest for layers.
    pub payload: Vec<u8>,
    pub is_layered: bool,
}

impl Metadata {
    pub(crate) fn new(size_bytes: u64, payload: Vec<u8>) -> Self {
        Self {
            size_bytes,
            payload,
            is_layered: false,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let length = (self.payload.len() as u32).to_le_bytes();
        let version = if self.is_layered { LAYERED_VERSION } else { VERSION };
        let mut bytes = [
            &MAGIC[..],
            &length,
            &version.to_le_bytes(),
            &self.size_bytes.to_le_bytes(),
            &self.payload,
        ]
        .concat();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Returns the version and the content of a valid copy.
    pub(crate) fn decode(bytes: &[u8]) -> Option<(u32, Self)> {
        let (length, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (version, rest) = rest.split_first_chunk()?;
        let (size, rest) = rest.split_first_chunk()?;
        let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        let is_valid = u32::from_le_bytes(*rest.first_chunk()?) == crc32c::crc32c(&bytes[..bytes.len() - rest.len()]);
        let metadata = Self {
            size_bytes: u64::from_le_bytes(*size),
            payload: payload.to_vec(),
            is_layered: u32::from_le_bytes(*version) == LAYERED_VERSION,
        };
        is_valid.then_some((u32::from_le_bytes(*version), metadata))
    }

    fn read_copy(directory: &Path, name: &str) -> Result<Self> {
        let path = directory.join(name);
        let file = DataFile::open(path.clone(), Access::Read)?;
        match Self::decode(&file.read(0..file.length()?.min(FILE_BYTES_MAX))?) {
            Some((VERSION | LAYERED_VERSION, metadata)) => Ok(metadata),
            Some((version, _)) => Err(Error::Version { path, version }),
            None => Err(Error::Damaged {
                path,
                reason: "its checksum is wrong",
            }),
        }
    }

    /// Reads the metadata without changing anything.
    pub(crate) fn read(directory: &Path) -> Result<Self> {
        match Self::read_copy(directory, FILES[0]) {
            Err(Error::Damaged { .. } | Error::NotFound(_)) => Self::read_copy(directory, FILES[1]),
            // The first copy may be intact, so the replica must not be reported as damaged, which gets it deleted.
            Err(error @ Error::Io { .. }) => Self::read_copy(directory, FILES[1]).or(Err(error)),
            first => first,
        }
    }

    /// Reads the metadata, and makes both copies equal and durable. This must follow a crash or a failed save.
    pub(crate) fn recover(directory: &Path) -> Result<Self> {
        let metadata = Self::read(directory)?;
        let is_current = |name: &&str| Self::read_copy(directory, name).is_ok_and(|copy| copy == metadata);
        let (current, stale): (Vec<_>, Vec<_>) = FILES.into_iter().partition(is_current);
        for name in current {
            DataFile::open(directory.join(name), Access::Write)?.sync()?;
        }
        stale
            .into_iter()
            .try_for_each(|name| metadata.write_copy(directory, name))?;
        Ok(metadata)
    }

    fn write_copy(&self, directory: &Path, name: &str) -> Result<()> {
        let bytes = self.encode();
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(Error::Range {
                offset: 0,
                length: bytes.len() as u64,
                bounds: "the metadata",
            });
        }
        let file = DataFile::open(directory.join(name), Access::Create)?;
        // One byte for each region holds the missed regions of four replicas, so that later saves need no space.
        file.fill(file.length()?..4096 + self.size_bytes / REGION_BYTES)?;
        file.write(0, &bytes)?;
        file.sync()
    }

    pub(crate) fn save(&self, directory: &Path) -> Result<()> {
        FILES.into_iter().try_for_each(|name| self.write_copy(directory, name))
    }
}
