//! Voter replacement time: a dead voter is replaced within seconds if a spare exists. The bound is the promised 10 s
//! from its death, minus the failure detection time.

use revoada_core::model::{CATCH_UP, Model};
use revoada_core::role::Role;
use revoada_core::view::Liveness;

use super::Violation;

const NAME: &str = "a dead voter is replaced in time";

/// Maximum duration of a replacement once the voter counts as dead.
const WITHIN_MS: u64 = 5_000;

/// Time for which a voter must be down to count as dead.
const DEAD_AFTER_MS: u64 = 2_500;

/// Time for which a spare must be alive to be eligible.
const ALIVE_MS: u64 = 2_000;

/// Tracks how long a replacement has been continuously possible.
#[derive(Debug, Clone, Default)]
pub struct Replacement {
    possible_since_ms: Option<u64>,
}

impl Replacement {
    pub(super) fn check(&mut self, model: &Model) -> Result<(), Violation> {
        if !is_due(model) {
            self.possible_since_ms = None;
            return Ok(());
        }
        let since_ms = *self.possible_since_ms.get_or_insert(model.now_ms);
        if model.now_ms - since_ms > WITHIN_MS {
            return Err(Violation::new(
                NAME,
                format!("no replacement within {WITHIN_MS} ms: {:?}", model.roles()),
            ));
        }
        Ok(())
    }

    pub(super) fn on_fault(&mut self) {
        self.possible_since_ms = None;
    }
}

/// Returns true if a leader with a quorum sees a dead voter and an eligible spare, and the voter count is not about to
/// shrink.
fn is_due(model: &Model) -> bool {
    let Some(leader) = model.raft.leader else { return false };
    // Fast path: usually all voters are alive.
    let live = model.reach(&leader);
    if model.raft.config.voters.is_subset(&live) || !model.raft.has_quorum(&live) {
        return false;
    }
    let Some(view) = model.view(leader) else { return false };
    if view.members.values().any(|member| member.witness) {
        return false;
    }
    let target = view.formation.resolve(view.eligible());
    let dead = view.raft.voters.iter().any(|id| {
        let since_ms = view.members.get(id).map(|member| member.liveness);
        matches!(since_ms, Some(Liveness::Dead { since_ms }) if view.now_ms - since_ms >= DEAD_AFTER_MS)
    });
    let fit: Vec<_> = view
        .members
        .iter()
        .filter(|(id, member)| {
            !view.raft.votes(id)
                && member.storage_ok
                && member.may_be(Role::Voter)
                && member
                    .liveness
                    .alive_for_ms(view.now_ms)
                    .is_some_and(|ms| ms >= ALIVE_MS)
        })
        .collect();
    let ready = fit
        .iter()
        .any(|(_, member)| member.role == Role::Standby && member.lag == Some(0));
    // The planner may pick a slow worker, which it cannot detect in advance.
    let slow = fit
        .iter()
        .any(|(id, _)| model.nodes.get(id).is_none_or(|node| node.catch_up != CATCH_UP));
    let spare = ready || (!fit.is_empty() && !slow);
    dead && spare && view.raft.voters.len() <= target.votes() && !view.raft.is_joint()
}
