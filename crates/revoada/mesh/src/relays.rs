//! The choice of relays, and its timing. Pure, so that the simulation follows the same rules.

use std::time::Duration;

use revoada_core::MemberId;

/// Time for which a dial tries only the peer's own addresses.
pub const HEAD_START: Duration = Duration::from_millis(300);
/// Time that a dial waits for an offer after each round of asking for a relay.
pub const ROUND_WAITS: [Duration; 3] = [
    Duration::from_millis(250),
    Duration::from_millis(600),
    Duration::from_millis(600),
];
/// Time without a packet, beyond one round trip, after which a link that began relayed looks for another path.
pub const SILENCE: Duration = Duration::from_millis(1_250);
/// Idle timeout of a link that began relayed. It outlasts a reconnection to the relay.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of the best candidates, which every round asks.
const BEST_MAX: usize = 5;
/// Number of further candidates in a round, which take turns.
const OTHERS_MAX: usize = 3;

/// A peer with a direct link, which may be able to relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    /// The peer.
    pub id: MemberId,
    /// The result of [`crate::Trust::is_preferred_relay`].
    pub is_preferred: bool,
    /// True if it is outside this member's NAT and was reached without a relay, so that others probably reach it too.
    pub is_beyond_nat: bool,
}

/// Returns the candidates to ask in one round of a search. Round 0 asks only preferred ones, if there are any.
/// `rotation` counts the calls, so that every candidate is asked eventually.
pub fn to_ask(mut candidates: Vec<Candidate>, round: u32, rotation: usize) -> Vec<MemberId> {
    if round == 0 && candidates.iter().any(|candidate| candidate.is_preferred) {
        candidates.retain(|candidate| candidate.is_preferred);
    }
    candidates.sort_by_key(|candidate| (!candidate.is_beyond_nat, !candidate.is_preferred, candidate.id));
    if let Some(others) = candidates.get_mut(BEST_MAX..).filter(|others| !others.is_empty()) {
        others.rotate_left(rotation.wrapping_mul(OTHERS_MAX) % others.len());
    }
    candidates.truncate(BEST_MAX + OTHERS_MAX);
    candidates.into_iter().map(|candidate| candidate.id).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn rounds_are_bounded_begin_with_preferred_members_and_reach_everyone() {
        let candidate = |n| Candidate {
            id: MemberId([n; 32]),
            is_preferred: n == 7,
            is_beyond_nat: n == 200,
        };
        let all: Vec<_> = (0..250).map(candidate).collect();
        assert_eq!(to_ask(all.clone(), 0, 0), [all[7].id]);
        let mut asked = BTreeSet::new();
        for rotation in 0..82 {
            let round = to_ask(all.clone(), 1, rotation);
            assert_eq!((round.len(), round[0], round[1]), (8, all[200].id, all[7].id));
            asked.extend(round);
        }
        assert_eq!(asked.len(), 250);
    }
}
