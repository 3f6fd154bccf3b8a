//! Drills in which a rolled-back copy is the only one in reach, and the newer ones return later.

use engenho_replication::{Obstacle, ReplicaState};

use crate::Checked;
use crate::workload::Kind;
use crate::world::{NAMES, World};

const FOREVER_MS: u64 = 1 << 40;

impl World {
    /// All machines lose power, and one returns, perhaps without the last write. It waits for the others or the operator.
    pub(crate) fn lone_reboot_drill(&mut self) -> Checked {
        let Some(survivor) = self.redundant_copy() else {
            return Ok(());
        };
        let backup = self.back_up(survivor);
        self.control.no_quorum_until_ms = u64::MAX;
        self.submit(self.primary(), Kind::Write, 0..8);
        self.verify()?;
        self.pause(4_000)?;
        (0..self.nodes.len()).for_each(|node| self.cut_power(node, FOREVER_MS));
        let is_rolled_back = self.rng.bool();
        if is_rolled_back {
            self.roll_back(survivor, backup, 0);
        }
        self.nodes[survivor].down_until_ms = 0;
        self.control.no_quorum_until_ms = 0;
        self.control.edit().wish.attached = Some(NAMES[survivor].to_owned());
        self.pause(20_000)?;
        let waits = self.is_stuck() && self.nodes[survivor].device.is_none();
        ensure!(waits, Reads, "a rebooted copy is served alone");
        if !is_rolled_back && self.rng.bool() {
            self.decide(NAMES[survivor].to_owned());
            self.wait_for("a device on the chosen copy", |world| {
                world.nodes[survivor].device.is_some()
            })?;
        }
        self.heal();
        self.verify_after_rollback()
    }

    /// All machines lose power some time after a write, and one returns. Below format level 7, it serves exactly if it
    /// was not rolled back.
    pub(crate) fn survivor_drill(&mut self) -> Checked {
        let Some(survivor) = self.redundant_copy() else {
            return Ok(());
        };
        self.control.cluster.guarded = false;
        self.control.plan_at_ms = 0;
        self.pause(1_000)?;
        let backup = self.back_up(survivor);
        self.submit(self.primary(), Kind::Write, 0..8);
        self.verify()?;
        if self.rng.bool() {
            (0..self.nodes.len()).for_each(|node| self.kill(node, 0));
        }
        if self.rng.bool() {
            self.pause(self.control.cluster.rebuild_after_ms)?;
        } else {
            self.control.edit().wish.attached = None;
        }
        self.pause(5_000)?;
        (0..self.nodes.len()).for_each(|node| self.cut_power(node, FOREVER_MS));
        self.control.edit().wish.attached = Some(NAMES[survivor].to_owned());
        if self.rng.bool() {
            self.nodes[survivor].down_until_ms = 0;
            self.wait_for("a device on the survivor", |world| {
                world.nodes[survivor].device.is_some()
            })?;
        } else {
            self.roll_back(survivor, backup, 0);
            self.pause(20_000)?;
            let is_refused = self.is_stuck() && self.nodes[survivor].device.is_none();
            ensure!(is_refused, Reads, "a copy from before recorded writes is served");
            self.count("rollbacks that only the record revealed");
        }
        self.heal();
        self.verify_after_rollback()
    }

    /// The newer copies stay untouched until the operator decides, and the volume then has the chosen content.
    pub(crate) fn divergence_drill(&mut self) -> Checked {
        let Some(old) = self.redundant_copy() else {
            return Ok(());
        };
        let newer: Vec<_> = self.good_copies().into_iter().filter(|node| *node != old).collect();
        self.fork(old, &newer)?;
        let contents = |world: &Self| -> Vec<_> { newer.iter().map(|node| world.content_of(*node)).collect() };
        let before = contents(self);
        self.go_on_without_newer(old)?;
        self.heal();
        self.pause(20_000)?;
        if self.rng.u8(0..4) == 0 {
            self.control.cluster.incarnation = "restored".to_owned();
            self.control.plan_at_ms = 0;
        }
        self.pause(30_000)?;
        ensure!(
            contents(self) == before,
            Divergence,
            "a newer copy was overwritten or deleted"
        );
        let named = Obstacle::Diverged(newer.iter().map(|node| NAMES[*node].to_owned()).collect());
        let obstacle = &self.control.obstacle;
        ensure!(
            *obstacle == Some(named),
            Divergence,
            "copies have diverged, but: {obstacle:?}"
        );
        self.count("divergences");

        let goes_back = self.rng.bool();
        let chosen = if goes_back { newer[0] } else { self.good_copies()[0] };
        let (content, writer) = (self.content_of(chosen), self.newest_writer);
        self.decide(NAMES[chosen].to_owned());
        self.wait_for("the decision", |world| {
            world.control.object.record.nodes_in(ReplicaState::Diverged).count() == 0
        })?;
        self.control.forked.clear();
        self.verify_after_rollback()?;
        ensure!(
            self.content_of(self.good_copies()[0]) == content,
            Divergence,
            "the chosen content is lost"
        );
        ensure!(
            (self.newest_writer != writer) == goes_back,
            Reads,
            "a device must fail exactly if the operator chooses another copy"
        );
        Ok(())
    }

    /// Writes to all copies, stops the newer ones, and serves the volume from the earlier state of `old`, as a cluster
    /// below format level 7 does.
    fn fork(&mut self, old: usize, newer: &[usize]) -> Checked {
        self.control.cluster.guarded = false;
        self.control.plan_at_ms = 0;
        self.pause(1_000)?;
        let backup = self.back_up(old);
        // Only writes that the record has not heard of can be lost unnoticed.
        self.control.no_quorum_until_ms = u64::MAX;
        self.submit(self.primary(), Kind::Write, 0..8);
        self.work_for(3_000)?;
        self.pause(4_000)?;
        self.history.accept_loss();
        self.control.forked = newer.to_vec();
        self.cut_power(self.primary(), 0);
        newer.iter().for_each(|node| self.cut_power(*node, FOREVER_MS));
        self.roll_back(old, backup, 0);
        self.control.no_quorum_until_ms = 0;
        self.control.edit().wish.attached = Some(NAMES[old].to_owned());
        self.wait_for("a device on the old copy", |world| world.nodes[old].device.is_some())
    }

    /// Writes more. The evidence must also outlast a reboot, and the replacement of every replica.
    fn go_on_without_newer(&mut self, old: usize) -> Checked {
        self.work_for(3_000)?;
        if self.rng.bool() {
            self.cut_power(old, 0);
        }
        if self.rng.bool() {
            let leaves = self.nodes.len() > self.control.object.wish.replicas && self.rng.bool();
            for (name, facts) in &mut self.control.cluster.nodes {
                facts.evacuate = leaves && name == NAMES[old];
            }
            self.control.plan_at_ms = 0;
            self.pause(40_000)?;
        }
        Ok(())
    }

    pub(crate) fn content_of(&self, node: usize) -> Option<Vec<u32>> {
        Some(self.nodes[node].disk.medium().image.as_ref()?.cached.clone())
    }
}
