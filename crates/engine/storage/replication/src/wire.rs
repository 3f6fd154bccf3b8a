//! Messages between a primary and its replicas: a version byte, then postcard.
//!
//! The encoding is positional. Append variants, and never change or reorder existing ones.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::{DiskError, IO_BYTES_MAX, MESSAGE_BYTES_MAX, Regions};

const VERSION: u8 = 1;

/// An operation on a device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Io {
    Read {
        offset: u64,
        length: u64,
    },
    Write {
        offset: u64,
        data: Bytes,
    },
    /// Sets the range to zeros.
    Discard {
        offset: u64,
        length: u64,
    },
    /// Makes every write durable that was acknowledged before.
    Flush,
}

impl Io {
    /// Returns the offset and the length of the range that the operation changes.
    pub(crate) fn changes(&self) -> Option<(u64, u64)> {
        match self {
            Self::Write { offset, data } => Some((*offset, data.len() as u64)),
            Self::Discard { offset, length } => Some((*offset, *length)),
            Self::Read { .. } | Self::Flush => None,
        }
    }

    pub(crate) fn fits(&self, size_bytes: u64) -> bool {
        let (offset, length, length_max) = match self {
            Self::Read { offset, length } => (*offset, *length, IO_BYTES_MAX),
            Self::Write { offset, data } => (*offset, data.len() as u64, IO_BYTES_MAX),
            Self::Discard { offset, length } => (*offset, *length, size_bytes),
            Self::Flush => return true,
        };
        (1..=length_max).contains(&length) && offset.checked_add(length).is_some_and(|end| end <= size_bytes)
    }
}

/// A message from a primary to a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub(crate) id: u64,
    pub(crate) command: Command,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Fences every earlier session, and starts one on this connection.
    Open(Open),
    /// Flushes, and stores the replica's role. The target of a resync is not `complete`.
    Activate {
        complete: bool,
    },
    Io(Io),
    Ping,
    /// Unmarks all regions but `keep`. They are remembered as missed if the volume is `degraded`.
    Checkpoint {
        keep: Regions,
        degraded: bool,
    },
    /// Asks for the allocated regions.
    Survey,
    Digest {
        region: u64,
    },
    Fetch {
        region: u64,
    },
    Replace {
        region: u64,
        data: Bytes,
    },
    /// Ends a resync. The target inherits the source's knowledge of what other replicas missed.
    Join {
        since: u64,
        missed: Regions,
        missed_since: u64,
    },
    Snapshot {
        id: String,
        since: u64,
        cut: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Open {
    pub incarnation: String,
    pub epoch: u64,
    pub floor: u64,
    pub size_bytes: u64,
    pub token: u64,
    pub write_set: BTreeMap<String, u64>,
}

/// A replica's answer to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    pub(crate) id: u64,
    pub(crate) result: Result<Reply, Refusal>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Opened(Box<Opened>),
    Data(Bytes),
    Digest([u8; 32]),
    Regions(Regions),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Opened {
    /// Whether the replica has every write that was acknowledged under the token.
    pub intact: bool,
    pub complete: bool,
    pub active: u64,
    pub joined: u64,
    pub marked: Regions,
    pub missed: Regions,
    pub missed_since: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    /// The connection has no session, or the two nodes hold different records.
    Closed,
    /// A later epoch has another primary.
    Superseded,
    Missing,
    Invalid,
    Disk(DiskError),
}

impl From<DiskError> for Refusal {
    fn from(error: DiskError) -> Self {
        Self::Disk(error)
    }
}

/// A message or a replica's metadata that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("replication format {0} is not supported; upgrade this member")]
    Version(u8),
    #[error("malformed replication data")]
    Malformed,
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_io(value, vec![VERSION]).expect("these types always serialize into memory")
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    match bytes {
        [VERSION, body @ ..] if bytes.len() <= MESSAGE_BYTES_MAX => match postcard::take_from_bytes(body) {
            Ok((value, [])) => Ok(value),
            _ => Err(WireError::Malformed),
        },
        [] | [VERSION, ..] => Err(WireError::Malformed),
        [version, ..] => Err(WireError::Version(*version)),
    }
}

impl Request {
    /// Returns the device operation, if this is one, so that a driver can schedule it.
    pub fn io(&self) -> Option<&Io> {
        match &self.command {
            Command::Io(io) => Some(io),
            _ => None,
        }
    }

    /// Returns the bytes to send.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Parses one whole message.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        decode(bytes)
    }
}

impl Response {
    /// Returns the disk's error, if the request failed with one.
    pub fn disk_error(&self) -> Option<&DiskError> {
        match &self.result {
            Err(Refusal::Disk(error)) => Some(error),
            _ => None,
        }
    }

    /// Returns the bytes to send.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Parses one whole message.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        decode(bytes)
    }
}
