//! Collection of this member's evidence for the [health model](revoada_core::health), and publication of the verdicts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use revoada_core::MemberId;
use revoada_core::health::{Evidence, FaultyPath, Monitor, PathEvidence, ReplicaEvidence, Report, Subject, Verdicts};
use revoada_core::view::is_majority;
use tokio::sync::watch;

use super::disk_probe::ProbeState;
use super::{Member, Shared};
use crate::gossip::PeerStates;
use crate::membership::MembershipView;

/// The age of a slow WAL write, at the default election timeout.
const SLOW_WRITE: Duration = Duration::from_secs(2);

/// The evidence that other tasks supply, and the model's state.
#[derive(Default)]
pub(crate) struct Health {
    pub(super) disk: ProbeState,
    paths: Mutex<BTreeMap<MemberId, Option<FaultyPath>>>,
    runtime_error: Mutex<Option<String>>,
    /// The monitor, and the time of its last observation.
    monitor: Mutex<(Monitor, u64)>,
    verdicts: watch::Sender<Arc<Verdicts>>,
}

impl Member {
    /// Returns the current verdicts on all members.
    pub fn health(&self) -> Arc<Verdicts> {
        self.shared.verdicts()
    }

    /// Subscribes to the verdicts. They rarely change.
    pub fn watch_health(&self) -> watch::Receiver<Arc<Verdicts>> {
        self.shared.health.verdicts.subscribe()
    }

    /// Replaces the measured paths from this member, with `None` for one that works. Leave out those that are unknown.
    pub fn report_paths(&self, paths: BTreeMap<MemberId, Option<FaultyPath>>) {
        *self.shared.health.paths.lock() = paths;
    }

    /// Sets or clears the reason why no container can start here.
    pub fn report_runtime(&self, error: Option<String>) {
        *self.shared.health.runtime_error.lock() = error;
    }
}

impl Shared {
    pub(super) fn verdicts(&self) -> Arc<Verdicts> {
        Arc::clone(&self.health.verdicts.borrow())
    }

    /// Returns whether this member's replica can be relied on.
    pub(super) fn can_serve(&self) -> bool {
        self.health.verdicts.borrow().can_serve(&self.me)
    }

    /// Returns whether the WAL has an unfinished write that is much older than the other voters need for one.
    pub(super) fn is_log_slow(&self) -> bool {
        Duration::from_millis(self.health.monitor.lock().0.log_write_age_ms()) >= self.deadlines.scale(SLOW_WRITE)
    }

    /// Returns whether no member has a finding, and the WAL has no write that has lasted for a whole round.
    pub(super) fn is_health_calm(&self) -> bool {
        *self.verdicts() == Verdicts::default() && self.health.monitor.lock().0.log_write_age_ms() == 0
    }

    /// Returns the voters that are missing or whose disks take no writes, if the others are no majority.
    pub(super) fn voters_that_block_writes(&self) -> Option<Vec<MemberId>> {
        let (verdicts, membership) = (self.verdicts(), self.trust.membership_view());
        let voters = &membership.config().voters;
        if !voters.iter().any(|id| verdicts.is_unwritable(id)) {
            return None;
        }
        let missing = self.missing_voters().0;
        let blocks = |id: &MemberId| missing.contains(id) || verdicts.is_unwritable(id);
        let able = voters.iter().copied().filter(|id| !blocks(id)).collect();
        (!is_majority(voters, &able)).then(|| voters.iter().copied().filter(blocks).collect())
    }

    /// Updates this member's own report from its evidence. The next gossip round publishes it.
    pub(super) fn examine(&self, membership: &MembershipView) {
        let evidence = self.evidence(membership, &self.gossip.peer_states().borrow().clone());
        let now_ms = self.gossip.now_ms();
        let (monitor, observed_ms) = &mut *self.health.monitor.lock();
        let report = monitor.observe(&evidence, now_ms - std::mem::replace(observed_ms, now_ms));
        self.gossip.set_health(report);
    }

