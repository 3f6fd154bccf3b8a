//! Timeouts and limits of the planner and the transition state machine, and the resolution of a formation for a given
//! cluster size.
//!
//! Only the leader reads its [`Policy`], so members may have different ones during an upgrade. Values that affect the
//! replicated state are constants, because every replica must compute the same result.

use crate::formation::Formation;

/// Initial cooldown after a member is demoted or its promotion is aborted.
pub const COOLDOWN_MS: u64 = 10_000;
/// Maximum cooldown of a flapping member.
pub const COOLDOWN_MS_MAX: u64 = 600_000;
/// Demotions within this window count as flapping and double the cooldown.
pub const FLAP_WINDOW_MS: u64 = 600_000;

/// Timings of the planner and the transition state machine, in milliseconds of the leader's monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// Minimum continuous uptime before a member is promoted. Two gossip rounds and a few heartbeats: enough to
    /// distinguish a restart loop from a start.
    pub stabilise_ms: u64,
    /// Time that the failure detector must report a member dead before it is replaced. With the detector's own delay (2
    /// to 4 s) and one joint consensus change (under 1 s), a replacement finishes well within 10 s of the failure.
    pub dead_after_ms: u64,
    /// A transition is aborted if its learner's log has not grown for this long.
    pub learning_stalled_ms: u64,
    /// A transition is aborted after this long without progress if its learner is not alive.
    pub learner_lost_ms: u64,
    /// Maximum time for a learner to catch up, even while it makes progress.
    pub learning_ms_max: u64,
    /// Maximum time that a caught-up learner waits for the joint consensus change to become safe and be accepted.
    pub joint_ms: u64,
    /// Time within which a committed transition is expected to be sealed. Only the simulation checks it.
    pub sealed_ms: u64,
    /// Maximum lag behind the leader, in entries, at which a replica counts as caught up.
    pub lag_entries_max: u64,
    /// Minimum uptime of every replica before a swap for zones or links, which happens only in a stable cluster.
    pub zone_quiet_ms: u64,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            stabilise_ms: 2_000,
            dead_after_ms: 2_500,
            learning_stalled_ms: 30_000,
            learner_lost_ms: 5_000,
            learning_ms_max: 600_000,
            joint_ms: 10_000,
            sealed_ms: 30_000,
            lag_entries_max: 100,
            zone_quiet_ms: 30_000,
        }
    }
}

/// Number of admitted members that may hold a replica, dead or alive. A failure never shrinks the target; only leave,
/// expel, drain, demote and an explicit formation do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Eligible {
    /// Members that may vote and serve: not drained, not pinned below voter, not a witness.
    pub voters: usize,
    /// Members that may be a voter or a standby: `voters` plus the members pinned to standby.
    pub replicas: usize,
    /// Witnesses without a hold that prevents voting.
    pub witnesses: usize,
}

/// The replica counts that a formation resolves to for the current members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Target {
    /// Voters that also serve the API.
    pub voters: usize,
    /// Witnesses that vote: 0 or 1.
    pub witnesses: usize,
    /// Standbys.
    pub standbys: usize,
}

impl Target {
    /// Returns the number of votes, including witnesses. Always odd, or zero.
    pub fn votes(&self) -> usize {
        self.voters + self.witnesses
    }
}

impl Formation {
    /// Resolves the formation for the eligible members.
    ///
    /// The default is 1 vote for one or two members, 3 for three or four, and 5 for five or more. An explicit number
    /// overrides the default, but is capped at the number of members and rounded down to an odd number, because an even
    /// number needs one more vote for a quorum and tolerates no more failures. One witness counts as a member if at
    /// least two other members may vote, and votes only if that makes the total odd: two members and a witness give 3
    /// votes, four and a witness give 5. By default up to two of the remaining members are standbys.
    pub fn resolve(&self, eligible: Eligible) -> Target {
        let Eligible {
            voters: data,
            replicas,
            witnesses,
        } = eligible;
        let helper = usize::from(witnesses > 0 && data >= 2);
        let wanted = match self.voters {
            Some(voters) => usize::from(voters).max(1),
            None => match data + helper {
                0..=2 => 1,
                3 | 4 => 3,
                _ => 5,
            },
        };
        let (voters, witnesses) = if data >= wanted {
            (odd(wanted), 0)
        } else if helper == 1 && data.is_multiple_of(2) {
            (data, 1)
        } else {
            (odd(data), 0)
        };
        let spare = replicas.saturating_sub(voters);
        Target {
            voters,
            witnesses,
            standbys: spare.min(self.standbys.map_or(2, usize::from)),
        }
    }
}

/// Returns the largest odd number that is at most `n`, or 0 for 0.
fn odd(n: usize) -> usize {
    if n == 0 { 0 } else { n - 1 + n % 2 }
}

/// Returns the cooldown after the `strikes`-th consecutive demotion (1 for the first).
pub fn cooldown_ms(strikes: u32) -> u64 {
    let doublings = strikes.saturating_sub(1).min(16);
    (COOLDOWN_MS << doublings).min(COOLDOWN_MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shape(formation: Formation, voters: usize, witnesses: usize) -> (usize, usize, usize) {
        let target = formation.resolve(Eligible {
            voters,
            replicas: voters,
            witnesses,
        });
        (target.voters, target.witnesses, target.standbys)
    }

    #[test]
    fn default_formation_follows_cluster_size() {
        let auto = Formation::default();
        let got: Vec<_> = (0..9).map(|n| shape(auto, n, 0)).collect();
        let want = [
            (0, 0, 0),
            (1, 0, 0),
            (1, 0, 1),
            (3, 0, 0),
            (3, 0, 1),
            (5, 0, 0),
            (5, 0, 1),
            (5, 0, 2),
            (5, 0, 2),
        ];
        assert_eq!(got, want);
    }

    #[test]
    fn explicit_formation_is_capped_and_rounded_to_odd() {
        let three = Formation {
            voters: Some(3),
            standbys: Some(1),
            ..Formation::default()
        };
        assert_eq!(shape(three, 5, 0), (3, 0, 1));
        assert_eq!(shape(three, 3, 0), (3, 0, 0));
        assert_eq!(shape(three, 2, 0), (1, 0, 1));
        let five = Formation {
            voters: Some(5),
            standbys: Some(0),
            ..Formation::default()
        };
        assert_eq!(shape(five, 4, 0), (3, 0, 0));
        assert_eq!(shape(five, 4, 1), (4, 1, 0));
    }

    #[test]
    fn witness_votes_only_if_it_makes_the_total_odd() {
        let auto = Formation::default();
        assert_eq!(shape(auto, 1, 1), (1, 0, 0));
        assert_eq!(shape(auto, 2, 1), (2, 1, 0));
        assert_eq!(shape(auto, 3, 1), (3, 0, 0));
        assert_eq!(shape(auto, 4, 1), (4, 1, 0));
        assert_eq!(shape(auto, 2, 3), (2, 1, 0));
    }

    #[test]
    fn cooldown_doubles_up_to_the_maximum() {
        assert_eq!(
            [1, 2, 3, 7, 8, 99].map(cooldown_ms),
            [10_000, 20_000, 40_000, 600_000, 600_000, 600_000]
        );
    }
}
