//! The failing nodes, and the time from which each may be vacated.

use std::collections::{BTreeMap, BTreeSet};

use engenho_controller_runtime::{ClusterHealth, MemberInfo};
use revoada_core::Role;
use revoada_core::health::{Cause, Verdict};

use super::plan::Fault;
use crate::taint_eviction::zones::{ZoneKey, Zones};

/// Time at the start of a term in which nothing moves.
const TERM_HOLD_MS: u64 = 10_000;
/// Time that members get to return one by one: after a lost quorum or a widespread fault, and if they were already
/// down when the term began.
const RETURN_HOLD_MS: u64 = 60_000;
/// Time after a join in which a widespread fault starts no hold. New members count as dead until their first heartbeat.
const JOIN_MS: u64 = 10_000;

/// A node whose pods should move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Failing {
    pub fault: Fault,
    pub since_ms: u64,
    /// True once it has had its turn in its zone.
    is_admitted: bool,
}

/// Tracks the failing nodes. Times are in milliseconds since the start of the term.
#[derive(Debug, Default)]
pub(super) struct Pace {
    failing: BTreeMap<String, Failing>,
    /// The members that have been down for the whole term; `None` before the first observation.
    never_up: Option<BTreeSet<String>>,
    members: usize,
    joining_until_ms: u64,
    is_disrupted: bool,
    held_until_ms: u64,
    next_turn_ms: BTreeMap<ZoneKey, u64>,
}

impl Pace {
    /// Records the state of the members, and returns whether any node is failing.
    pub(crate) fn observe(&mut self, members: &[MemberInfo], health: &ClusterHealth, now_ms: u64) -> bool {
        let voters = members
            .iter()
            .filter(|it| matches!(it.role, Role::Voter | Role::Witness));
        let heard = voters.clone().filter(|it| !health.silent.contains(&it.member_id));
        let is_disrupted = health.verdicts.is_widespread() || heard.count() * 2 <= voters.count();
        if (1..members.len()).contains(&std::mem::replace(&mut self.members, members.len())) {
            self.joining_until_ms = now_ms + JOIN_MS;
        }
        if std::mem::replace(&mut self.is_disrupted, is_disrupted) && now_ms >= self.joining_until_ms {
            self.held_until_ms = now_ms + RETURN_HOLD_MS;
        }
        let down = BTreeSet::from_iter(members.iter().filter(|it| !it.is_alive).map(|it| it.name.clone()));
        let never_up = self.never_up.get_or_insert_with(|| down.clone());
        never_up.retain(|name| down.contains(name));

        let known = std::mem::take(&mut self.failing);
        for member in members {
            let cause = health.verdicts.reason_to_vacate(&member.member_id).map(Verdict::cause);
            let is_dead = health.dead_machines.contains(&member.member_id) || cause.is_some_and(Cause::is_disk);
            let fault = match member.is_alive {
                true => cause.map(Fault::Unhealthy),
                false => is_dead.then_some(Fault::Dead),
            };
            let Some(fault) = fault else { continue };
            let known = known.get(&member.name).filter(|_| !is_disrupted);
            let failing = Failing {
                fault,
                since_ms: known.map_or(now_ms, |known| known.since_ms),
                is_admitted: known.is_some_and(|known| known.is_admitted),
            };
            self.failing.insert(member.name.clone(), failing);
        }
        !self.failing.is_empty()
    }

    /// Returns the failing nodes that may be vacated now, and whether others wait.
    pub(crate) fn admit(&mut self, zones: &Zones, now_ms: u64) -> (Vec<(String, Failing)>, bool) {
        let is_held = self.is_disrupted || now_ms < self.held_until_ms.max(TERM_HOLD_MS);
        let mut admitted = Vec::new();
        for (name, failing) in &mut self.failing {
            let may_return = now_ms < RETURN_HOLD_MS && self.never_up.as_ref().is_some_and(|it| it.contains(name));
            let Some((zone, gap_ms)) = zones.rate(name).filter(|_| !is_held && !may_return) else {
                continue;
            };
            let next_turn_ms = self.next_turn_ms.entry(zone.clone()).or_default();
            if !failing.is_admitted && now_ms >= *next_turn_ms {
                (failing.is_admitted, *next_turn_ms) = (true, now_ms + gap_ms);
            }
            admitted.extend(failing.is_admitted.then(|| (name.clone(), *failing)));
        }
        let is_waiting = admitted.len() < self.failing.len();
        (admitted, is_waiting)
    }
}

