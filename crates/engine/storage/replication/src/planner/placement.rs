//! The choice of nodes, and the creation of a volume's first replicas.

use std::cmp::Reverse;

use super::Planner;
use super::obstacle::{Cause, Causes};
use crate::ReplicaState::{Away, InSync, Removing, Seeding};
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
            let Some(node) = self.choose_node(&working) else {
                self.obstacle = (failed || working.is_empty()).then(|| self.placement_obstacle(&working));
                return;
            };
            self.set_state(&node, Seeding);
            working.push(node);
        }
    }

    /// Returns the best node for a replica beside those on `others`: a new zone, then the pod's node, then free space.
    pub(super) fn choose_node(&self, others: &[String]) -> Option<String> {
        if self.has_most_placements() {
            return None;
        }
        let suitable = self
            .candidates()
            .into_iter()
            .filter(|node| self.objection_to(node).is_none());
        let candidates = suitable.filter_map(|node| self.cluster.nodes.get_key_value(node));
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

    /// Explains why no node can be chosen beside `others`.
    pub(super) fn placement_obstacle(&self, others: &[String]) -> Obstacle {
        let causes_of = |nodes: Vec<&str>| {
            let further = nodes
                .into_iter()
                .filter(|node| others.iter().all(|other| other != node));
            Causes::new(further.filter_map(|node| Some((node, self.objection_to(node)?))))
        };
        if self.has_most_placements() {
            return Obstacle::TooManyReplicas(causes_of(self.next.replicas.keys().map(String::as_str).collect()));
        }
        let causes = causes_of(self.candidates());
        match (self.next.seed.is_some(), causes.is_empty()) {
            (true, true) => Obstacle::SeedMissing,
            (true, false) => Obstacle::NoSeed(causes),
            (false, true) => Obstacle::TooFewNodes,
            (false, false) => Obstacle::NoNode(causes),
        }
    }

    fn has_most_placements(&self) -> bool {
        self.next.replicas.keys().filter(|node| self.exists(node)).count() >= PLACEMENTS_MAX
    }

    /// Returns the nodes that the next replica is confined to.
    fn candidates(&self) -> Vec<&str> {
        match self.home() {
            _ if self.next.seed.is_some() => self.wish.seed_holders.iter().map(String::as_str).collect(),
            Some(home) if self.next.phase == Phase::Creating || !self.is_leaving(home) => vec![home],
            _ => self.cluster.nodes.keys().map(String::as_str).collect(),
        }
    }

    /// Returns the reason that a candidate cannot take a new replica.
    fn objection_to(&self, node: &str) -> Option<Cause> {
        let Some(facts) = self.cluster.nodes.get(node).filter(|facts| facts.alive) else {
            return self.absence_of(node);
        };
        // A seed can be read only where it is.
        let free_choice = self.next.seed.is_none();
        match self.next.state_of(node) {
            _ if free_choice && facts.evacuate => Some(Cause::Evacuated),
            Some(Removing) => Some(Cause::Removing),
            Some(_) => Some(Cause::Failing),
            None if free_choice && !facts.eligible => Some(Cause::Ineligible),
            None => (facts.free_bytes < self.next.size_bytes).then_some(Cause::NoRoom),
        }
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
