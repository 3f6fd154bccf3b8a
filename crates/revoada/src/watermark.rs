//! Watermarks, by which replicas notice that one of them was rolled back by a snapshot of its disk or machine.
//!
//! A replica stores how far it has come, and only then gossips it. Its peers store the highest watermark that they have
//! seen. A replica whose own watermark is lower has therefore lost data that was durable.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use revoada_core::MemberId;
use revoada_log::Disk;
use serde::{Deserialize, Serialize};

use crate::raft::codec;

const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The progress of a replica. It never decreases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Watermark {
    /// The recovery epoch.
    pub epoch: u64,
    /// Index of an applied entry.
    pub index: u64,
    /// Number of the member's starts, which shows a rollback of an idle cluster's replica.
    pub starts: u64,
}

/// Returns whether a replica with the watermark `own` has lost what a peer has `seen` of it in `epoch`. A recovery
/// discards entries on purpose, so earlier epochs show nothing.
pub(crate) fn is_rolled_back(own: Option<Watermark>, seen: Option<Watermark>, epoch: u64) -> bool {
    own.zip(seen)
        .is_some_and(|(own, seen)| seen.epoch == epoch && own < seen)
}

/// The watermarks that a replica has stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watermarks {
    pub own: Option<Watermark>,
    pub seen: BTreeMap<MemberId, Watermark>,
}

/// The watermarks in a vote request.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Candidacy {
    candidate: Option<Watermark>,
    /// The highest that the candidate has seen of the voter.
    voter: Option<Watermark>,
}

impl Watermarks {
    /// Returns what this member's vote request tells `voter`.
    pub(crate) fn candidacy(&self, voter: &MemberId) -> Candidacy {
        Candidacy {
            candidate: self.own,
            voter: self.seen.get(voter).copied(),
        }
    }

    /// Returns whether neither this member nor the candidate was rolled back, as far as the other knows.
    pub(crate) fn allow_vote(&self, candidate: &MemberId, candidacy: Candidacy, epoch: u64) -> bool {
        !is_rolled_back(self.own, candidacy.voter, epoch)
            && !is_rolled_back(candidacy.candidate, self.seen.get(candidate).copied(), epoch)
    }

    /// Reads the file. One that is missing, damaged or another member's shows nothing.
    pub(crate) fn load(disk: &dyn Disk, data_dir: &Path, me: MemberId) -> Self {
        let raw = revoada_log::read_file(disk, &path(data_dir), FILE_BYTES_MAX);
        Self::decode(&raw.ok().flatten().unwrap_or_default(), me).unwrap_or_default()
    }

    /// Replaces the file durably.
    pub(crate) fn save(&self, disk: &dyn Disk, data_dir: &Path, me: MemberId) -> io::Result<()> {
        revoada_log::write_file(disk, &path(data_dir), &self.encode(me))
    }

    fn encode(&self, me: MemberId) -> Vec<u8> {
        let body = codec::encode(self);
        [&checksum(me, &body)[..], &body[..]].concat()
    }

    fn decode(raw: &[u8], me: MemberId) -> Option<Self> {
        let (stored, body) = raw.split_first_chunk::<32>()?;
        let decoded = codec::decode("watermarks", body).ok();
        decoded.filter(|_| *stored == checksum(me, body))
    }
}

/// The file is beside the logs, so that it is restored with them.
fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("raft").join("watermarks")
}

fn checksum(me: MemberId, body: &[u8]) -> [u8; 32] {
    blake3::derive_key("engenho 2026 watermarks v1", &[&me.0[..], body].concat())
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    const A: MemberId = MemberId([1; 32]);
    const B: MemberId = MemberId([2; 32]);
    const FIXTURE: &str = "92b635579005587f33aee2f80587eaad4591592d2e9932bf843b3f94853bbe5c\
                           01010284070401020202020202020202020202020202020202020202020202020202020202020202a00603";

    fn marks(own: Option<(u64, u64, u64)>, peer: MemberId, seen: (u64, u64, u64)) -> Watermarks {
        let mark = |(epoch, index, starts)| Watermark { epoch, index, starts };
        Watermarks {
            own: own.map(mark),
            seen: [(peer, mark(seen))].into(),
        }
    }

    #[test]
    fn rolled_back_replica_neither_gets_nor_grants_a_vote() {
        let a = marks(Some((2, 90, 1)), B, (2, 50, 3));
        for (own, epoch, is_allowed) in [
            (Some((2, 50, 3)), 2, true),
            (Some((2, 51, 1)), 2, true),
            (None, 2, true),
            (Some((2, 49, 3)), 2, false),
            (Some((2, 50, 2)), 2, false),
            (Some((1, 99, 9)), 2, false),
            (Some((2, 49, 3)), 3, true),
        ] {
            let b = marks(own, A, (2, 10, 1));
            assert_eq!(a.allow_vote(&B, b.candidacy(&A), epoch), is_allowed, "{own:?}");
            assert_eq!(b.allow_vote(&A, a.candidacy(&B), epoch), is_allowed, "{own:?}");
        }
        assert!(a.allow_vote(&B, Candidacy::default(), 2));
    }

    #[test]
    fn stored_file_opens_unless_it_is_damaged_or_foreign() {
        let expected = marks(Some((2, 900, 4)), B, (2, 800, 3));
        assert_eq!(HEXLOWER.encode(&expected.encode(A)), FIXTURE);
        let raw = HEXLOWER.decode(FIXTURE.as_bytes()).unwrap();
        assert_eq!(Watermarks::decode(&raw, A), Some(expected));
        assert_eq!(Watermarks::decode(&raw, B), None);
        for bit in 0..raw.len() * 8 {
            let mut damaged = raw.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Watermarks::decode(&damaged, A), None);
            assert_eq!(Watermarks::decode(&raw[..bit / 8], A), None);
        }
    }
}
