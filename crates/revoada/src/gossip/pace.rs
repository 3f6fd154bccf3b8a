//! Gossip pacing: which peers a member contacts, and how often.
//!
//! Every message lists all members, so random rounds would cost each member time in proportion to the cluster's size,
//! and a connection to every peer. Instead, the leader of a small cluster *pushes*: it starts an exchange with every member
//! when it sends Raft's heartbeats. A member that gets no pushes polls a *hub*: a live replica that may relay. For a few
//! seconds after a change, the members of a small cluster also contact each other.

use std::time::Duration;

use revoada_core::MemberId;
use revoada_core::view::Liveness;

/// Largest cluster whose leader pushes, and in which all members are connected to each other.
pub(crate) const SMALL_CLUSTER_MAX: usize = 16;

/// Interval at which replicas poll their hub.
const POLL_MS: u64 = 400;

/// Interval of the leader's pushes while the cluster is quiet.
pub(crate) const PUSH_INTERVAL: Duration = Duration::from_millis(POLL_MS);

/// A member polls once it has had no push for this long.
const PUSH_LATE_MS: u64 = 500;

/// Interval at which a member of a small cluster contacts its peers after a change, and their number.
const SPREAD_MS: u64 = POLL_MS / 2;
const SPREAD_PEERS: usize = 3;

/// Other members poll more slowly by one [`POLL_MS`] for each this many members, up to [`POLL_MS_MAX`].
const MEMBERS_PER_STEP: usize = 32;
const POLL_MS_MAX: u64 = 2_000;

/// A member is suspect after this many intervals without a heartbeat.
const SUSPECT_POLLS: u64 = 3;

/// A poll has failed if the hub's heartbeat has not advanced after this long.
const ANSWER_MS: u64 = 150;

/// Time for which gossip stays fast after a change.
const FAST_MS: u64 = 3_000;

/// Interval between attempts to reach a member that is not alive.
const PROBE_MS: u64 = 1_000;

/// Allowance for timers that fire early relative to the previous round.
const SLACK_MS: u64 = 50;

/// One member, as the pacer sees it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peer {
    pub id: MemberId,
    pub is_replica: bool,
    /// True if the member may relay other members' state.
    pub is_trusted: bool,
    /// The epoch and the term in which it claims to lead.
    pub leads: Option<(u64, u64)>,
    pub liveness: Liveness,
    /// Last time that its heartbeat advanced.
    pub heartbeat_ms: u64,
}

/// The messages of one round.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Round {
    pub contacts: Vec<MemberId>,
    /// The leader that pushes, which may be this member.
    pub pusher: Option<MemberId>,
    pub next: NextRound,
}

/// The time of the next round, unless a message prompts it earlier.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NextRound {
    pub pause: Duration,
    /// True if `pause` counts from now, because a push should end it. Otherwise it is the period of a tick.
    pub awaits_push: bool,
    /// True if no member has changed or been late for a while.
    pub is_calm: bool,
}

/// Returns the interval at which heartbeats advance between two members of a cluster of this size.
fn interval_ms(members: usize, both_are_replicas: bool) -> u64 {
    match both_are_replicas {
        true => POLL_MS,
        false => (POLL_MS * members.div_ceil(MEMBERS_PER_STEP).max(1) as u64).min(POLL_MS_MAX),
    }
}

/// Returns the silence after which a member is suspect.
pub(super) fn suspect_after_ms(members: usize, both_are_replicas: bool) -> u64 {
    SUSPECT_POLLS * interval_ms(members, both_are_replicas)
}

/// Visits a changing list of members in turn.
#[derive(Debug)]
struct Cursor(usize);

impl Cursor {
    fn next<'a>(&mut self, peers: impl Iterator<Item = &'a Peer> + Clone) -> Option<MemberId> {
        self.0 = self.0.wrapping_add(1);
        let at = self.0.checked_rem(peers.clone().count())?;
        peers.map(|peer| peer.id).nth(at)
    }
}

