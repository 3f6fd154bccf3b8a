//! Per-zone rate limiting of evictions from unhealthy nodes. Evictions stop when a network partition is more likely
//! than node failures.
//!
//! The rates are those of upstream's node lifecycle controller. Upstream delays the taints. Here taints are set
//! immediately, for the scheduler's sake, and the delay applies to the time from which they evict Pods.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;

use crate::pods::is_ready;

/// Interval between two nodes of a zone in milliseconds (upstream's `--node-eviction-rate` of 0.1).
const GAP_MS: u64 = 10_000;
/// The interval in a large, partially disrupted zone (`--secondary-node-eviction-rate`).
const SLOW_GAP_MS: u64 = 100_000;
/// A zone with more nodes than this is large (`--large-cluster-size-threshold`).
const LARGE_NODES: usize = 50;
/// A zone is partially disrupted if more than this many nodes, and at least this percentage, are not ready.
const UNHEALTHY_NODES_MIN: usize = 2;
const UNHEALTHY_PERCENT: usize = 55;
/// A pause in evictions up to this long does not delay them afterwards. Such pauses occur during the initial list of
/// Nodes.
const BRIEF_STOP_MS: u64 = 5_000;
/// Label that excludes a node from the disruption check.
const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";
const REGION: &str = "topology.kubernetes.io/region";
const ZONE: &str = "topology.kubernetes.io/zone";

/// Region and zone.
pub(crate) type ZoneKey = (String, String);

/// The state of a node that its zone tracks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ZoneNode {
    zone: ZoneKey,
    is_ready: bool,
    is_excluded: bool,
    /// Time of the node's unreachable or not-ready taint in Unix milliseconds, if it has one.
    tainted_since: Option<u64>,
}

impl ZoneNode {
    /// Extracts the zone and readiness of a node.
    pub(crate) fn of(node: &Node, tainted_since: Option<u64>) -> Self {
        let label = |key: &str| {
            node.metadata
                .labels
                .as_ref()
                .and_then(|labels| labels.get(key).cloned())
        };
        Self {
            zone: (label(REGION).unwrap_or_default(), label(ZONE).unwrap_or_default()),
            is_ready: is_ready(node),
            is_excluded: label(EXCLUDED).is_some(),
            tainted_since,
        }
    }
}

#[derive(Debug, Default)]
struct Zone {
    ready: usize,
    not_ready: usize,
    tainted: BTreeSet<(u64, Arc<str>)>,
    /// Interval between two nodes; `None` while evictions are stopped.
    gap_ms: Option<u64>,
    /// Time at which evictions were stopped, in Unix milliseconds.
    stopped_unix_ms: u64,
    /// Time at which evictions were resumed, in Unix milliseconds.
    resumed_unix_ms: u64,
}

impl Zone {
    /// Returns the interval between two nodes, or `None` to stop evictions. Does not consider the case that all zones
    /// are down.
    fn wanted_gap_ms(&self) -> Option<u64> {
        let nodes = self.ready + self.not_ready;
        let is_partial =
            self.ready > 0 && self.not_ready > UNHEALTHY_NODES_MIN && self.not_ready * 100 >= nodes * UNHEALTHY_PERCENT;
        match is_partial {
            false => Some(GAP_MS),
            true if nodes > LARGE_NODES => Some(SLOW_GAP_MS),
            true => None,
        }
    }

    fn is_down(&self) -> bool {
        self.ready == 0 && self.not_ready > 0
    }
}

/// Health and eviction rate of all zones.
#[derive(Debug, Default)]
pub(crate) struct Zones {
    members: BTreeMap<Arc<str>, ZoneNode>,
    zones: BTreeMap<ZoneKey, Zone>,
}

impl Zones {
    /// Updates a node, or removes it if `member` is `None`. Returns the tainted nodes of the zones whose eviction rate
    /// changed.
    pub(crate) fn change(&mut self, name: &Arc<str>, member: Option<ZoneNode>, now_unix_ms: u64) -> Vec<Arc<str>> {
        if self.members.get(name) == member.as_ref() {
            return Vec::new();
        }
        if let Some(before) = self.members.remove(name) {
            self.count(name, &before, false, now_unix_ms);
        }
        if let Some(member) = member {
            self.count(name, &member, true, now_unix_ms);
            self.members.insert(name.clone(), member);
        }
        self.zones
            .retain(|_, zone| zone.ready + zone.not_ready + zone.tainted.len() > 0);
        let counted = |zone: &&Zone| zone.ready + zone.not_ready > 0;
        let mut counted = self.zones.values().filter(counted).peekable();
        let is_all_down = counted.peek().is_some() && counted.all(Zone::is_down);
        let mut moved = Vec::new();
        for zone in self.zones.values_mut() {
            let gap_ms = if is_all_down { None } else { zone.wanted_gap_ms() };
            if zone.gap_ms == gap_ms {
                continue;
            }
            if gap_ms.is_none() {
                zone.stopped_unix_ms = now_unix_ms;
            } else if zone.gap_ms.is_none() && now_unix_ms.saturating_sub(zone.stopped_unix_ms) > BRIEF_STOP_MS {
                zone.resumed_unix_ms = now_unix_ms;
            }
            zone.gap_ms = gap_ms;
            moved.extend(zone.tainted.iter().map(|(_, name)| name.clone()));
        }
        moved
    }

