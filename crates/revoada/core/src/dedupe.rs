//! Request deduplication for exactly-once writes: a table of the responses to applied requests.
//!
//! A proposer that gets no response retries with the same [`RequestId`], and the state machine returns the first
//! response from this table. The table is part of the replicated state, so it is identical on every replica.
//!
//! The table holds the [`WINDOW_MAX`] highest *applied* sequence numbers of each origin. Skipped or unused numbers cost
//! nothing, and it does not matter which member proposed them or in which order. An id is evicted only after that many
//! higher ids of the same origin were applied. From then on it is [`Lookup::TooOld`], whether or not it was applied, so
//! nothing is ever applied twice. An origin must therefore keep fewer requests than that in flight.
//!
//! A request may still be in flight when its origin leaves, and be retried by a member that it was forwarded to. So the
//! responses of the last [`DEPARTED_MAX`] departed members are retained too.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{CodecError, RequestId, decode, encode};
use crate::id::MemberId;

/// Maximum number of responses retained per origin.
pub const WINDOW_MAX: usize = 512;

/// Maximum bytes of responses retained per origin. The latest response is retained regardless of its size.
pub const WINDOW_BYTES_MAX: usize = 256 * 1024;

/// Maximum number of departed origins retained.
pub const DEPARTED_MAX: usize = 16;

const VERSION: u8 = 2;
const SNAPSHOT_BYTES_MAX: usize = 1 << 31;

/// Result of looking up a request id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lookup {
    /// Not applied yet: apply the request and [`Dedupe::record`] the response.
    New,
    /// Already applied, with this response.
    Duplicate(Bytes),
    /// Older than the window: the request may or may not have been applied, and must not be applied now.
    TooOld,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Window {
    boot: u64,
    /// Highest sequence number that was evicted from `answers`, or skipped past.
    floor: u64,
    bytes: usize,
    answers: BTreeMap<u64, Bytes>,
}

/// The deduplication table.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dedupe {
    origins: BTreeMap<MemberId, Window>,
    /// Origins that are no longer members, oldest first.
    departed: VecDeque<MemberId>,
}

impl Dedupe {
    /// Looks up a request id.
    pub fn lookup(&self, request: &RequestId) -> Lookup {
        match self.origins.get(&request.origin) {
            Some(window) if request.boot < window.boot => Lookup::TooOld,
            Some(window) if request.boot == window.boot => match window.answers.get(&request.seq) {
                Some(answer) => Lookup::Duplicate(answer.clone()),
                None if request.seq <= window.floor => Lookup::TooOld,
                None => Lookup::New,
            },
            _ => Lookup::New,
        }
    }

    /// Records the response to a request that was [`Lookup::New`]. A new boot of an origin replaces the old one.
    pub fn record(&mut self, request: &RequestId, answer: Bytes) {
        let window = self.origins.entry(request.origin).or_default();
        if request.boot < window.boot {
            return;
        }
        if request.boot > window.boot {
            *window = Window {
                boot: request.boot,
                ..Window::default()
            };
        }
        if request.seq <= window.floor {
            return;
        }
        window.bytes += answer.len();
        if let Some(old) = window.answers.insert(request.seq, answer) {
            window.bytes -= old.len();
        }
        while window.answers.len() > WINDOW_MAX || (window.bytes > WINDOW_BYTES_MAX && window.answers.len() > 1) {
            let Some((seq, answer)) = window.answers.pop_first() else {
                break;
            };
            window.floor = seq;
            window.bytes -= answer.len();
        }
    }

    /// Returns true if the table has a window for `origin`. Requests of a departed origin without one must not be
    /// applied.
    pub fn remembers(&self, origin: &MemberId) -> bool {
        self.origins.contains_key(origin)
    }

    /// Evicts origins that departed long ago. Call it after every membership change.
    pub fn members_changed(&mut self, mut is_member: impl FnMut(&MemberId) -> bool) {
        self.departed.retain(|origin| !is_member(origin));
        for origin in self.origins.keys() {
            if !is_member(origin) && !self.departed.contains(origin) {
                self.departed.push_back(*origin);
            }
        }
        while self.departed.len() > DEPARTED_MAX {
            if let Some(origin) = self.departed.pop_front() {
                self.origins.remove(&origin);
            }
        }
    }

    /// Returns the total size of the retained responses, for metrics.
    pub fn bytes(&self) -> usize {
        self.origins.values().map(|window| window.bytes).sum()
    }

