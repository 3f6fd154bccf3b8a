//! Drills in which a replica's files go back in time or are damaged.

use engenho_replication::{Obstacle, Record, ReplicaState};

use crate::Checked;
use crate::disk::{Image, REGION_BLOCKS, REGION_BYTES};
use crate::workload::Kind;
use crate::world::{NAMES, World};

impl World {
    pub(crate) fn work_for(&mut self, longest_ms: u64) -> Checked {
        self.load = 90;
        let duration_ms = self.rng.u64(0..longest_ms);
        self.pause(duration_ms)?;
        self.load = 0;
        Ok(())
    }

    pub(crate) fn back_up(&self, node: usize) -> (Image, Record) {
        let mut image = self.nodes[node].disk.image().clone();
        image.rolled_back = true;
        // Without marks, the reboot leaves the replica its token.
        image.unmarked = Default::default();
        (image, self.nodes[node].record.clone())
    }

    pub(crate) fn roll_back(&mut self, node: usize, (image, record): (Image, Record), down_ms: u64) {
        trace!(self, "{} is rolled back", NAMES[node]);
        self.count("rollbacks in the write set");
        self.nodes[node].disk.medium().image = Some(image);
        self.nodes[node].record = record;
        self.cut_power(node, down_ms);
    }

    pub(crate) fn verify_after_rollback(&mut self) -> Checked {
        self.pause(self.tuning.silent_ms * 6)?;
        self.verify()?;
        for node in self.good_copies() {
            self.nodes[node].disk.image().rolled_back = false;
        }
        self.check_durability()
    }

    /// A machine returns with an older disk, before or after its replica is dropped. No flushed write is lost.
    pub(crate) fn rollback_drill(&mut self) -> Checked {
        let Some(node) = self.redundant_copy() else {
            return Ok(());
        };
        if self.rng.bool() {
            self.work_for(500)?;
        }
        let backup = self.back_up(node);
        let longest_ms = if self.rng.bool() { 800 } else { 3_000 };
        self.work_for(longest_ms)?;
        match self.rng.u8(0..5) {
            0 => {
                // Only the disks know which copy is newer.
                self.pause(4_000)?;
                (0..self.nodes.len()).for_each(|node| self.cut_power(node, 0));
            }
            1 => self.control.cluster.incarnation = "restored".to_owned(),
            2 => self.control.edit().wish.attached = Some(NAMES[node].to_owned()),
            _ => {}
        }
        self.control.plan_at_ms = 0;
        let down_ms = if self.rng.bool() { 0 } else { self.outage_ms() };
        self.roll_back(node, backup, down_ms);
        self.work_for(longest_ms)?;
        self.verify_after_rollback()
    }

    /// A flush fails on every copy. They are usable again without a reboot, but the device has lost its writes.
    pub(crate) fn failed_sync_drill(&mut self) -> Checked {
        self.control.no_quorum_until_ms = u64::MAX;
        self.submit(self.primary(), Kind::Write, 0..8);
        for node in self.good_copies() {
            let mut medium = self.nodes[node].disk.medium();
            (medium.strict, medium.failing_flush) = (true, Some(self.rng.fork()));
        }
        self.pause(6_000)?;
        self.submit(self.primary(), Kind::Read, 0..8);
        self.pause(1_000)?;
        self.recover().map(drop)
    }

    /// A secondary, in sync or the target of a resync, is rolled back so quickly that it stays in the write set.
    pub(crate) fn quick_rollback_drill(&mut self) -> Checked {
        let Some(node) = self.redundant_copy().filter(|node| *node != self.primary()) else {
            return Ok(());
        };
        if self.rng.bool() {
            self.cut_power(node, 0);
            self.nodes[node].disk.medium().image = None;
            self.wait_for("a resync", |world| {
                world.nodes[node].record.state_of(NAMES[node]) == Some(ReplicaState::Syncing)
            })?;
            self.pause(100)?;
        }
        let backup = self.back_up(node);
        self.submit(self.primary(), Kind::Write, 0..8);
        self.pause(200)?;
        self.roll_back(node, backup, 0);
        self.verify_after_rollback()
    }

    /// A machine returns with its older memory too. A device on it has a stale cache, and must fail.
    pub(crate) fn memory_rollback_drill(&mut self) -> Checked {
        let Some(node) = self.redundant_copy() else {
            return Ok(());
        };
        let (backup, writer) = (self.back_up(node), self.newest_writer);
        let mut process = self.nodes[node].process.take().expect("the volume is settled");
        self.kill(node, 0);
        self.work_for(3_000)?;
        self.verify()?;
        let device = self.nodes[node].device.take();
        self.roll_back(node, backup, 0);
        process.links = Default::default();
        NAMES.iter().for_each(|name| process.primary.disconnected(name));
        (self.nodes[node].process, self.nodes[node].device) = (Some(process), device);
        self.verify_after_rollback()?;
        ensure!(
            (self.newest_writer != writer) == (node == self.primary()),
            Reads,
            "a device must fail exactly if its own machine is rolled back"
        );
        Ok(())
    }

    /// The only reachable copy is rolled back to an earlier epoch, and is refused.
    pub(crate) fn lone_rollback_drill(&mut self) -> Checked {
        let (node, copies) = (self.primary(), self.good_copies());
        if !copies.contains(&node) {
            return Ok(());
        }
        let (image, _) = self.back_up(node);
        for primary in [(node + 1) % self.nodes.len(), node] {
            self.control.edit().wish.attached = Some(NAMES[primary].to_owned());
            self.settle()?;
        }
        self.work_for(3_000)?;
        self.pause(4_000)?;
        copies.iter().for_each(|other| self.kill(*other, 8_000));
        self.roll_back(node, (image, self.nodes[node].record.clone()), 0);
        self.pause(7_000)?;
        let refused = self.is_stuck() && self.nodes[node].device.is_none();
        ensure!(refused, Reads, "a copy from an earlier epoch is served");
        self.control.needs_operator = copies.len() == 1;
        self.recover()?;
        self.verify_after_rollback()
    }

    /// A rebuild that cannot read a block says so, and ends once the block is overwritten or discarded.
    pub(crate) fn unreadable_source_drill(&mut self) -> Checked {
        let [source, target] = self.good_copies()[..] else {
            return Ok(());
        };
        self.submit(self.primary(), Kind::Write, 0..8);
        self.verify()?;
        self.nodes[source].disk.image().corrupt.insert(REGION_BLOCKS);
        self.cut_power(target, 0);
        self.nodes[target].disk.medium().image = None;
        self.wait_for("a report of the unreadable block", |world| {
            world.control.obstacle == Some(Obstacle::Unreadable(REGION_BYTES))
        })?;
        let remedy = if self.rng.bool() { Kind::Write } else { Kind::Discard };
        self.submit(self.primary(), remedy, REGION_BLOCKS..REGION_BLOCKS + 1);
        self.verify()?;
        ensure!(
            self.control.obstacle.is_none(),
            Liveness,
            "the report outlasts the damage"
        );
        Ok(())
    }
}
