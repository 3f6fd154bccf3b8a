//! The graph of links between members: direct or relayed, their round trips, and the effect of losing a relay.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::id::MemberId;

/// Round trips up to this long are all equally fast. Members do not report them.
pub const FAST_RTT_MS: u64 = 20;

/// Time for which links must stay the same before the planner moves a vote because of them.
pub const STEADY_MS: u64 = 60_000;

/// Cost of a relay, in milliseconds of round trip: it can fail, and its bandwidth is shared.
const RELAY_COST_MS: u64 = 50;

/// Upper limit of a round trip in costs, whatever a member reports.
const RTT_MS_MAX: u64 = 60_000;

/// The link between two members. The default is direct and fast, and a worse link compares as greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Link {
    /// The member that relays, or `None` for a direct link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<MemberId>,
    /// Round-trip time in milliseconds.
    pub rtt_ms: u64,
}

impl Link {
    fn cost_ms(self) -> u64 {
        self.rtt_ms.clamp(FAST_RTT_MS, RTT_MS_MAX) + self.via.map_or(0, |_| RELAY_COST_MS)
    }
}

/// The links between all members. A link that nobody reports is direct and fast, so the graph of one LAN is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Links {
    /// Each link with the time of its last change, by the ordered pair of its ends.
    pairs: BTreeMap<(MemberId, MemberId), (Link, u64)>,
    able_to_relay: BTreeSet<MemberId>,
}

fn pair(a: &MemberId, b: &MemberId) -> (MemberId, MemberId) {
    (*a.min(b), *a.max(b))
}

impl Links {
    /// Replaces the links with `reports`. If both ends report a link, the worse report counts. `able_to_relay` are the
    /// live members that could take over from a relay.
    pub fn update(&mut self, reports: &[(MemberId, MemberId, Link)], able_to_relay: BTreeSet<MemberId>, now_ms: u64) {
        let mut current: BTreeMap<_, Link> = self.pairs.keys().map(|ends| (*ends, Link::default())).collect();
        for (from, to, link) in reports.iter().filter(|(from, to, _)| from != to) {
            let worst = current.entry(pair(from, to)).or_default();
            *worst = (*worst).max(*link);
        }
        for (ends, link) in current {
            if self.between(&ends.0, &ends.1) != link {
                self.pairs.insert(ends, (link, now_ms));
            } else if link == Link::default() && self.is_steady(&ends.0, &ends.1, now_ms) {
                self.pairs.remove(&ends);
            }
        }
        self.able_to_relay = able_to_relay;
    }

    /// Returns true if all links are direct and fast, and have been for [`STEADY_MS`].
    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }

    /// Returns the link between two members.
    pub fn between(&self, a: &MemberId, b: &MemberId) -> Link {
        self.pairs.get(&pair(a, b)).map(|(link, _)| *link).unwrap_or_default()
    }

    /// Returns the members that relay a link.
    pub fn relays(&self) -> BTreeSet<MemberId> {
        self.pairs.values().filter_map(|(link, _)| link.via).collect()
    }

    /// Returns the `live` members that would reach no possible leader without `relay`, or `None` if no voter could lead.
    pub fn cut_off_without(
        &self,
        relay: &MemberId,
        voters: &BTreeSet<MemberId>,
        live: &BTreeSet<MemberId>,
    ) -> Option<Vec<MemberId>> {
        let leaders = self.leaders_without(relay, voters, live);
        let is_cut_off = |id: &MemberId| id != relay && !leaders.iter().any(|leader| self.survives(id, leader, relay));
        (!leaders.is_empty()).then(|| live.iter().copied().filter(is_cut_off).collect())
    }

    /// Returns the live voters that would still reach a majority without `relay`.
    pub(crate) fn leaders_without(
        &self,
        relay: &MemberId,
        voters: &BTreeSet<MemberId>,
        live: &BTreeSet<MemberId>,
    ) -> Vec<MemberId> {
        let left = || voters.intersection(live).filter(|id| *id != relay);
        let reached = |id: &MemberId| left().filter(|other| self.survives(id, other, relay)).count();
        left().copied().filter(|id| reached(id) > voters.len() / 2).collect()
    }

    /// Returns whether two members stay connected without `lost`. A relay needs direct links to both.
    fn survives(&self, a: &MemberId, b: &MemberId, lost: &MemberId) -> bool {
        let is_direct = |a, b| self.between(a, b).via.is_none();
        let takes_over = |spare| spare != lost && is_direct(a, spare) && is_direct(spare, b);
        self.between(a, b).via != Some(*lost) || self.able_to_relay.iter().any(takes_over)
    }

    /// Returns the total cost of a member's links to `others`.
    pub(crate) fn cost_ms<'a>(&self, id: &MemberId, others: impl IntoIterator<Item = &'a MemberId>) -> u64 {
        others.into_iter().map(|other| self.between(id, other).cost_ms()).sum()
    }

    pub(crate) fn is_steady(&self, a: &MemberId, b: &MemberId, now_ms: u64) -> bool {
        let changed = self.pairs.get(&pair(a, b));
        changed.is_none_or(|(_, changed_ms)| now_ms.saturating_sub(*changed_ms) >= STEADY_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> MemberId {
        MemberId([n; 32])
    }

    fn set(all: &[u8]) -> BTreeSet<MemberId> {
        all.iter().copied().map(id).collect()
    }

    fn through_1(a: u8, b: u8) -> (MemberId, MemberId, Link) {
        let (via, rtt_ms) = (Some(id(1)), 40);
        (id(a), id(b), Link { via, rtt_ms })
    }

    #[test]
    fn lost_relay_cuts_off_members_unless_another_can_take_over() {
        // 2 and 3 share a home, 4 is in another one, and 1 and 5 are public.
        let cut_off = |voters: &[u8], live: &[u8]| {
            let mut links = Links::default();
            links.update(&[through_1(2, 4), through_1(4, 3)], set(live), 0);
            links.cut_off_without(&id(1), &set(voters), &set(live))
        };
        assert_eq!(cut_off(&[1, 2, 3], &[1, 2, 3, 4]), Some(vec![id(4)]));
        assert_eq!(cut_off(&[2, 3, 4], &[1, 2, 3, 4]), Some(vec![id(4)]));
        assert_eq!(cut_off(&[2, 3, 4], &[1, 2, 4]), None);
        assert_eq!(cut_off(&[1, 2, 4], &[1, 2, 3, 4]), None);
        assert_eq!(cut_off(&[1, 2, 4], &[1, 2, 3, 4, 5]), Some(vec![]));
    }

    #[test]
    fn worse_report_counts_and_a_recovered_link_is_forgotten_once_steady() {
        let mut links = Links::default();
        links.update(&[through_1(2, 3), (id(3), id(2), Link::default())], set(&[]), 0);
        assert_eq!(links.relays(), set(&[1]));
        links.update(&[], set(&[]), STEADY_MS);
        assert_eq!(links.relays(), set(&[]));
        assert!(!links.is_steady(&id(3), &id(2), 2 * STEADY_MS - 1));
        links.update(&[], set(&[]), 2 * STEADY_MS);
        assert!(links.is_empty());
    }
}
