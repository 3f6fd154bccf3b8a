//! The times at which controllers move pods and volume copies to a machine that has returned or joined.
//!
//! Each arrival starts a *round*, once the nodes have been stable for a while. Between rounds, nothing is examined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::maintenance::{DRAINED, REBOOTING, SHUT_DOWN, has};
use k8s_openapi::api::core::v1::Node;
use tokio::time::Instant;

/// Time for which the nodes must be stable. It doubles with each further failure of a node that flaps.
const SETTLE: Duration = Duration::from_secs(30);
const DOUBLINGS_MAX: u32 = 6;
/// Time after which a node's failures are forgotten, and a machine that stays drained no longer pauses rounds.
const LONG_AGO: Duration = Duration::from_secs(3600);
/// Time after its start or its last move for which a round waits for what cannot move yet.
const PATIENCE: Duration = Duration::from_secs(600);

/// A Node's state, as far as rebalancing depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    /// It is ready and schedulable.
    Usable,
    /// It is cordoned.
    Cordoned,
    /// It is not ready.
    Down,
    /// engenho drains, reboots or shuts it down.
    InMaintenance,
}

impl Availability {
    /// Returns the state of a Node.
    pub fn of(node: &Node) -> Self {
        let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
        let is_labelled = |label| has(&node.metadata.labels, label);
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        if is_cordoned && has(&node.metadata.annotations, DRAINED) || is_labelled(REBOOTING) || is_labelled(SHUT_DOWN) {
            Self::InMaintenance
        } else if !conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True") {
            Self::Down
        } else if is_cordoned {
            Self::Cordoned
        } else {
            Self::Usable
        }
    }
}

/// What a rebalancing controller does now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Nothing, until a Node changes.
    Idle,
    /// Nothing for this time.
    Wait(Duration),
    /// It looks for a move in the round of this number.
    Round(u64),
}

struct Seen {
    availability: Availability,
    since: Instant,
    failures: u32,
}

/// The schedule of rounds. At the start of a leader's term, every node counts as an arrival.
#[derive(Default)]
pub struct Rounds {
    nodes: BTreeMap<String, Seen>,
    number: u64,
    /// The earliest time for the next move, during a round or before one.
    due: Option<Instant>,
}

impl Rounds {
    /// Takes the current Nodes. Call it whenever the [`Availability`] of one changes.
    pub fn observe(&mut self, nodes: &[Arc<Node>], now: Instant) -> Turn {
        let mut before = std::mem::take(&mut self.nodes);
        for node in nodes {
            let name = node.metadata.name.clone().unwrap_or_default();
            let availability = Availability::of(node);
            let seen = match before.remove(&name) {
                Some(seen) if seen.availability == availability => seen,
                earlier => self.note_change(earlier, availability, now),
            };
            self.nodes.insert(name, seen);
        }
        let Some(due) = self.due else {
            return Turn::Idle;
        };
        let paused = self
            .nodes
            .values()
            .filter(|seen| seen.availability == Availability::InMaintenance);
        let due = paused.map(|seen| seen.since + LONG_AGO).fold(due, Instant::max);
        if now < due {
            Turn::Wait(due - now)
        } else if now < due + PATIENCE {
            Turn::Round(self.number)
        } else {
            self.finish();
            Turn::Idle
        }
    }

    fn note_change(&mut self, earlier: Option<Seen>, availability: Availability, now: Instant) -> Seen {
        let recent = earlier.filter(|seen| seen.availability != Availability::Usable || now < seen.since + LONG_AGO);
        let has_failed = availability == Availability::Down
            && recent
                .as_ref()
                .is_some_and(|seen| seen.availability == Availability::Usable);
        let failures = recent.map_or(0, |seen| seen.failures) + u32::from(has_failed);
        if availability == Availability::Usable {
            self.number += 1;
            let settled = now + SETTLE * (1 << failures.saturating_sub(1).min(DOUBLINGS_MAX));
            self.due = self.due.max(Some(settled));
        } else {
            self.due = self.due.map(|due| due.max(now + SETTLE));
        }
        Seen {
            availability,
            since: now,
            failures,
        }
    }

    /// Notes that a move is under way. The next one is due `pause` later at the earliest.
    pub fn note_move(&mut self, now: Instant, pause: Duration) {
        self.due = self.due.map(|due| due.max(now + pause));
    }

    /// Ends the round, because nothing is left to move.
    pub fn finish(&mut self) {
        self.due = None;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    struct Clock(Rounds, Instant);

    impl Clock {
        /// Observes a usable node and another in the given state, `seconds` after the last observation.
        fn after(&mut self, seconds: u64, state: &str) -> Turn {
            let node = |name: &str, state: &str| {
                let ready = if state == "down" { "Unknown" } else { "True" };
                let node = json!({
                    "metadata": {"name": name, "annotations": {DRAINED: ""}},
                    "spec": {"unschedulable": state == "drained"},
                    "status": {"conditions": [{"type": "Ready", "status": ready}]},
                });
                Arc::new(serde_json::from_value(node).unwrap())
            };
            self.1 += Duration::from_secs(seconds);
            self.0.observe(&[node("a", "up"), node("b", state)], self.1)
        }
    }

    fn wait(seconds: u64) -> Turn {
        Turn::Wait(Duration::from_secs(seconds))
    }

    #[test]
    fn round_follows_an_arrival_and_waits_longer_for_a_node_that_flaps() {
        let mut clock = Clock(Rounds::default(), Instant::now());
        assert_eq!(clock.after(0, "up"), wait(30));
        assert_eq!(clock.after(30, "up"), Turn::Round(2));
        assert_eq!(clock.after(600, "up"), Turn::Idle);
        for (stable_s, settle_s) in [(1, 30), (1, 60), (1, 120), (3600, 30)] {
            assert_eq!(clock.after(stable_s, "down"), Turn::Idle);
            assert_eq!(clock.after(5, "up"), wait(settle_s));
            assert!(matches!(clock.after(settle_s, "up"), Turn::Round(_)));
            clock.0.finish();
        }
    }

    #[test]
    fn maintenance_pauses_a_round_for_at_most_an_hour() {
        let mut clock = Clock(Rounds::default(), Instant::now());
        assert_eq!(clock.after(0, "drained"), wait(3600));
        assert_eq!(clock.after(3600, "drained"), Turn::Round(1));
        assert_eq!(clock.after(1, "up"), wait(30));
    }
}
