//! Messages between a primary and its replicas: a version byte, then postcard.
//!
//! The encoding is positional. Append variants, and never change or reorder existing ones.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::metadata::{Departure, Stamp};
use crate::{DiskError, IO_BYTES_MAX, MESSAGE_BYTES_MAX, Regions};

const VERSION: u8 = 1;
/// The positions of `Command::Io` and `Io::Write`.
const WRITE_VARIANTS: (u32, u32) = (2, 1);

/// An operation on a device.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    pub(crate) id: u64,
    pub(crate) command: Command,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Command {
    /// Fences every earlier session, and starts one on this connection.
    Open(Open),
    /// Flushes, and stores the replica's role. The target of a resync is not `complete`.
    Activate {
        complete: bool,
        round: u64,
        departures: Vec<Departure>,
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
        missed_since: Stamp,
        round: u64,
    },
    Snapshot {
        id: String,
        since: u64,
        cut: u64,
    },
    /// Flushes, and stores the round. The next checkpoint confirms it.
    Stamp {
        round: u64,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Open {
    pub incarnation: String,
    pub epoch: u64,
    pub floor: u64,
    pub size_bytes: u64,
    pub token: u64,
    pub write_set: BTreeMap<String, u64>,
}

/// A replica's answer to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Response {
    pub(crate) id: u64,
    pub(crate) result: Result<Reply, Refusal>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Opened(Box<Opened>),
    Data(Bytes),
    Digest {
        hash: [u8; 32],
        doubtful: bool,
    },
    Regions(Regions),
    /// `Opened`, by a replica that was not activated since its host booted. It needs a guarded record.
    Rebooted(Box<Opened>),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Opened {
    /// Whether the replica has every write that was acknowledged under the token.
    pub intact: bool,
    pub complete: bool,
    pub stamp: Stamp,
    pub confirmed: Stamp,
    /// The ID of the last change that the replica's process has executed.
    pub applied: u64,
    pub joined: u64,
    pub marked: Regions,
    pub missed: Regions,
    pub missed_since: Stamp,
    /// The departures that the replica knows, with those that this session's write set adds.
    pub departures: Vec<Departure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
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

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, WireError> {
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

    /// Returns true if the request syncs the image of a replica that is serving.
    pub fn flushes(&self) -> bool {
        matches!(self.command, Command::Io(Io::Flush) | Command::Stamp { .. })
    }

    /// Returns true if the request only tests the session, which needs no disk.
    pub fn is_ping(&self) -> bool {
        matches!(self.command, Command::Ping)
    }

    /// Returns true if the primary's own replica may execute the request before earlier ones.
    ///
    /// A read may: it goes only to a complete replica, so no change that it overtakes is acknowledged yet.
    pub fn may_overtake(&self) -> bool {
        match self.io() {
            Some(Io::Read { .. }) => true,
            Some(Io::Write { .. }) => mutated!("write-overtakes"),
            _ => false,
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

    /// Returns the bytes to send in two parts. The second is a write's data, which is not copied, or else empty.
    pub fn encode_parts(&self) -> (Vec<u8>, Bytes) {
        match self.io() {
            Some(Io::Write { offset, data }) => (encode(&(self.id, WRITE_VARIANTS, offset, data.len())), data.clone()),
            _ => (self.encode(), Bytes::new()),
        }
    }

    /// Parses one whole message. A write's data shares its memory.
    pub fn decode_shared(message: &Bytes) -> Result<Self, WireError> {
        let Ok((id, WRITE_VARIANTS, offset, data)) = decode::<(u64, (u32, u32), u64, &[u8])>(message) else {
            return decode(message);
        };
        let data = message.slice_ref(data);
        let command = Command::Io(Io::Write { offset, data });
        Ok(Self { id, command })
    }
}

impl Response {
    /// A sign of life that answers no request. It stands for a part of a long message, in either direction.
    ///
    /// A replica sends it only while it owes no answer, so that it cannot hide a hung disk.
    pub const PROGRESS: Self = Self {
        id: 0,
        result: Ok(Reply::Done),
    };

    /// A replica's notice that its process is about to stop, so that the primary need not wait for its return.
    ///
    /// Like every response without a request, an earlier release takes it for [`Self::PROGRESS`].
    pub const STOPPING: Self = Self {
        id: 0,
        result: Err(Refusal::Closed),
    };

    /// Returns a replica's notice of regions that failed a read outside the protocol. The primary scrubs them.
    pub fn damage(regions: Regions) -> Self {
        Self {
            id: 0,
            result: Ok(Reply::Regions(regions)),
        }
    }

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

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn write(id: u64, offset: u64, data: Vec<u8>) -> Request {
        Request {
            id,
            command: Command::Io(Io::Write {
                offset,
                data: data.into(),
            }),
        }
    }

    #[test]
    fn wire_format_1_is_unchanged() {
        assert_eq!(
            write(7, 512, b"xy".to_vec()).encode(),
            b"\x01\x07\x02\x01\x80\x04\x02xy"
        );
        let command = Command::Snapshot {
            id: "s".to_owned(),
            since: 3,
            cut: 4,
        };
        assert_eq!(Request { id: 7, command }.encode(), b"\x01\x07\x0a\x01s\x03\x04");
        assert_eq!(
            Response {
                id: 7,
                result: Err(DiskError::Corrupt.into())
            }
            .encode(),
            b"\x01\x07\x01\x04\x01"
        );
    }

    #[test]
    fn empty_long_and_outlying_ranges_do_not_fit() {
        let size = 2 * IO_BYTES_MAX;
        for (offset, length) in [(0, 0), (size, 1), (u64::MAX, 2), (0, IO_BYTES_MAX + 1)] {
            assert!(!Io::Read { offset, length }.fits(size), "{offset} {length}");
        }
        assert!(
            Io::Discard {
                offset: 0,
                length: size
            }
            .fits(size)
        );
    }

    proptest! {
        #[test]
        fn write_is_encoded_and_decoded_without_a_copy(id: u64, offset: u64, data in vec(any::<u8>(), 1..300)) {
            let request = write(id, offset, data);
            let (head, data) = request.encode_parts();
            let message = Bytes::from([&head[..], &data].concat());
            prop_assert_eq!(&message, &request.encode());
            let decoded = Request::decode_shared(&message).unwrap();
            prop_assert_eq!(decoded.encode_parts().1.as_ptr(), message[head.len()..].as_ptr());
            prop_assert_eq!(decoded, request);
        }

        #[test]
        fn only_the_whole_message_decodes(id: u64, offset: u64, data in vec(any::<u8>(), 0..40)) {
            let request = write(id, offset, data);
            let mut bytes = request.encode();
            prop_assert_eq!(Request::decode(&bytes), Ok(request));
            prop_assert!((0..bytes.len()).all(|end| Request::decode(&bytes[..end]).is_err()));
            bytes.push(0);
            prop_assert_eq!(Request::decode(&bytes), Err(WireError::Malformed));
        }

        #[test]
        fn arbitrary_bytes_are_refused_or_round_trip(body in vec(prop_oneof![0..12u8, any::<u8>()], 0..24)) {
            let bytes = [vec![VERSION], body].concat();
            for end in 0..=bytes.len() {
                prop_assert_eq!(Request::decode_shared(&bytes[..end].to_vec().into()), Request::decode(&bytes[..end]));
                if let Ok(request) = Request::decode(&bytes[..end]) {
                    prop_assert_eq!(Request::decode(&request.encode()), Ok(request));
                }
                if let Ok(response) = Response::decode(&bytes[..end]) {
                    prop_assert_eq!(Response::decode(&response.encode()), Ok(response));
                }
            }
        }
    }
}
