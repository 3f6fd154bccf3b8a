//! Adaptive Raft election timeout, based on the voters' fsync latency and round-trip times.
//!
//! Each voter gossips the timeout that its latest WAL fsync and its round trips require. The cluster requires the
//! timeout of its fastest live majority. A replica adopts a longer timeout only while it has no working leader, so that
//! a transient delay does not slow down the next failover. A leader that is too far from that majority steps down.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use revoada_core::MemberId;
use tokio::time::Instant;

use super::Shared;
use super::supervisor::restart_replica;
use crate::raft::replica::Replica;
use crate::raft::timing::Timing;

/// Interval between checks.
const TICK: Duration = Duration::from_millis(200);

/// The timeout doubles until it covers the delays, or reaches at least this value.
const TIMEOUT_MS_MAX: u64 = 9_600;

/// Fsyncs per election: the candidate and the voter each fsync the vote, and the voter may be fsyncing its own
/// candidacy first.
const SYNCS: u64 = 3;

/// Round trips per timeout. A leader of 0.2.0 needs each heartbeat acknowledged within a third of the timeout.
const ROUND_TRIPS: u64 = 4;

/// A follower extends its timeout after this long without a leader, which leaves time for one election.
const LEADERLESS: Duration = Duration::from_millis(1_500);

/// A leader must step down to extend its timeout, so it waits until the need has lasted this long.
const LEADER_EXTEND_AFTER: Duration = Duration::from_secs(3);

/// A leader steps down once its round trip to a majority has exceeded the cluster's timeout for this long. It could not
/// win an election, and reads through it time out, but its heartbeats keep the others from replacing it.
const STEP_DOWN_AFTER: Duration = Duration::from_secs(10);

/// A follower shortens its timeout after it has been longer than required for this long.
const SHORTEN_AFTER: Duration = Duration::from_secs(30);

/// Returns the timeout for these delays. It is `shortest_ms` times a power of two, so that it rarely changes.
fn needed_ms(shortest_ms: u64, sync_ms: u64, round_trip_ms: u64) -> u64 {
    let delay_ms = (SYNCS * sync_ms + ROUND_TRIPS * round_trip_ms).min(TIMEOUT_MS_MAX);
    shortest_ms * delay_ms.div_ceil(shortest_ms).next_power_of_two()
}

/// Returns the largest of the `count` smallest values, or `None` if there are fewer.
fn slowest_of_fastest(count: usize, values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<u64> = values.collect();
    values.sort_unstable();
    values.get(count.checked_sub(1)?).copied()
}

impl Shared {
    /// Returns the round-trip time to the nearest majority, or 0 if none is connected.
    fn round_trip_ms(&self, voters: &BTreeSet<MemberId>) -> u64 {
        let peers = self.mesh.peers().into_iter();
        let peers = peers.filter(|peer| voters.contains(&peer.id) && !self.is_dead(&peer.id));
        slowest_of_fastest(voters.len() / 2, peers.filter_map(|peer| peer.rtt_ms)).unwrap_or(0)
    }

    /// Returns the timeout that the cluster requires, or `None` without a live majority, where no timeout would help.
    fn cluster_need_ms(&self, voters: &BTreeSet<MemberId>) -> Option<u64> {
        #[cfg(feature = "mutations")]
        if sim_mutation::is("fixed-timeout") {
            return None;
        }
        let peer_states = self.gossip.peer_states().borrow().clone();
        let live = voters.iter().filter_map(|id| peer_states.get(id));
        let live = live.filter(|peer_state| peer_state.liveness.is_alive());
        let need_ms = slowest_of_fastest(
            voters.len() / 2 + 1,
            live.map(|peer_state| peer_state.heartbeat.election_timeout_ms),
        )?;
        Some(need_ms.min(2 * TIMEOUT_MS_MAX).max(self.options.timing.election_min_ms))
    }

    fn has_leader_contact(&self) -> bool {
        self.contact.silence().is_some_and(|silence| silence < LEADERLESS)
    }

    /// Returns whether this member has the highest applied index of all live voters that may lead. Ties are broken by
    /// id.
    fn is_best_candidate(&self, voters: &BTreeSet<MemberId>) -> bool {
        let peer_states = self.gossip.peer_states().borrow().clone();
        let live = peer_states
            .iter()
            .filter(|(id, peer_state)| voters.contains(id) && peer_state.liveness.is_alive() && self.is_trusted(id));
        live.map(|(id, peer_state)| (peer_state.heartbeat.applied, *id))
            .max()
            .is_some_and(|(_, id)| id == self.me)
    }
}

