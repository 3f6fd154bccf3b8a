//! The control plane: the volume's object, the planner, and the checks of every committed record.

use std::collections::BTreeMap;

use engenho_replication::{
    Cluster, Fault, NodeFacts, Obstacle, Peer, Phase, Record, ReplicaState, Report, SnapshotState, Wish, describe, plan,
};

use crate::Checked;
use crate::history::NEVER;
use crate::world::{NAMES, World, index_of};

/// The part of the control plane that a restore rewinds.
#[derive(Clone, Default)]
pub(crate) struct Object {
    pub wish: Wish,
    pub record: Record,
    pub reports: BTreeMap<String, Report>,
}

#[derive(Default)]
pub(crate) struct Control {
    pub object: Object,
    /// The record that a lagging watch delivers.
    pub previous: Record,
    pub backups: Vec<Object>,
    pub cluster: Cluster,
    /// The members that have not joined the restored cluster yet.
    pub absent: BTreeMap<String, NodeFacts>,
    pub obstacle: Option<Obstacle>,
    pub no_quorum_until_ms: u64,
    pub clock_skew_ms: u64,
    /// The moment at which each snapshot was requested.
    pub requested: BTreeMap<String, u32>,
    /// The highest epoch that took the volume from its primary.
    pub fenced_below: u64,
    pub writes: u64,
    /// Whether a fault has destroyed data, or evidence of which copy is the newest.
    pub needs_operator: bool,
    /// The nodes whose replica was out of reach while a rolled-back one took over, until the operator decides.
    pub forked: Vec<usize>,
    pub plan_at_ms: u64,
}

impl Control {
    pub(crate) fn new(nodes: usize, zones: usize) -> Self {
        let facts = |node: usize| NodeFacts {
            eligible: true,
            zone: (node % zones).to_string(),
            free_bytes: 1 << 20,
            peer: Peer {
                key: NAMES[node].to_owned(),
                address: String::new(),
            },
            ..NodeFacts::default()
        };
        let nodes = (0..nodes).map(|node| (NAMES[node].to_owned(), facts(node))).collect();
        Self {
            cluster: Cluster {
                guarded: true,
                rebuild_after_ms: 15_000,
                nodes,
                ..Cluster::default()
            },
            ..Self::default()
        }
    }

    /// Returns the object for a write, and wakes the planner.
    pub(crate) fn edit(&mut self) -> &mut Object {
        self.plan_at_ms = 0;
        self.writes += 1;
        &mut self.object
    }

    /// Forgets the backups from before the volume's creation. With its disks out of sight, they cannot know of any data.
    pub(crate) fn forget_early_backups(&mut self) {
        self.backups.retain(|backup| backup.record.in_sync().count() > 0);
    }

    /// Returns true if the record is in use, and not rewound.
    pub(crate) fn is_active(&self) -> bool {
        self.object.record.phase == Phase::Active && self.object.record.incarnation == self.cluster.incarnation
    }
}

impl World {
    pub(crate) fn run_planner(&mut self) -> Checked {
        let control = &mut self.control;
        for (name, facts) in &mut control.cluster.nodes {
            let node = &self.nodes[index_of(name)];
            if facts.alive != (node.down_until_ms.max(node.offline_until_ms) <= self.now_ms) && self.rng.u8(0..4) == 0 {
                facts.alive = !facts.alive;
                control.plan_at_ms = 0;
            }
        }
        if control.no_quorum_until_ms.max(control.plan_at_ms) > self.now_ms || self.rng.u8(0..4) == 0 {
            return Ok(());
        }
        control.cluster.now_ms = self.now_ms + control.clock_skew_ms;
        let Object { wish, record, reports } = &control.object;
        let mut faults = reports
            .values()
            .flat_map(|report| &report.primary)
            .flat_map(|primary| primary.faults.values());
        let unfounded = faults.any(|fault| *fault == Fault::RolledBack)
            && !self.counts.keys().any(|name| name.starts_with("rollbacks"));
        ensure!(!unfounded, Liveness, "a current replica is taken for a rolled-back one");
        let plan = plan(record, reports, wish, &control.cluster);
        control.plan_at_ms = plan
            .requeue_after_ms
            .map_or(u64::MAX, |delay_ms| self.now_ms + delay_ms);
        control.obstacle = plan.obstacle;
        if plan.record == *record {
            return Ok(());
        }
        trace!(self, "commit {:?}", plan.record);
        if plan.record.floor != record.floor
            && wish
                .decision
                .as_ref()
                .is_some_and(|decision| decision.epoch == record.epoch)
        {
            self.history.accept_loss();
            control.backups.clear();
        }
        if self.stormy && self.rng.u8(0..4) == 0 && plan.record.floor == record.floor && record.revision > 0 {
            control.backups.push(control.object.clone());
        }
        if plan.record.primary != record.primary
            || plan.record.floor != record.floor
            || plan.record.phase != Phase::Active
        {
            control.fenced_below = control.fenced_below.max(plan.record.epoch);
        }
        control.previous = std::mem::replace(&mut control.edit().record, plan.record);
        self.check_transition()?;
        self.check_durability()?;
        self.check_snapshots()
    }

