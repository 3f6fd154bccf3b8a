//! The state that a resync's target keeps, and planned stops of a replica.

use engenho_replication::{ReplicaState, Response};

use crate::Checked;
use crate::workload::Kind;
use crate::world::{Event, NAMES, World};

const FOREVER_MS: u64 = 1 << 40;

impl World {
    /// Checks that no image has lost its last whole state, or passes for whole without it.
    pub(crate) fn check_fallbacks(&self) -> Checked {
        for (node, name) in self.nodes.iter().zip(NAMES) {
            if let Some(image) = &node.disk.medium().image {
                ensure!(
                    !image.is_torn,
                    Fallback,
                    "{name} passes off a part of a resync as whole"
                );
                let is_kept = image.whole.is_none() || image.whole == image.fallback;
                ensure!(is_kept, Fallback, "{name} has lost the state before its resync");
            }
        }
        Ok(())
    }

    /// The sources die during a resync. The target's earlier state can be chosen, also after a restore of the cluster.
    pub(crate) fn lost_source_drill(&mut self) -> Checked {
        let Some(target) = self.redundant_copy().filter(|node| *node != self.primary()) else {
            return Ok(());
        };
        let disk = self.nodes[target].disk.clone();
        disk.medium().keeps_fallbacks = true;
        self.work_for(500)?;
        self.cut_power(target, FOREVER_MS);
        let before = disk.image().durable.clone();
        self.submit(self.primary(), Kind::Write, 0..8);
        self.wait_for("the drop", |world| {
            world.control.object.record.state_of(NAMES[target]) == Some(ReplicaState::Away)
        })?;
        self.work_for(2_000)?;
        self.pause(4_000)?;
        self.nodes[target].down_until_ms = 0;
        let is_in_sync = |world: &Self| world.good_copies().contains(&target);
        let is_half_done = |_: &Self| {
            let image = disk.image();
            image.whole.is_some() && image.cached != before
        };
        self.wait_for("the resync", |world| is_half_done(world) || is_in_sync(world))?;
        if !is_half_done(self) {
            return self.verify();
        }
        let sources = self.good_copies();
        for node in (0..self.nodes.len()).filter(|node| *node != target) {
            self.cut_power(node, FOREVER_MS);
        }
        let down_ms = self.outage_ms();
        self.cut_power(target, down_ms);
        if self.rng.bool() {
            self.control.cluster.incarnation = "restored".to_owned();
        }
        self.control.edit().wish.attached = Some(NAMES[target].to_owned());
        self.pause(30_000)?;
        ensure!(self.is_stuck(), Fallback, "an old state is served without a decision");
        if self.rng.bool() {
            disk.medium().changes_left = Some(self.rng.u32(1..12));
        }
        self.decide(NAMES[target].to_owned());
        self.wait_for("the old state", |world| world.nodes[target].device.is_some())?;
        ensure!(disk.image().cached == before, Fallback, "the chosen state is not whole");
        self.count("interrupted resyncs undone");
        self.return_newer(&sources, target)
    }

    /// Copies that were absent when an older one was chosen are kept until the operator decides again.
    fn return_newer(&mut self, newer: &[usize], chosen: usize) -> Checked {
        let contents = |world: &Self| -> Vec<_> { newer.iter().map(|node| world.content_of(*node)).collect() };
        let before = contents(self);
        self.control.forked = newer.to_vec();
        self.work_for(2_000)?;
        self.heal();
        self.pause(30_000)?;
        let record = &self.control.object.record;
        let is_kept = record.nodes_in(ReplicaState::Diverged).count() == newer.len() && contents(self) == before;
        ensure!(is_kept, Divergence, "a newer copy that returned was not kept");
        let copies = self.good_copies();
        let serving = if copies.contains(&chosen) { chosen } else { copies[0] };
        self.decide(NAMES[serving].to_owned());
        self.wait_for("the second decision", |world| {
            world.control.object.record.nodes_in(ReplicaState::Diverged).count() == 0
        })?;
        self.control.forked.clear();
        self.recover().map(drop)
    }

    /// Sends a node's notice of its stop to every primary that is connected to it.
    pub(crate) fn announce_stop(&mut self, node: usize) {
        let processes = self.nodes.iter().enumerate().filter(|(other, _)| *other != node);
        let links = processes.filter_map(|(_, other)| other.process.as_ref()?.links[node]);
        for connection in Vec::from_iter(links) {
            self.transmit(connection, Event::Response(connection, Response::STOPPING));
        }
    }

    /// A replica that announces its stop is dropped while it still answers, so no I/O has to wait for it.
    pub(crate) fn planned_stop_drill(&mut self) -> Checked {
        let Some(node) = self.redundant_copy().filter(|node| *node != self.primary()) else {
            return Ok(());
        };
        self.announce_stop(node);
        self.wait_for("the drop of a stopping replica", |world| {
            !world.good_copies().contains(&node)
        })?;
        self.kill(node, 1_000);
        self.work_for(2_000)?;
        self.recover().map(drop)
    }
}