    fn evidence(&self, membership: &MembershipView, peer_states: &PeerStates) -> Evidence {
        let replica = self.running();
        let is_alive = |id: &MemberId| peer_states.get(id).is_some_and(|state| state.liveness.is_alive());
        let mut evidence = Evidence {
            disk: (self.health.disk).evidence(replica.as_ref().and_then(|replica| replica.unfinished_write())),
            ..Evidence::default()
        };
        if let Some(replica) = replica.filter(|_| membership.config().contains(&self.me) && !self.is_recovering()) {
            let trusted = peer_states
                .iter()
                .filter(|(id, _)| is_alive(id) && membership.state().is_trusted(id));
            let heartbeats = trusted.map(|(_, state)| &state.heartbeat);
            let applied = heartbeats.filter(|it| it.epoch == replica.epoch).map(|it| it.applied);
            let mut progress = ReplicaEvidence::default();
            (progress.applied, progress.cluster_applied) =
                (replica.status().applied_index(), applied.max().unwrap_or(0));
            evidence.replica = Some(progress);
        }
        for (peer, fault) in self.health.paths.lock().iter().filter(|(id, _)| is_alive(id)) {
            let path = PathEvidence::new(membership.state().is_trusted(peer), *fault);
            evidence.paths.insert(*peer, path);
        }
        evidence.runtime_error.clone_from(&self.health.runtime_error.lock());
        evidence
    }

    /// Judges the gossiped reports, and publishes the verdicts if they have changed.
    pub(super) fn judge(&self, membership: &MembershipView) {
        let (reports, healthy) = (self.gossip.links.all(), Report::default());
        let peer_states = self.gossip.peer_states().borrow().clone();
        let subjects = Vec::from_iter(peer_states.iter().map(|(id, state)| {
            let report = reports.get(id).map_or(&healthy, |report| &report.health);
            Subject::new(*id, membership.state().is_trusted(id), state.liveness, report)
        }));
        let before = self.verdicts();
        let after = before.judge(&subjects, self.gossip.now_ms());
        if after != *before {
            self.log_changes(&before, &after);
            self.health.verdicts.send_replace(Arc::new(after));
        }
    }

    fn log_changes(&self, before: &Verdicts, after: &Verdicts) {
        let (before, after) = (before.of(&self.me), after.of(&self.me));
        for verdict in after
            .iter()
            .filter(|it| before.iter().all(|was| was.cause() != it.cause()))
        {
            let (cause, detail) = (verdict.cause(), verdict.finding.detail.as_str());
            tracing::warn!(cause = cause.name(), detail, "this member {}", cause.predicate());
        }
        if after.is_empty() && !before.is_empty() {
            tracing::info!("this member is healthy again");
        }
    }
}

/// Returns whether the leader has a network fault and a sound replica, and most voters have a network fault too. Their
/// findings then come and go at different times, and leadership would follow them from voter to voter.
pub(super) fn shares_network_fault(verdicts: &Verdicts, leader: &MemberId, voters: &BTreeSet<MemberId>) -> bool {
    let is_faulty = |id: &MemberId| verdicts.of(id).iter().any(|verdict| verdict.cause().is_network());
    let faulty = voters.iter().copied().filter(is_faulty).collect();
    is_faulty(leader) && verdicts.can_serve(leader) && is_majority(voters, &faulty)
}

#[cfg(test)]
mod tests {
    use revoada_core::health::{Cause, Finding};
    use revoada_core::view::Liveness;

    use super::*;

    /// The first of the voters leads.
    fn is_shared(causes: [&[Cause]; 3]) -> bool {
        let ids = [1, 2, 3].map(|n| MemberId([n; 32]));
        let reports = causes.map(|causes| Report {
            findings: causes.iter().map(|cause| Finding::new(*cause, "")).collect(),
            ..Report::default()
        });
        let subjects = [0, 1, 2].map(|at| Subject::new(ids[at], true, Liveness::Alive { since_ms: 0 }, &reports[at]));
        shares_network_fault(&Verdicts::default().judge(&subjects, 0), &ids[0], &ids.into())
    }

    #[test]
    fn leader_stays_only_for_a_network_fault_that_most_voters_share() {
        use Cause::{DiskStalled, NetworkFlapping, NetworkLossy};
        assert!(is_shared([&[NetworkFlapping], &[NetworkLossy], &[]]));
        assert!(!is_shared([&[NetworkFlapping], &[], &[]]));
        assert!(!is_shared([&[NetworkFlapping], &[DiskStalled], &[]]));
        assert!(!is_shared([&[NetworkFlapping, DiskStalled], &[NetworkFlapping], &[]]));
        assert!(!is_shared([&[], &[NetworkFlapping], &[NetworkFlapping]]));
    }
}