    fn check_transition(&mut self) -> Checked {
        let (old, Object { record, wish, reports }) = (&self.control.previous, &self.control.object);
        if record.phase != Phase::Active {
            return Ok(());
        }
        for node in record.nodes_in(ReplicaState::Diverged) {
            let forked = self.control.forked.contains(&index_of(node));
            ensure!(
                forked,
                Divergence,
                "the replica on {node} is only stale, but counts as diverged"
            );
        }
        let entered = |state| record.nodes_in(state).any(|node| old.state_of(node) != Some(state));
        let was_usable = |node: &str| {
            old.state_of(node) != Some(ReplicaState::Removing)
                && !reports.get(node).is_some_and(|report| report.damaged)
        };
        let needed = if record.nodes_in(ReplicaState::Removing).any(was_usable) {
            wish.replicas
        } else {
            1
        };
        ensure!(
            record.in_sync().count() >= needed,
            LastCopy,
            "fewer than {needed} replicas are in sync"
        );
        let notable = [
            ("replicas removed", entered(ReplicaState::Removing)),
            ("resyncs", entered(ReplicaState::Syncing)),
            ("recoveries after a restore", old.phase == Phase::Recovering),
        ];
        notable
            .into_iter()
            .filter(|(_, happened)| *happened)
            .for_each(|(name, _)| self.count(name));
        Ok(())
    }

    /// Returns the in-sync nodes whose disk was not wiped.
    pub(crate) fn good_copies(&self) -> Vec<usize> {
        let record = &self.control.object.record;
        let present = |name: &&str| {
            let medium = self.nodes[index_of(name)].disk.medium();
            let replica = medium.image.as_ref().and_then(|image| describe(&image.metadata).ok());
            replica.is_some_and(|replica| replica.instance == record.replicas[*name].instance)
        };
        record.in_sync().filter(present).map(index_of).collect()
    }

    pub(crate) fn check_durability(&self) -> Checked {
        for node in self.good_copies().into_iter().filter(|_| self.control.is_active()) {
            let image = self.nodes[node].disk.image();
            let stale = self.history.stale_block(&image.durable, NEVER);
            ensure!(
                stale.is_none() || image.rolled_back,
                Durability,
                "{} is in sync, but block {stale:?} is stale",
                NAMES[node]
            );
        }
        Ok(())
    }

    fn check_snapshots(&self) -> Checked {
        let snapshots = &self.control.object.record.snapshots;
        for (id, snapshot) in snapshots
            .iter()
            .filter(|(_, snapshot)| snapshot.state == SnapshotState::Ready)
        {
            let held = snapshot
                .holders
                .iter()
                .filter_map(|name| self.nodes[index_of(name)].disk.medium().snapshots.get(id).cloned());
            let copies: Vec<_> = held
                .filter(|(held, _)| held.cut == snapshot.cut)
                .map(|(_, content)| content)
                .collect();
            for copy in &copies {
                ensure!(*copy == copies[0], Snapshot, "the copies of {id} differ: {copies:?}");
                let stale = self.history.stale_block(copy, self.control.requested[id]);
                ensure!(stale.is_none(), Snapshot, "block {stale:?} of {id} is stale");
            }
        }
        Ok(())
    }
}
