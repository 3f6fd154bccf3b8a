//! The effect of verdicts on the role planner.

use super::{Cause, Verdicts};
use crate::id::MemberId;
use crate::links::Links;
use crate::planner::{Decision, plan};
use crate::policy::Policy;
use crate::transition::TransitionSpec;
use crate::view::View;

/// Returns whether a cause impairs consensus. A blocked pod network does not, because the mesh has its own port.
const fn impairs_consensus(cause: Cause) -> bool {
    cause.is_disk()
        || matches!(
            cause,
            Cause::ReplicaStalled | Cause::NetworkLossy | Cause::NetworkFlapping
        )
}

impl Verdicts {
    /// Corrects a view that was just built. A member that must be replaced counts as unable to write its log, and any
    /// other unhealthy member is promoted only if necessary.
    pub fn apply(&self, view: &mut View) {
        for (id, member) in &mut view.members {
            if !self.has(id, impairs_consensus) {
                continue;
            }
            let must_not_start = !view.raft.contains(id) && self.has(id, Cause::is_disk);
            member.storage_ok &= !must_not_start && self.reason_to_replace(id, view.raft.votes(id)).is_none();
            member.replica_ready = false;
            member.cooling_until_ms = member.cooling_until_ms.max(view.now_ms + 1);
        }
    }

    /// Returns the transfer of leadership from an unhealthy leader to a healthy voter. A transfer costs little, so it
    /// needs no confirmed verdict. `is_slow` says that the leader's WAL is slow, although it has not stalled yet.
    pub fn hand_over(&self, view: &View, policy: &Policy, is_slow: bool) -> Option<Decision> {
        let verdict = self.of(&view.leader).iter().find(|it| impairs_consensus(it.cause()));
        let predicate = match verdict {
            Some(verdict) => verdict.cause().predicate(),
            None if is_slow => "writes its log more slowly than another voter",
            None => return None,
        };
        let mut view = view.clone();
        for (id, member) in &mut view.members {
            // A voter that has already stored all entries is faster than the leader.
            let is_better = !self.has(id, impairs_consensus) && (verdict.is_some() || member.lag == Some(0));
            member.storage_ok &= is_better && *id != view.leader;
        }
        plan(&view, &Links::default(), policy)
            .into_iter()
            .find_map(|decision| match decision {
                Decision::TransferLeadership { to, .. } => Some(Decision::TransferLeadership {
                    to,
                    reason: format!("the leader {predicate}"),
                }),
                _ => None,
            })
    }

    /// Names the cause in the reason of a transition that removes an unhealthy member. The chain records that reason.
    pub fn explain(&self, spec: &mut TransitionSpec, view: &View) {
        let Some(leaving) = spec.replaces.or((spec.to < spec.from).then_some(spec.member)) else {
            return;
        };
        let votes = view.raft.votes(&leaving);
        if let Some(cause) = self.reason_to_replace(&leaving, votes) {
            let role = if votes { "voter" } else { "standby" };
            spec.reason = format!("{role} {} {}", leaving.short(), cause.predicate());
        }
    }

    /// A stalled standby stays, because it may be installing a large snapshot, and the quorum does not need it.
    fn reason_to_replace(&self, id: &MemberId, votes: bool) -> Option<Cause> {
        let verdicts = self.of(id).iter().filter(|it| it.is_actionable() && !self.holds_roles);
        let mut causes = verdicts.map(|verdict| verdict.cause());
        causes.find(|cause| cause.is_disk() || (votes && *cause == Cause::ReplicaStalled))
    }
}
