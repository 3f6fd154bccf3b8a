//! The choice of nodes, and the creation of a volume's first replicas.

use std::cmp::Reverse;

use super::Planner;
use crate::ReplicaState::{Away, InSync, Seeding};
use crate::{Obstacle, Phase};

/// The time that a node may take to create an empty image.
pub(super) const CREATE_MS: u64 = 15_000;
/// The most images of one volume on existing nodes, including stale ones.
const PLACEMENTS_MAX: usize = 8;

impl Planner<'_> {
    /// Creates all replicas of an empty volume at once. A seed is copied on one node, and resynced to the others.
    pub(super) fn create(&mut self) {
        if self.old.replicas.is_empty() {
            self.next.seed = self.wish.seed.clone();
        }
        let (mut done, mut working, mut failed) = (Vec::new(), Vec::new(), false);
        for node in self.old.nodes_in(Seeding) {
            let troubled =
                !self.is_alive(node) || self.reports.get(node).is_some_and(|report| report.problem.is_some());
            match self.replica_of(node).filter(|replica| replica.complete) {
                Some(replica) => done.push((node, replica)),
                None if (troubled || self.next.seed.is_none()) && self.has_waited(node, CREATE_MS) => failed = true,
                None => working.push(node.to_owned()),
            }
        }
        let seeded = self.next.seed.is_some();
        if !done.is_empty() {
            if seeded || working.is_empty() {
                self.old.nodes_in(Seeding).for_each(|node| self.set_state(node, Away));
                for (node, replica) in done.into_iter().take(if seeded { 1 } else { usize::MAX }) {
                    self.admit(node, InSync, replica);
                }
                self.next.phase = Phase::Active;
                self.next.seed = None;
            }
            return;
        }
        while working.len() < if seeded { 1 } else { self.wanted() } {
            let allowed = |node: &str| match self.home() {
                _ if seeded => self.wish.seed_holders.contains(node),
                home => home.is_none_or(|home| home == node),
            };
            let Some(node) = self.choose_node(&working, allowed) else {
                self.obstacle =
                    (failed || working.is_empty()).then_some(if seeded { Obstacle::NoSeed } else { Obstacle::NoNode });
                return;
            };
            self.set_state(&node, Seeding);
            working.push(node);
        }
    }

    /// Returns the best node for a replica beside those on `others`: a new zone, then the pod's node, then free space.
    pub(super) fn choose_node(&self, others: &[String], allowed: impl Fn(&str) -> bool) -> Option<String> {
        if self.next.replicas.keys().filter(|node| self.exists(node)).count() >= PLACEMENTS_MAX {
            return None;
        }
        let candidates = self.cluster.nodes.iter().filter(|(node, facts)| {
            // A seed can be read only where it is.
            let welcome = self.next.seed.is_some() || (facts.eligible && !self.is_leaving(node));
            let room = facts.free_bytes >= self.next.size_bytes;
            facts.alive && welcome && room && allowed(node) && !self.next.replicas.contains_key(*node)
        });
        let best = candidates.min_by_key(|(node, facts)| {
            let neighbours = others.iter().filter(|other| self.zone_of(other) == facts.zone).count();
            let is_not = |wished: &Option<String>| wished.as_ref() != Some(node);
            (
                !facts.eligible,
                neighbours,
                is_not(&self.wish.attached),
                is_not(&self.wish.preferred),
                Reverse(facts.free_bytes),
            )
        });
        best.map(|(node, _)| node.clone())
    }

    /// Returns true if the node's replica should move elsewhere.
    pub(super) fn is_leaving(&self, node: &str) -> bool {
        let evacuated = |node: &str| self.cluster.nodes.get(node).is_none_or(|facts| facts.evacuate);
        evacuated(node) || self.home().is_some_and(|home| home != node && !evacuated(home))
    }

    /// Returns the node that a volume with one replica belongs on.
    fn home(&self) -> Option<&str> {
        self.wish.preferred.as_deref().filter(|_| self.wanted() == 1)
    }

    pub(super) fn zone_of(&self, node: &str) -> &str {
        self.cluster.nodes.get(node).map_or("", |facts| &facts.zone)
    }
}
