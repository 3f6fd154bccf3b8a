//! The member file: the latest membership view, so that a restarted member can authenticate its peers.
//!
//! The format is a version byte, the content in postcard, then the format level and a checksum. A file of engenho 0.1.0
//! lacks the last two.

use std::io;

use revoada_core::chain::Block;
use revoada_core::format;
use serde::{Deserialize, Serialize};

use crate::membership::MembershipView;
use crate::raft::codec;

/// Name of the file in the data directory.
pub const MEMBER_FILE: &str = "member.bin";

/// Content of the file.
#[derive(Serialize, Deserialize)]
pub(super) struct MemberFile {
    pub known: MembershipView,
    pub recovery: Option<Block>,
    pub fenced: Option<Block>,
}

fn checksum(raw: &[u8]) -> [u8; 32] {
    blake3::derive_key("engenho 2026 member file v1", raw)
}

impl MemberFile {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut raw = codec::encode(self).to_vec();
        raw.extend(self.known.state().level().to_le_bytes());
        raw.extend(checksum(&raw));
        raw
    }

    /// Fails with `Unsupported` for a file of a newer level, and with `InvalidData` for a damaged one.
    pub(crate) fn decode(raw: &[u8]) -> io::Result<Self> {
        let checked = raw.split_last_chunk().filter(|(body, sum)| checksum(body) == **sum);
        let (content, level) = match checked.and_then(|(body, _)| body.split_last_chunk()) {
            Some((content, level)) => (content, u32::from_le_bytes(*level)),
            None => (raw, format::FIRST),
        };
        if !format::SUPPORTED.contains(level) {
            let supported = format::SUPPORTED;
            let what = format!("the cluster is at format level {level}, this build supports {supported}");
            return Err(io::Error::new(io::ErrorKind::Unsupported, what));
        }
        let body = content.strip_prefix(&[codec::VERSION]).unwrap_or_default();
        match postcard::take_from_bytes(body) {
            Ok((stored, [])) => Ok(stored),
            _ => Err(io::Error::new(io::ErrorKind::InvalidData, "the file is damaged")),
        }
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::chain::Genesis;
    use revoada_core::{Hash32, MemberId};

    use super::*;

    fn stored() -> MemberFile {
        let genesis = Genesis {
            founder: MemberId([1; 32]),
            founder_name: "n1".into(),
            created_ms: 1,
            salt: Hash32([2; 32]),
        };
        MemberFile {
            known: MembershipView::founding(&genesis).unwrap(),
            recovery: None,
            fenced: None,
        }
    }

    #[test]
    fn file_is_compatible_with_level_1_in_both_directions() {
        codec::decode::<MemberFile>("member file", &stored().encode()).unwrap();
        MemberFile::decode(&codec::encode(&stored())).unwrap();
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let raw = stored().encode();
        MemberFile::decode(&raw).unwrap();
        for bit in 0..raw.len() * 8 {
            let mut flipped = raw.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let error = MemberFile::decode(&flipped).err().map(|error| error.kind());
            assert_eq!(error, Some(io::ErrorKind::InvalidData), "bit {bit}");
        }
    }

    #[test]
    fn newer_level_is_not_reported_as_damage() {
        let mut raw = [&b"unknown"[..], &(format::SUPPORTED.max + 1).to_le_bytes()].concat();
        raw.extend(checksum(&raw));
        assert_eq!(
            MemberFile::decode(&raw).err().unwrap().kind(),
            io::ErrorKind::Unsupported
        );
    }
}
