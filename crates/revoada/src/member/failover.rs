//! Heartbeat timing and early elections: a follower campaigns as soon as it is safe if its leader's process has crashed.
//!
//! Silence alone cannot tell a dead leader from a stalled one, so Raft waits out a long timeout. A closed port can. The
//! follower then waits only for the time that it promised for lease reads. The election still begins with a pre-vote,
//! which succeeds only if a majority has reached the same conclusion.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use revoada_core::MemberId;
use tokio::time::{Instant, sleep, sleep_until};

use super::Shared;
use crate::gossip::PUSH_INTERVAL;
use crate::raft::pace::HeartbeatPace;
use crate::raft::replica::Replica;

/// Delay between the pre-votes of two candidates, so that they do not split the vote.
const SLOT: Duration = Duration::from_millis(30);

/// Longest heartbeat interval of a leader with an extended election timeout. Its followers may have a shorter one.
const EXTENDED_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Pre-votes per candidate. The first can arrive before another voter has given up on the leader.
const ROUNDS: usize = 3;

/// Sends or watches the leader's heartbeats until the replica closes. openraft's own timer wakes 50 times a second, so
/// it runs only while an election may be needed.
pub(super) async fn run(shared: Arc<Shared>, replica: Arc<Replica>) {
    let mut pace = HeartbeatPace::new(replica.timing(), Instant::now());
    let (mut server_state, mut handled) = (replica.watch_server_state(), None);
    while shared.is_current(&replica) {
        // Unlike the replica's status, the server state is up to date when its change is announced.
        let (contact, followers) = (replica.last_append(), server_state.followers());
        let leader = server_state.leader().filter(|leader| *leader != shared.me);
        pace.observe(replica.status().last_log_index, Instant::now());
        // A learner may get only every other heartbeat.
        let overdue = pace.overdue(contact) * (1 + u32::from(server_state.learners().contains(&shared.me)));
        let is_following = leader.is_some() && contact.elapsed() < overdue;
        replica.enable_ticks(followers.is_none() && !is_following);
        let is_leading = followers.is_some() && replica.has_quorum_ack_within(overdue * 2);
        shared.rounds.set_raft_calm(is_following || is_leading);
        let next = match leader {
            _ if followers.is_some() => {
                let interval = match followers {
                    Some(0) => Duration::from_millis(replica.timing().heartbeat_ms * 10),
                    _ if replica.timing() != shared.options.timing => {
                        EXTENDED_INTERVAL_MAX.min(Duration::from_millis(replica.timing().heartbeat_ms))
                    }
                    _ => pace.interval(replica.quorum_ack_age(), Instant::now()),
                };
                // An idle learner gets the heartbeats that coincide with gossip.
                let now = Instant::now();
                let is_between_pushes = shared.tick(PUSH_INTERVAL).deadline() <= now + PUSH_INTERVAL / 2;
                let skipped = match pace.is_idle(now) && interval * 2 == PUSH_INTERVAL && is_between_pushes {
                    true => server_state.learners(),
                    false => BTreeSet::new(),
                };
                // A failure means that Raft has stopped, which ends this loop below.
                let _ = replica.trigger_heartbeat(skipped).await;
                shared.tick(interval)
            }
            _ if contact.elapsed() < overdue => sleep_until(contact + overdue),
            Some(leader) if handled != Some(contact) => {
                handled = Some(contact);
                let silence = Silence {
                    shared: &shared,
                    replica: &replica,
                    leader,
                    term: replica.status().term,
                    since: contact,
                };
                if silence.confirm().await {
                    silence.campaign().await;
                }
                continue;
            }
            _ => sleep(overdue * 2),
        };
        tokio::select! {
            () = next => {}
            // The thread is awake anyway, and moving the timer now saves its wakeup.
            () = replica.appends_resumed() => {}
            changed = server_state.changed() => if changed.is_err() { return },
        }
    }
}

/// A period without heartbeats from the leader of one term.
struct Silence<'a> {
    shared: &'a Shared,
    replica: &'a Replica,
    leader: MemberId,
    term: u64,
    since: Instant,
}

impl Silence<'_> {
    fn continues(&self) -> bool {
        self.replica.last_append() == self.since
            && self.replica.status().term == self.term
            && self.shared.is_current(self.replica)
    }

    /// Waits until the leader must be replaced. Returns false if the silence ends first.
    async fn confirm(&self) -> bool {
        let (mesh, timing) = (&self.shared.mesh, self.replica.timing());
        // Most random election timeouts have expired by then. This cuts off the longest ones.
        let timeout = Duration::from_millis(timing.election_max_ms * 2 - timing.heartbeat_ms);
        while self.continues() {
            if self.since.elapsed() >= timeout {
                return true;
            }
            let has_crashed = mesh.crashed_at(self.leader).is_some();
            #[cfg(feature = "mutations")]
            let has_crashed = has_crashed && !sim_mutation::is("ignore-closed-port");
            if !has_crashed {
                mesh.probe(self.leader);
            } else if self.replica.release_leader().await {
                tracing::info!(leader = %self.leader.short(), "the leader's port is closed; starting an election early");
                return true;
            }
            sleep(Duration::from_millis(timing.heartbeat_ms.div_ceil(4))).await;
        }
        false
    }

    /// Sends pre-votes in this member's slots, until an election starts.
    async fn campaign(&self) {
        let (shared, replica) = (self.shared, self.replica);
        let mut candidates = replica.config().voters;
        candidates.retain(|id| *id != self.leader && shared.is_trusted(id));
        let slot = shared.deadlines.scale(SLOT) + Duration::from_millis(2 * replica.sync_ms());
        sleep(slot / 3).await;
        // A candidate's pre-vote and vote must reach the next one before its slot begins.
        let links = shared.link_graph();
        let pairs = candidates.iter().zip(candidates.iter().skip(1));
        let round_trip_ms = pairs.map(|(a, b)| links.between(a, b).rtt_ms).max().unwrap_or(0);
        let slot = slot + Duration::from_millis(round_trip_ms.min(replica.timing().heartbeat_ms) * 3 / 2);
        for candidate in std::iter::repeat_n(&candidates, ROUNDS).flatten() {
            if *candidate == shared.me {
                // The stored term, unlike the metrics, already shows a vote that is being fsynced.
                let is_open = replica.stored_term().await == Ok(self.term) && self.continues();
                if !is_open || !shared.may_campaign(replica) || replica.trigger_pre_vote().await.is_err() {
                    return;
                }
            }
            sleep(slot).await;
        }
    }
}

impl Shared {
    /// Returns whether this member may stand for election.
    pub(super) fn may_campaign(&self, replica: &Replica) -> bool {
        let can_write = !replica.is_disk_full() && !self.verdicts().is_unwritable(&self.me);
        replica.may_vote() && can_write && !self.is_restricted_witness()
    }
}
