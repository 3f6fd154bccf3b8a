//! Preference for voters with direct, fast links, and for a quorum that survives the loss of any relay.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{CooldownMode, Planner, is_pinned_voter};
use crate::formation::Spread;
use crate::id::MemberId;
use crate::role::Role;
use crate::transition::TransitionSpec;
use crate::view::MemberView;

/// Number of spares that are tried in place of each voter, those with the cheapest links first.
const SPARES_TRIED_MAX: usize = 4;

impl Planner<'_> {
    /// While the cluster and its links are stable, replaces a voter with a spare if the quorum then depends on fewer
    /// relays, or on no more and the spare's links cost a third less. No swap worsens the spread over zones, so the
    /// process terminates.
    pub(super) fn improve_links(&self) -> Option<TransitionSpec> {
        #[cfg(feature = "mutations")]
        if sim_mutation::is("ignore-links") {
            return None;
        }
        let voters = &self.view.raft.voters;
        if self.links.is_empty() || voters.len() < 3 || !self.are_voters_quiet() {
            return None;
        }
        let is_steady = |id: &MemberId| voters.iter().all(|to| self.links.is_steady(id, to, self.view.now_ms));
        let mut spares = self.candidates(Role::Voter, CooldownMode::Respected, None);
        spares.retain(|(id, member)| self.is_quiet(member) && is_steady(id));
        if spares.is_empty() || !voters.iter().all(is_steady) {
            return None;
        }
        let relays = &self.links.relays() & &self.live;
        let vital = self.vital_relays(&relays, voters);
        let mut swaps = Vec::new();
        for (leaving, voter) in self.voters().filter(|(_, m)| !m.witness && !is_pinned_voter(m)) {
            let cost_ms = |id: &MemberId| self.link_cost_ms(id, Some(leaving));
            let zones = self.zone_counts(Some(leaving));
            let crowd = |member: &MemberView| zones.get(member.zone.as_str());
            let mut fit = spares.clone();
            fit.retain(|(_, spare)| self.view.formation.spread != Spread::Zone || crowd(spare) <= crowd(voter));
            fit.sort_by_cached_key(|(id, _)| cost_ms(id));
            for spare in fit.into_iter().take(SPARES_TRIED_MAX) {
                let after = voters ^ &BTreeSet::from([*leaving, spare.0]);
                let vital_after = self.vital_relays(&relays, &after);
                let (old_ms, new_ms) = (cost_ms(leaving), cost_ms(&spare.0));
                let reason = if vital_after.len() < vital.len() {
                    let relay = vital.difference(&vital_after).next()?;
                    format!("the quorum depends on relay {}", relay.short())
                } else if vital_after.len() == vital.len() && new_ms * 3 <= old_ms * 2 {
                    format!("voter {} has slow or relayed links", leaving.short())
                } else {
                    continue;
                };
                let gain_ms = i128::from(old_ms) - i128::from(new_ms);
                let rank = (vital_after.len(), Reverse(gain_ms), *leaving == self.view.leader);
                swaps.extend(self.swap_with(leaving, spare, reason).map(|spec| (rank, spec)));
            }
        }
        swaps.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, spec)| spec)
    }

    /// Returns the cost of a member's links to the live voters other than `without`.
    pub(super) fn link_cost_ms(&self, id: &MemberId, without: Option<&MemberId>) -> u64 {
        if self.links.is_empty() {
            return 0;
        }
        let voters = self.view.raft.voters.intersection(&self.live);
        self.links.cost_ms(id, voters.filter(|voter| Some(*voter) != without))
    }

    /// Returns the relays without which `voters` would have no quorum.
    fn vital_relays(&self, relays: &BTreeSet<MemberId>, voters: &BTreeSet<MemberId>) -> BTreeSet<MemberId> {
        let is_vital = |relay: &MemberId| self.links.leaders_without(relay, voters, &self.live).is_empty();
        relays.iter().copied().filter(is_vital).collect()
    }
}