/// The pacing state of one member.
#[derive(Debug)]
pub(super) struct Pacer {
    me: MemberId,
    /// Last change of any member, and of this one.
    changed_ms: u64,
    own_changed_ms: u64,
    polled_ms: u64,
    probed_ms: u64,
    spread_ms: u64,
    /// The hub of the last poll, until its answer is due.
    awaited: Option<MemberId>,
    /// Number of failed polls. Each one moves a member without a replica to the next hub.
    failed_polls: usize,
    relays: Cursor,
    probes: Cursor,
    spread: Cursor,
}

impl Pacer {
    pub(crate) fn new(me: MemberId) -> Self {
        let start = usize::from(me.as_bytes()[0]);
        Self {
            me,
            changed_ms: 0,
            own_changed_ms: 0,
            polled_ms: 0,
            probed_ms: 0,
            spread_ms: 0,
            awaited: None,
            failed_polls: 0,
            relays: Cursor(start),
            probes: Cursor(start),
            spread: Cursor(start),
        }
    }

    /// Records that a member's liveness or values have changed.
    pub(crate) fn changed(&mut self, member: MemberId, now_ms: u64) {
        self.changed_ms = now_ms;
        if member == self.me {
            self.own_changed_ms = now_ms;
        }
    }

    /// Plans a round. `peers` are all members, including this one, sorted by id. `pushed_ms` is the arrival of the last push.
    pub(crate) fn round(&mut self, peers: &[Peer], pushed_ms: Option<u64>, now_ms: u64) -> Round {
        let me = self.me;
        let is_replica = peers.iter().any(|peer| peer.id == me && peer.is_replica);
        let is_small = peers.len() <= SMALL_CLUSTER_MAX;
        let others = peers.iter().filter(|peer| peer.id != me);
        let relays = others.clone().filter(|peer| peer.is_trusted);
        let hubs: Vec<&Peer> = peers
            .iter()
            .filter(|peer| peer.is_replica && peer.is_trusted && peer.liveness.is_alive())
            .collect();

        self.check_answer(peers, now_ms);
        let is_overdue = |peer: &Peer| {
            let late_ms = interval_ms(peers.len(), is_replica && peer.is_replica) * 3 / 2 - SLACK_MS;
            !matches!(peer.liveness, Liveness::Dead { .. }) && now_ms.saturating_sub(peer.heartbeat_ms) > late_ms
        };
        if hubs.is_empty()
            || others
                .clone()
                .any(|peer| (is_small || peer.is_replica) && is_overdue(peer))
        {
            self.changed_ms = now_ms;
        }
        let is_fast = now_ms - self.changed_ms < FAST_MS;

        let leaders = hubs.iter().filter(|hub| is_small && hub.leads.is_some());
        let pusher = leaders.max_by_key(|hub| hub.leads).map(|hub| hub.id);
        let pushes = pusher == Some(me);
        let push_late_ms = pushed_ms.map(|at| at + PUSH_LATE_MS);
        let push_late_ms = push_late_ms.filter(|at| pusher.is_some() && !pushes && *at > now_ms);

        let mut contacts = Vec::new();
        if !pushes && push_late_ms.is_none() {
            contacts.extend(self.poll(&hubs, peers.len(), is_replica, now_ms));
        }
        let spreads = (is_fast || pushes) && is_small && now_ms - self.spread_ms + SLACK_MS >= SPREAD_MS;
        if spreads {
            self.spread_ms = now_ms;
        }
        if spreads && pushes {
            let reachable = others
                .clone()
                .filter(|peer| !matches!(peer.liveness, Liveness::Dead { .. }));
            contacts.extend(reachable.map(|peer| peer.id));
        }
        if spreads && is_fast {
            contacts.extend((0..SPREAD_PEERS).filter_map(|_| self.spread.next(others.clone())));
            // Among many nodes, these would rarely include a member that relays.
            if peers.iter().any(|peer| !peer.is_trusted) {
                let any_alive = relays.clone().any(|peer| peer.liveness.is_alive());
                let wanted = relays.clone().filter(|peer| peer.liveness.is_alive() || !any_alive);
                contacts.extend(self.relays.next(wanted));
            }
        } else if is_fast && !is_small && (is_replica || hubs.is_empty()) {
            contacts.extend(self.relays.next(relays.clone().filter(|peer| peer.is_replica)));
        }
        if now_ms - self.probed_ms + SLACK_MS >= PROBE_MS {
            self.probed_ms = now_ms;
            if hubs.is_empty() && now_ms >= FAST_MS {
                // This member's view may be so old that none of its replicas is left.
                contacts.extend(self.probes.next(relays));
            } else if is_replica || is_small {
                // After a partition, both sides have a hub of their own.
                contacts.extend(self.probes.next(others.filter(|peer| !peer.liveness.is_alive())));
            }
        }
        contacts.sort_unstable();
        contacts.dedup();
        let push_late_ms = push_late_ms.filter(|_| !is_fast);
        let pause_ms = match push_late_ms {
            Some(at) => at - now_ms,
            None if pushes && !is_fast => POLL_MS,
            // Each round reads the state of all members, so there are only two for each poll.
            None => interval_ms(peers.len(), is_replica || hubs.is_empty() || self.has_news(now_ms)) / 2,
        };
        let next = NextRound {
            pause: Duration::from_millis(pause_ms),
            awaits_push: push_late_ms.is_some(),
            is_calm: !is_fast,
        };
        Round { contacts, pusher, next }
    }

