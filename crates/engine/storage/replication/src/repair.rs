//! Messages between two holders of a snapshot, by which one repairs or makes its copy from the other's.
//!
//! They need no primary and no session, because a snapshot never changes and its cut identifies its content.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Regions, WireError, wire};

/// A request for a part of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairRequest {
    pub snapshot: String,
    pub cut: u64,
    pub part: RepairPart,
}

/// The subject of a [`RepairRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairPart {
    /// The content of a region.
    Region(u64),
    /// A [`Survey`], if possible relative to the snapshot with this ID and cut.
    Survey(Option<(String, u64)>),
}

/// The regions of a snapshot that a new copy must fetch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    pub regions: Regions,
    /// Whether the other regions are those of the snapshot that the request named. Otherwise they are all zeros.
    pub is_relative: bool,
}

/// One copy of a region, with the blocks that must not be used.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RegionCopy {
    pub data: Bytes,
    /// The numbers of the unverified blocks, counted from the start of the region.
    pub damaged: Regions,
}

/// The answer to a [`RepairRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepairResponse {
    Found(RegionCopy),
    /// The node has no copy with that cut, or cannot read it now.
    Unavailable,
    Surveyed(Survey),
}

impl RepairRequest {
    /// Returns the bytes to send.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Parses one whole message.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode(bytes)
    }
}

impl RepairResponse {
    /// Returns the bytes to send.
    pub fn encode(&self) -> Vec<u8> {
        wire::encode(self)
    }

    /// Parses one whole message.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode(bytes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn repair_messages_keep_their_encoding() {
        let request = RepairRequest {
            snapshot: "s".to_owned(),
            cut: 7,
            part: RepairPart::Region(3),
        };
        assert_eq!(request.encode(), b"\x01\x01s\x07\x00\x03");
        let found = RepairResponse::Found(RegionCopy {
            data: Bytes::from_static(b"xy"),
            damaged: Regions::from_iter([1]),
        });
        assert_eq!(found.encode(), b"\x01\x00\x02xy\x01\x00\x02");
        assert_eq!(RepairResponse::Unavailable.encode(), b"\x01\x01");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_refused_or_round_trip(body in vec(prop_oneof![0..4u8, any::<u8>()], 0..12)) {
            let bytes = [vec![1], body].concat();
            for end in 0..=bytes.len() {
                if let Ok(request) = RepairRequest::decode(&bytes[..end]) {
                    prop_assert_eq!(RepairRequest::decode(&request.encode()), Ok(request));
                }
                if let Ok(response) = RepairResponse::decode(&bytes[..end]) {
                    prop_assert_eq!(RepairResponse::decode(&response.encode()), Ok(response));
                }
            }
        }
    }
}