    /// Encodes the table. Equal tables give equal bytes.
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        encode("deduplication table", VERSION, SNAPSHOT_BYTES_MAX, self)
    }

    /// Decodes the output of [`Dedupe::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        decode("deduplication table", VERSION, SNAPSHOT_BYTES_MAX, bytes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn request(boot: u64, seq: u64) -> RequestId {
        RequestId {
            origin: MemberId([1; 32]),
            boot,
            seq,
        }
    }

    #[test]
    fn responses_are_retained_within_the_window() {
        let mut table = Dedupe::default();
        for seq in 1..=600 {
            assert_eq!(table.lookup(&request(1, seq)), Lookup::New);
            table.record(&request(1, seq), Bytes::from(seq.to_string()));
        }
        assert_eq!(table.lookup(&request(1, 600)), Lookup::Duplicate("600".into()));
        assert_eq!(table.lookup(&request(1, 89)), Lookup::Duplicate("89".into()));
        assert_eq!(table.lookup(&request(1, 88)), Lookup::TooOld);
        assert_eq!(table.lookup(&request(1, 601)), Lookup::New);
        assert_eq!(Dedupe::decode(&table.encode().unwrap()), Ok(table));
    }

    #[test]
    fn unused_sequence_numbers_do_not_shrink_the_window() {
        let mut table = Dedupe::default();
        let blocks = WINDOW_MAX as u64;
        for block in 0..blocks {
            assert_eq!(table.lookup(&request(1, block * 64 + 1)), Lookup::New);
            table.record(&request(1, block * 64 + 1), "first".into());
        }
        // The first block is still in the window, and the unused numbers of every block are still available.
        assert_eq!(table.lookup(&request(1, 1)), Lookup::Duplicate("first".into()));
        for block in 0..blocks {
            assert_eq!(table.lookup(&request(1, block * 64 + 2)), Lookup::New);
        }
        table.record(&request(1, 2), "second".into());
        assert_eq!(table.lookup(&request(1, 1)), Lookup::TooOld);
        assert_eq!(table.lookup(&request(1, 2)), Lookup::Duplicate("second".into()));
    }

    #[test]
    fn new_boot_makes_requests_of_the_old_boot_too_old() {
        let mut table = Dedupe::default();
        table.record(&request(5, 7), "a".into());
        assert_eq!(table.lookup(&request(6, 7)), Lookup::New);
        table.record(&request(6, 1), "b".into());
        assert_eq!(table.lookup(&request(5, 7)), Lookup::TooOld);
        assert_eq!(table.lookup(&request(5, 8)), Lookup::TooOld);
        table.record(&request(5, 8), "late".into());
        assert_eq!(table.lookup(&request(6, 1)), Lookup::Duplicate("b".into()));
    }

    #[test]
    fn recently_departed_origins_are_retained() {
        let mut table = Dedupe::default();
        let member = |n: u8| MemberId([n; 32]);
        let of = |n: u8| RequestId {
            origin: member(n),
            boot: 1,
            seq: 1,
        };
        let members_max = u8::try_from(DEPARTED_MAX).unwrap() + 2;
        for n in 0..members_max {
            table.record(&of(n), "a".into());
        }
        // The members depart one by one. Member 0 returns in time, so member 1 is the oldest departed origin.
        for gone in 1..members_max - 1 {
            table.members_changed(|id| id.0[0] >= gone);
        }
        assert!(table.remembers(&member(0)));
        table.members_changed(|id| id.0[0] == 0);
        assert!(table.remembers(&member(0)) && !table.remembers(&member(1)));
        for n in 2..members_max {
            assert_eq!(table.lookup(&of(n)), Lookup::Duplicate("a".into()));
        }
        table.members_changed(|_| false);
        assert!(table.remembers(&member(0)) && !table.remembers(&member(2)));
    }

    #[test]
    fn byte_limit_evicts_all_but_the_latest_response() {
        let mut table = Dedupe::default();
        let half = Bytes::from(vec![0; WINDOW_BYTES_MAX / 2]);
        for seq in 1..=3 {
            table.record(&request(1, seq), half.clone());
        }
        assert_eq!(table.bytes(), WINDOW_BYTES_MAX);
        assert_eq!(table.lookup(&request(1, 1)), Lookup::TooOld);
        let huge = Bytes::from(vec![0; 2 * WINDOW_BYTES_MAX]);
        table.record(&request(1, 4), huge.clone());
        assert_eq!(table.lookup(&request(1, 4)), Lookup::Duplicate(huge));
        assert_eq!(table.lookup(&request(1, 3)), Lookup::TooOld);
    }

    proptest! {
        /// No request is applied twice, regardless of retries and reordering.
        #[test]
        fn retried_requests_are_applied_at_most_once(entries in proptest::collection::vec((1u64..3, 1u64..700), 1..1500)) {
            let mut table = Dedupe::default();
            let mut applied = std::collections::BTreeSet::new();
            for (boot, seq) in entries {
                let request = request(boot, seq);
                match table.lookup(&request) {
                    Lookup::New => {
                        prop_assert!(applied.insert((boot, seq)), "applied {boot}/{seq} twice");
                        table.record(&request, Bytes::from(format!("{boot}/{seq}")));
                    }
                    Lookup::Duplicate(answer) => prop_assert_eq!(answer, Bytes::from(format!("{boot}/{seq}"))),
                    Lookup::TooOld => {}
                }
            }
        }
    }
}
