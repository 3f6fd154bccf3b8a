//! Spreading of voters over zones (failure domains).

use std::collections::BTreeMap;

use super::{CooldownMode, Planner, is_pinned_voter};
use crate::formation::Spread;
use crate::id::MemberId;
use crate::role::Role;
use crate::transition::TransitionSpec;
use crate::view::MemberView;

impl<'a> Planner<'a> {
    /// While the cluster is stable, replaces a voter in a crowded zone with a spare in an emptier one. Each swap
    /// strictly improves the spread, so the process terminates.
    pub(super) fn spread_zones(&self) -> Option<TransitionSpec> {
        if self.view.formation.spread != Spread::Zone || !self.are_voters_quiet() {
            return None;
        }
        let zones = self.zone_counts(None);
        let count = |member: &MemberView| zones.get(member.zone.as_str()).copied().unwrap_or(0);
        let candidate = self
            .candidates(Role::Voter, CooldownMode::Respected, None)
            .into_iter()
            .filter(|(_, member)| self.is_quiet(member))
            .min_by_key(|(id, member)| {
                (
                    count(member),
                    self.link_cost_ms(id, None),
                    member.role != Role::Standby,
                    *id,
                )
            })?;
        let victim = self
            .voters()
            .filter(|(id, member)| **id != self.view.leader && !member.witness && !is_pinned_voter(member))
            .filter(|(_, member)| count(member) >= count(candidate.1) + 2)
            .max_by_key(|(id, member)| (count(member), self.link_cost_ms(id, None), **id))?;
        let (crowded, emptier) = (&victim.1.zone, &candidate.1.zone);
        self.swap_with(
            victim.0,
            candidate,
            format!("zone {crowded:?} has more voters than zone {emptier:?}"),
        )
    }

    /// Counts the voters per zone, excluding `without`.
    pub(super) fn zone_counts(&self, without: Option<&MemberId>) -> BTreeMap<&'a str, usize> {
        let mut counts = BTreeMap::new();
        for (id, member) in self.voters() {
            if Some(id) != without {
                *counts.entry(member.zone.as_str()).or_insert(0) += 1;
            }
        }
        counts
    }
}