    fn count(&mut self, name: &Arc<str>, member: &ZoneNode, is_there: bool, now_unix_ms: u64) {
        let zone = self.zones.entry(member.zone.clone()).or_insert_with(|| Zone {
            stopped_unix_ms: now_unix_ms,
            ..Zone::default()
        });
        if !member.is_excluded {
            let of = if member.is_ready {
                &mut zone.ready
            } else {
                &mut zone.not_ready
            };
            *of = if is_there { *of + 1 } else { of.saturating_sub(1) };
        }
        if let Some(since) = member.tainted_since {
            let entry = (since, name.clone());
            if is_there {
                zone.tainted.insert(entry);
            } else {
                zone.tainted.remove(&entry);
            }
        }
    }

    /// Returns a node's zone and the interval between two of its nodes, or `None` while evictions are stopped.
    pub(crate) fn rate(&self, name: &str) -> Option<(&ZoneKey, u64)> {
        let key = &self.members.get(name)?.zone;
        Some((key, self.zones.get(key)?.gap_ms?))
    }

    /// Returns the time in Unix milliseconds from which a node's unreachable or not-ready taint evicts Pods, or `None`
    /// while evictions are stopped.
    pub(crate) fn counts_from(&self, name: &str) -> Option<u64> {
        let zone = self.zones.get(&self.members.get(name)?.zone)?;
        let gap_ms = zone.gap_ms?;
        let mut next_slot = 0;
        for (since, other) in &zone.tainted {
            let from = next_slot.max(*since).max(zone.resumed_unix_ms);
            if &**other == name {
                return Some(from);
            }
            next_slot = from + gap_ms;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(zone: &str, tainted_since: Option<u64>) -> Option<ZoneNode> {
        Some(ZoneNode {
            zone: (String::new(), zone.to_owned()),
            is_ready: tainted_since.is_none(),
            is_excluded: false,
            tainted_since,
        })
    }

    fn name(zone: &str, number: usize) -> Arc<str> {
        format!("{zone}{number}").into()
    }

    fn zone_of(zones: &mut Zones, zone: &str, nodes: usize) {
        for number in 0..nodes {
            zones.change(&name(zone, number), member(zone, None), 0);
        }
    }

    #[test]
    fn nodes_of_a_zone_are_evicted_ten_seconds_apart() {
        let mut zones = Zones::default();
        zone_of(&mut zones, "a", 10);
        assert_eq!(zones.counts_from("a0"), None);
        for number in 0..3 {
            zones.change(&name("a", number), member("a", Some(1_000)), 1_000);
        }
        let slots: Vec<_> = (0..3).map(|number| zones.counts_from(&name("a", number))).collect();
        assert_eq!(slots, [Some(1_000), Some(11_000), Some(21_000)]);
    }

    #[test]
    fn partial_disruption_stops_evictions_in_a_small_zone() {
        let mut zones = Zones::default();
        zone_of(&mut zones, "a", 5);
        zone_of(&mut zones, "b", 5);
        let silence = |zones: &mut Zones, number| zones.change(&name("a", number), member("a", Some(1_000)), 1_000);
        assert!(silence(&mut zones, 0).is_empty());
        assert!(silence(&mut zones, 1).is_empty());
        assert_eq!(silence(&mut zones, 2).len(), 3);
        assert_eq!(zones.counts_from("a0"), None);
        // One node recovers, and evictions resume from now.
        assert_eq!(zones.change(&name("a", 0), member("a", None), 90_000).len(), 2);
        assert_eq!(zones.counts_from("a1"), Some(90_000));
        // A fully disrupted zone is evicted as long as another zone is healthy.
        for number in 0..5 {
            silence(&mut zones, number);
        }
        assert!(zones.counts_from("a0").is_some());
        for number in 0..5 {
            zones.change(&name("b", number), member("b", Some(1_000)), 1_000);
        }
        assert_eq!((zones.counts_from("a0"), zones.counts_from("b0")), (None, None));
    }

    #[test]
    fn partial_disruption_slows_evictions_in_a_large_zone() {
        let mut zones = Zones::default();
        zone_of(&mut zones, "a", 60);
        for number in 0..40 {
            zones.change(&name("a", number), member("a", Some(1_000)), 1_000);
        }
        assert_eq!(zones.counts_from(&name("a", 1)), Some(101_000));
        for number in 0..60 {
            zones.change(&name("a", number), None, 2_000);
        }
        assert!(zones.zones.is_empty());
    }
}