    fn has_news(&self, now_ms: u64) -> bool {
        now_ms - self.own_changed_ms < FAST_MS
    }

    fn check_answer(&mut self, peers: &[Peer], now_ms: u64) {
        let Some(hub) = self.awaited.take_if(|_| now_ms - self.polled_ms >= ANSWER_MS) else {
            return;
        };
        if !peers
            .iter()
            .any(|peer| peer.id == hub && peer.heartbeat_ms >= self.polled_ms)
        {
            self.failed_polls += 1;
            (self.changed_ms, self.own_changed_ms) = (now_ms, now_ms);
        }
    }

    /// Returns the hub to poll now, if any. Replicas poll the first hub. Other members of a large cluster spread over
    /// all hubs.
    fn poll(&mut self, hubs: &[&Peer], members: usize, is_replica: bool, now_ms: u64) -> Option<MemberId> {
        if now_ms - self.polled_ms + SLACK_MS < interval_ms(members, is_replica || self.has_news(now_ms)) {
            return None;
        }
        let choice = match is_replica {
            true => 0,
            false if members <= SMALL_CLUSTER_MAX => self.failed_polls,
            false => self.failed_polls + usize::from(self.me.as_bytes()[0]),
        };
        let hub = Some(hubs[choice.checked_rem(hubs.len())?].id).filter(|hub| *hub != self.me)?;
        (self.polled_ms, self.awaited) = (now_ms, Some(hub));
        Some(hub)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn id(number: u8) -> MemberId {
        MemberId([number; 32])
    }

    /// Runs [`run`] in a cluster whose leader does not push.
    fn contacts(me: u8, members: u8, silent: &[u8]) -> (BTreeMap<u8, usize>, usize) {
        let (counts, _, fast) = run(me, members, silent, None, 0);
        (counts, fast)
    }

    /// Runs one member of a cluster with three replicas, and counts its contacts, its rounds and its fast rounds from
    /// second 10 to second 20. The heartbeats of the members in `silent` stop at second 10, and they are dead from second
    /// 12 on. Pushes arrive until `pushed_until_ms`.
    fn run(
        me: u8,
        members: u8,
        silent: &[u8],
        leader: Option<u8>,
        pushed_until_ms: u64,
    ) -> (BTreeMap<u8, usize>, usize, usize) {
        let mut pacer = Pacer::new(id(me));
        let mut counts = BTreeMap::new();
        let mut rounds = 0;
        let mut fast = 0;
        let mut now_ms = 0;
        while now_ms < 20_000 {
            let peer = |number| Peer {
                id: id(number),
                is_replica: number < 3,
                is_trusted: true,
                leads: (leader == Some(number)).then_some((1, 1)),
                liveness: match silent.contains(&number) && now_ms >= 12_000 {
                    true => Liveness::Dead { since_ms: 12_000 },
                    false => Liveness::Alive { since_ms: 0 },
                },
                heartbeat_ms: if silent.contains(&number) {
                    now_ms.min(10_000)
                } else {
                    now_ms
                },
            };
            let pushed_ms = (pushed_until_ms > 0).then(|| now_ms.min(pushed_until_ms) / POLL_MS * POLL_MS);
            let round = pacer.round(&(0..members).map(peer).collect::<Vec<_>>(), pushed_ms, now_ms);
            if now_ms >= 10_000 {
                rounds += 1;
                fast += usize::from(!round.next.is_calm);
                for contact in round.contacts {
                    *counts.entry(contact.as_bytes()[0]).or_default() += 1;
                }
            }
            let pause_ms = round.next.pause.as_millis() as u64;
            let push_ms = Some((now_ms + 1).next_multiple_of(POLL_MS)).filter(|at| *at <= pushed_until_ms);
            now_ms = match round.next.awaits_push {
                true => now_ms + pause_ms,
                false => (now_ms + 1).next_multiple_of(pause_ms),
            };
            now_ms = now_ms.min(push_ms.unwrap_or(now_ms));
        }
        (counts, rounds, fast)
    }

    #[test]
    fn leader_of_a_small_cluster_pushes_and_the_others_only_respond() {
        let all = [(0, 25), (2, 25), (3, 25), (4, 25)];
        assert_eq!(run(1, 5, &[], Some(1), 0), (all.into(), 25, 0));
        for me in [0, 2, 4] {
            assert_eq!(run(me, 5, &[], Some(1), 20_000), ([].into(), 25, 0));
        }
        assert_eq!(run(1, 200, &[], Some(1), 0), ([(0, 25)].into(), 50, 0));
    }

    #[test]
    fn member_polls_again_when_the_pushes_end() {
        assert_eq!(run(4, 5, &[], Some(1), 0), ([(0, 25)].into(), 50, 0));
        let (counts, _, fast) = run(4, 5, &[], Some(1), 16_000);
        assert_eq!((counts, fast), ([(0, 9)].into(), 0));
    }

    #[test]
    fn quiet_cluster_only_polls_hubs() {
        assert_eq!(contacts(0, 5, &[]), ([].into(), 0));
        assert_eq!(contacts(1, 5, &[]), ([(0, 25)].into(), 0));
        assert_eq!(contacts(4, 5, &[]), ([(0, 25)].into(), 0));
    }

    #[test]
    fn workers_of_a_large_cluster_poll_slowly_and_spread_over_the_hubs() {
        assert_eq!(contacts(1, 200, &[]), ([(0, 25)].into(), 0));
        assert_eq!(contacts(100, 200, &[]), ([(1, 5)].into(), 0));
        assert_eq!(contacts(101, 200, &[]), ([(2, 5)].into(), 0));
        // The death of another worker costs a worker nothing.
        assert_eq!(contacts(101, 200, &[7]), ([(2, 5)].into(), 0));
    }

    #[test]
    fn silence_makes_members_contact_each_other_for_a_while_and_the_dead_are_probed() {
        let (counts, fast) = contacts(0, 5, &[4]);
        assert_eq!(fast, 21);
        assert!((1..=3).all(|peer| (15..=16).contains(&counts[&peer])), "{counts:?}");
        assert!(counts[&4] >= 20, "{counts:?}");
    }

    #[test]
    fn worker_moves_to_another_hub_when_its_own_is_silent() {
        let (counts, _) = contacts(100, 200, &[1]);
        assert!(counts[&1] <= 1 && counts.values().sum::<usize>() > 5, "{counts:?}");
        assert!(counts.keys().all(|hub| *hub < 3), "{counts:?}");
    }

    #[test]
    fn member_without_a_live_hub_also_tries_other_members() {
        let (counts, _) = contacts(100, 200, &[0, 1, 2]);
        assert!(counts.keys().any(|member| *member >= 3), "{counts:?}");
    }
}
