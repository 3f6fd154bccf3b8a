//! Membership change safety: a voter change never removes the live majority.
//!
//! Raft dissertation (Ongaro 2014), 4.2 and 4.4: a configuration without a live majority can neither commit nor be
//! changed back. Crashes may put a cluster in that state, but its planner must not.

use std::collections::BTreeSet;

use revoada_core::MemberId;
use revoada_core::model::{Model, ModelEvent};
use revoada_core::planner::Decision;
use revoada_core::view::is_majority;

use super::Violation;

const NAME: &str = "voters are never below the safe count by our own doing";

/// Tracks the voter set before the current step.
#[derive(Debug, Clone, Default)]
pub struct Voters {
    before: BTreeSet<MemberId>,
}

impl Voters {
    pub(super) fn check(&mut self, model: &Model) -> Result<(), Violation> {
        let after = &model.raft.config.voters;
        if *after == self.before {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.before, after.clone());
        if before.is_empty() {
            return Ok(());
        }
        // A leader that removed itself has already stepped down, so use any running voter instead.
        let witness = model.raft.leader.or_else(|| {
            after
                .iter()
                .find(|id| model.nodes.get(id).is_some_and(|n| n.up))
                .copied()
        });
        let live = witness.map(|id| model.reach(&id)).unwrap_or_default();
        if !is_majority(after, &live) {
            let message = format!(
                "{} of {} voters are alive after a change from {} voters",
                after.intersection(&live).count(),
                after.len(),
                before.len()
            );
            return Err(Violation::new(NAME, message));
        }
        if after.len().abs_diff(before.len()) > 1 {
            return Err(Violation::new(
                NAME,
                format!(
                    "the voter count changed from {} to {} in one step",
                    before.len(),
                    after.len()
                ),
            ));
        }
        Ok(())
    }

    /// Checks that an even voter count is only transient: an odd count may grow only if two candidates are eligible.
    pub(super) fn check_growth(&self, model: &Model, happenings: &[(u64, ModelEvent)]) -> Result<(), Violation> {
        for (_, event) in happenings {
            let ModelEvent::Decided(Decision::Begin(spec)) = event else {
                continue;
            };
            let grows = spec.to.votes() && spec.replaces.is_none() && !model.raft.config.voters.contains(&spec.member);
            let Some(view) = model
                .raft
                .leader
                .filter(|_| grows)
                .and_then(|leader| model.view(leader))
            else {
                continue;
            };
            let fit = view.members.iter().filter(|(id, member)| {
                !view.raft.votes(id)
                    && member.liveness.is_alive()
                    && member.storage_ok
                    && member.may_be(member.voting_role())
            });
            if view.raft.voters.len() % 2 == 1 && fit.count() < 2 {
                return Err(Violation::new(
                    NAME,
                    format!("fewer than two candidates are eligible: {}", model.describe(event)),
                ));
            }
        }
        Ok(())
    }

    pub(super) fn on_fault(&mut self, model: &Model) {
        self.before = model.raft.config.voters.clone();
    }
}