/// Adjusts the election timeout until the member stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let shortest = shared.options.timing;
    // The last times at which the timeout was long enough, and not longer than required.
    let (mut sufficed, mut needed) = (Instant::now(), Instant::now());
    // The last time at which this member was no distant leader, and whether it has warned of a silent quorum.
    let (mut near, mut has_warned) = (Instant::now(), false);
    loop {
        tokio::select! {
            () = shared.rounds.round_or(shared.tick(TICK)) => {}
            () = shared.stop.cancelled() => return,
        }
        let Some(replica) = shared.running().filter(|replica| !replica.is_disk_full()) else {
            shared.advertised.set_election_timeout_ms(shortest.election_min_ms);
            shared.deadlines.set(shortest.election_min_ms);
            let mut states = shared.lifecycle.watch();
            let opened = async { drop(states.wait_for(|state| state.replica().is_some()).await) };
            shared.stop.run_until_cancelled(opened).await;
            continue;
        };
        let voters = shared.trust.membership_view().config().voters.clone();
        let (round_trip_ms, sync_ms) = (shared.round_trip_ms(&voters), replica.sync_ms());
        let own_ms = needed_ms(shortest.election_min_ms, sync_ms, round_trip_ms);
        shared.advertised.set_election_timeout_ms(own_ms);
        let timing = replica.timing();
        let cluster_need_ms = shared.cluster_need_ms(&voters);
        let need_ms = cluster_need_ms.unwrap_or(timing.election_min_ms);
        shared.deadlines.set(need_ms);
        let (now, leads) = (Instant::now(), replica.status().is_leader);
        if need_ms <= timing.election_min_ms {
            sufficed = now;
        }
        if need_ms >= timing.election_min_ms {
            needed = now;
        }
        if !leads || cluster_need_ms.is_none_or(|need_ms| round_trip_ms <= need_ms) {
            near = now;
        }
        let lease = Duration::from_millis(timing.election_max_ms);
        let is_unanswered = leads && !replica.has_quorum_ack_within(lease.max(LEADER_EXTEND_AFTER));
        if !std::mem::replace(&mut has_warned, is_unanswered) && is_unanswered {
            tracing::warn!(
                missing_voters = shared.missing_voters().0.len(),
                round_trip_ms,
                sync_ms,
                "no majority answers the leader's heartbeats, so writes wait; check the voters' links and disks"
            );
        }
        let stretches = match leads {
            true => now - sufficed > LEADER_EXTEND_AFTER && !replica.has_quorum_ack_within(lease),
            false => need_ms > timing.election_min_ms && voters.len() > 1 && !shared.has_leader_contact(),
        };
        let shortens = !leads && now - needed > SHORTEN_AFTER && shared.has_leader_contact();
        if stretches || shortens {
            tracing::warn!(
                from_ms = timing.election_min_ms,
                to_ms = need_ms,
                sync_ms,
                "changing the election timeout to suit the voters' disks and network"
            );
        } else if now - near > STEP_DOWN_AFTER {
            tracing::warn!(
                round_trip_ms,
                "stepping down because the other voters are much closer to each other"
            );
        } else {
            continue;
        }
        let timing = match need_ms == shortest.election_min_ms {
            true => shortest,
            false => Timing {
                lease_reads: shortest.lease_reads,
                ..Timing::with_election_timeout(need_ms)
            },
        };
        restart_replica(&shared, &replica, timing, None).await;
        if stretches && let Some(restarted) = shared.running() {
            let owner = Arc::clone(&shared);
            shared.spawn("campaign", async move {
                owner
                    .stop
                    .run_until_cancelled(campaign(&owner, &restarted, &voters))
                    .await;
            });
        }
    }
}

/// Avoids waiting out a long election timeout: the best candidate sends pre-votes until an election starts.
async fn campaign(shared: &Shared, replica: &Replica, voters: &BTreeSet<MemberId>) {
    let (timing, term) = (replica.timing(), replica.status().term);
    for _ in 0..timing.election_min_ms / timing.heartbeat_ms {
        // Raft responds only after it has fsynced its vote, whereas its metrics would lag.
        let now = replica.stored_term().await;
        if now.ok() != Some(term) || shared.has_leader_contact() {
            return;
        }
        if replica.may_vote() && shared.is_best_candidate(voters) && replica.trigger_pre_vote().await.is_err() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(timing.heartbeat_ms)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_doubles_until_it_covers_the_delays() {
        let delays = [(0, 0), (60, 30), (110, 0), (0, 400), (1_500, 1), (60_000, 0)];
        let timeouts = delays.map(|(sync_ms, round_trip_ms)| needed_ms(300, sync_ms, round_trip_ms));
        assert_eq!(timeouts, [300, 300, 600, 2_400, 4_800, 9_600]);
        assert_eq!(needed_ms(10_000, 60_000, 0), 10_000);
    }

    #[test]
    fn one_slow_voter_matters_only_when_the_majority_needs_it() {
        assert_eq!(slowest_of_fastest(2, [4_800, 300, 300].into_iter()), Some(300));
        assert_eq!(slowest_of_fastest(2, [4_800, 300].into_iter()), Some(4_800));
        assert_eq!(slowest_of_fastest(2, [300].into_iter()), None);
    }
}