#[cfg(test)]
mod tests {
    use engenho_controller_testing::{health_with, member};
    use serde_json::{from_value, json};

    use super::*;
    use crate::taint_eviction::zones::ZoneNode;

    /// Returns the nodes to vacate among three voters and six workers, of which these are dead machines.
    fn vacated(pace: &mut Pace, dead: &[u8], now_s: u64) -> Vec<String> {
        let (mut members, mut zones) = (Vec::new(), Zones::default());
        for number in 1..=9 {
            let mut member = member(number, if number <= 3 { Role::Voter } else { Role::Worker });
            member.is_alive = !dead.contains(&number);
            let conditions = json!([{"type": "Ready", "status": if member.is_alive { "True" } else { "Unknown" }}]);
            let node = from_value(json!({"metadata": {}, "status": {"conditions": conditions}})).expect("a node");
            zones.change(&member.name.as_str().into(), Some(ZoneNode::of(&node, None)), 0);
            members.push(member);
        }
        let mut health = health_with(&members, &[]);
        health.dead_machines.clone_from(&health.silent);
        pace.observe(&members, &health, now_s * 1000);
        let admitted = pace.admit(&zones, now_s * 1000).0;
        admitted.into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn nodes_of_a_zone_are_vacated_in_turn_after_the_start_of_a_term() {
        let pace = &mut Pace::default();
        assert!(vacated(pace, &[], 0).is_empty());
        assert!(vacated(pace, &[4, 5], 9).is_empty());
        assert_eq!(vacated(pace, &[4, 5], 10), ["n4"]);
        assert_eq!(vacated(pace, &[4, 5], 19), ["n4"]);
        assert_eq!(vacated(pace, &[4, 5], 20), ["n4", "n5"]);
    }

    #[test]
    fn member_that_exits_over_its_disk_is_failing_although_its_host_answers() {
        let mut members = Vec::from_iter((1..=3).map(|number| member(number, Role::Voter)));
        members[2].is_alive = false;
        assert!(!Pace::default().observe(&members, &health_with(&members, &[]), 0));
        assert!(Pace::default().observe(&members, &health_with(&members, &[("n3", Cause::DiskFailed)]), 0));
    }

    #[test]
    fn members_that_join_together_start_no_hold_unless_they_stay_silent() {
        for (heard_s, is_held) in [(7, false), (20, true)] {
            let (pace, first) = (&mut Pace::default(), [member(1, Role::Voter)]);
            pace.observe(&first, &health_with(&first, &[]), 0);
            assert!(vacated(pace, &[2, 3, 4, 5, 6, 7, 8, 9], 5).is_empty());
            assert!(vacated(pace, &[], heard_s).is_empty());
            assert_eq!(vacated(pace, &[4], 30).is_empty(), is_held);
        }
    }

    #[test]
    fn member_that_was_down_before_the_term_gets_time_to_return() {
        let pace = &mut Pace::default();
        assert!(vacated(pace, &[4], 0).is_empty());
        assert!(vacated(pace, &[4], 59).is_empty());
        assert_eq!(vacated(pace, &[4], 60), ["n4"]);
    }

    #[test]
    fn nothing_moves_during_or_soon_after_a_lost_quorum_or_a_widespread_fault() {
        for dead in [&[1, 2][..], &[2, 4, 5, 6, 7]] {
            let pace = &mut Pace::default();
            assert!(vacated(pace, &[], 0).is_empty());
            assert!(vacated(pace, dead, 100).is_empty());
            assert!(vacated(pace, &[2], 500).is_empty());
            assert!(vacated(pace, &[2], 559).is_empty());
            assert_eq!(vacated(pace, &[2], 560), ["n2"]);
        }
    }
}
