//! The course of a run: storms, recoveries, and drills with an exact expected outcome.

use engenho_replication::{Decision, Obstacle, Phase, Record, SnapshotState, describe};

use crate::Checked;
use crate::control::Object;
use crate::disk::{REGION_BYTES, blocks};
use crate::faults::FAULTS;
use crate::node::Node;
use crate::workload::Kind;
use crate::world::{NAMES, World, index_of};

const STORMS: usize = 3;
const STORM_TICKS: u32 = 250;
/// The time for any recovery, which includes the planner's longest backoff.
const RECOVERY_MS: u64 = 400_000;
/// The time for which the operator watches a stuck volume before choosing a copy.
const PATIENCE_MS: u64 = 20_000;

impl World {
    pub(crate) fn play(&mut self) -> Checked {
        for _ in 0..STORMS {
            self.storm()?;
            if !self.recover()? {
                self.count("runs that ended with every complete copy wiped");
                return Ok(());
            }
        }
        self.idle_drill()?;
        match self.rng.u8(0..20) {
            0 => self.crash_drill()?,
            1 => self.absence_drill()?,
            2 => self.rebuild_drill()?,
            3 => self.fencing_drill()?,
            4 => self.hidden_damage_drill()?,
            5 => self.quick_rollback_drill()?,
            6..8 => self.rollback_drill()?,
            8 => self.memory_rollback_drill()?,
            9 => self.lone_rollback_drill()?,
            10 => self.unreadable_source_drill()?,
            11..13 => self.divergence_drill()?,
            13..15 => self.lost_source_drill()?,
            15 => self.planned_stop_drill()?,
            16 => self.failed_sync_drill()?,
            17..19 if self.rng.bool() => self.survivor_drill()?,
            17..19 => self.lone_reboot_drill()?,
            19 if self.rng.bool() => self.salvage_drill()?,
            // It may leave damage behind that cannot be repaired.
            _ => return self.scrub_drill(),
        }
        self.deletion_drill()
    }

    fn storm(&mut self) -> Checked {
        self.stormy = true;
        self.load = [10, 40, 90][self.rng.usize(0..3)];
        let mix: Vec<_> = (0..self.rng.usize(2..10))
            .filter_map(|_| self.rng.choice(FAULTS))
            .collect();
        let interval_ticks = self.rng.u32(4..25);
        for _ in 0..STORM_TICKS {
            if self.rng.u32(0..interval_ticks) == 0 {
                let (name, inject) = mix[self.rng.usize(0..mix.len())];
                let node = self.rng.usize(0..self.nodes.len());
                trace!(self, "fault on {}: {name}", NAMES[node]);
                self.count(name);
                inject(self, node);
            }
            self.tick()?;
        }
        Ok(())
    }

    pub(crate) fn wait_for(&mut self, goal: &str, reached: impl Fn(&Self) -> bool) -> Checked {
        let deadline_ms = self.now_ms + RECOVERY_MS;
        while !reached(self) {
            ensure!(
                self.now_ms < deadline_ms,
                Liveness,
                "timed out waiting for {goal}; obstacle: {:?}",
                self.control.obstacle
            );
            self.tick()?;
        }
        Ok(())
    }

    pub(crate) fn pause(&mut self, duration_ms: u64) -> Checked {
        let until_ms = self.now_ms + duration_ms;
        self.wait_for("the clock", |world| world.now_ms >= until_ms)
    }

    /// Returns true if the volume is in its desired state, and no I/O is in flight.
    fn is_settled(&self) -> bool {
        let Object { wish, record, .. } = &self.control.object;
        let stays = |name: &&str| {
            self.control
                .cluster
                .nodes
                .get(*name)
                .is_some_and(|facts| !facts.evacuate)
        };
        let serves = |name: &String| {
            let node = &self.nodes[index_of(name)];
            let report = node.process.as_ref().and_then(|process| process.primary.report());
            let at_rest = node.device.as_ref().map(|device| device.unanswered.is_empty());
            report.is_some_and(|report| report.serving && report.epoch == record.epoch)
                && at_rest == record.attached.then_some(true)
        };
        self.control.is_active()
            && self.control.plan_at_ms.max(self.control.no_quorum_until_ms) > self.now_ms
            && record.replicas.len() == wish.replicas
            && record.in_sync().filter(stays).count() == wish.replicas
            && record.ready_bytes >= wish.size_bytes
            && record.scrubbed.as_ref().map_or(0, |verdict| verdict.scrub) >= wish.scrub
            && record.snapshots.keys().eq(&wish.snapshots)
            && record
                .snapshots
                .values()
                .all(|snapshot| snapshot.state == SnapshotState::Ready)
            && record.primary.as_ref().is_some_and(serves)
            && self.good_copies().len() == wish.replicas
    }

    pub(crate) fn settle(&mut self) -> Checked {
        self.wait_for("the desired state", Self::is_settled)
    }

    pub(crate) fn is_stuck(&self) -> bool {
        matches!(
            self.control.obstacle,
            Some(
                Obstacle::Unavailable(_)
                    | Obstacle::Undecided(_)
                    | Obstacle::RolledBack(_)
                    | Obstacle::Unverified { .. }
            )
        )
    }

    /// Ends the faults and waits for the desired state. Returns false if wipes have left no complete copy.
    pub(crate) fn recover(&mut self) -> Checked<bool> {
        self.heal();
        self.load = 0;
        if self.corrupted {
            self.control.edit().wish.scrub = self.now_ms;
        }
        // Every broken connection is noticed within this time.
        self.pause(self.tuning.silent_ms * 6)?;
        self.wait_for("the desired state", |world| world.is_settled() || world.is_stuck())?;
        if self.is_stuck() {
            self.pause(PATIENCE_MS)?;
        }
        if self.is_stuck() {
            ensure!(
                self.control.needs_operator,
                Liveness,
                "no disk was wiped, but: {:?}",
                self.control.obstacle
            );
            let Some(node) = self.newest_copy() else {
                return Ok(false);
            };
            self.decide(node);
        }
        self.settle()?;
        self.corrupted = false;
        self.nodes.iter().for_each(|node| node.disk.medium().was_full = false);
        // A restore can bring back a record that names a damaged leftover.
        let is_damaged = |node: &Node| {
            node.disk
                .medium()
                .image
                .as_ref()
                .is_some_and(|image| image.metadata.is_empty())
        };
        self.control.needs_operator = self.nodes.iter().any(is_damaged);
        self.control
            .edit()
            .wish
            .attached
            .get_or_insert_with(|| NAMES[0].to_owned());
        self.verify()?;
        for node in self.good_copies() {
            self.nodes[node].disk.image().rolled_back = false;
        }
        Ok(true)
    }

    pub(crate) fn decide(&mut self, node: String) {
        self.count("decisions of the operator");
        let object = self.control.edit();
        object.wish.decision = Some(Decision {
            node,
            epoch: object.record.epoch,
        });
    }

    fn newest_copy(&self) -> Option<String> {
        let copies = self.control.object.record.nodes.keys().filter_map(|name| {
            let medium = self.nodes[index_of(name)].disk.medium();
            let image = medium.image.as_ref()?;
            let replica = describe(&image.metadata).ok()?;
            (replica.complete || image.fallback.is_some()).then_some((replica.active, name))
        });
        copies.max().map(|(_, name)| name.clone())
    }

    pub(crate) fn primary(&self) -> usize {
        index_of(
            self.control
                .object
                .record
                .primary
                .as_ref()
                .expect("a settled volume has a primary"),
        )
    }

    fn secondary(&self) -> Option<usize> {
        self.good_copies().into_iter().find(|node| *node != self.primary())
    }

    pub(crate) fn redundant_copy(&mut self) -> Option<usize> {
        let copies = self.good_copies();
        self.rng.choice(&copies).copied().filter(|_| copies.len() > 1)
    }

    /// Compares the replicas, and reads and flushes the whole device.
    pub(crate) fn verify(&mut self) -> Checked {
        self.settle()?;
        let all = blocks(0, self.control.object.record.size_bytes);
        let copies: Vec<_> = self
            .good_copies()
            .iter()
            .map(|node| self.nodes[*node].disk.image().cached[all.clone()].to_vec())
            .collect();
        ensure!(
            copies.iter().all(|copy| *copy == copies[0]),
            Convergence,
            "the replicas differ: {copies:?}"
        );
        self.submit(self.primary(), Kind::Read, all);
        self.settle()?;
        self.submit(self.primary(), Kind::Flush, 0..0);
        self.settle()
    }

    fn idle_drill(&mut self) -> Checked {
        let writes = |world: &Self| {
            world.control.writes + world.nodes.iter().map(|node| node.disk.medium().changes).sum::<u64>()
        };
        self.pause(15_000)?;
        self.settle()?;
        let before = writes(self);
        self.pause(3_000)?;
        ensure!(writes(self) == before, Economy, "an idle volume writes");
        Ok(())
    }

    /// Without a quorum, the device outlives crashes of all processes and the reboot of a redundant replica.
    fn crash_drill(&mut self) -> Checked {
        let writer = self.newest_writer;
        self.control.no_quorum_until_ms = u64::MAX;
        self.load = 90;
        self.pause(1_000)?;
        (0..self.nodes.len()).for_each(|node| self.kill(node, 100));
        if let Some(node) = self.secondary().filter(|_| self.good_copies().len() > 1) {
            self.cut_power(node, 500);
        }
        self.pause(1_000)?;
        self.load = 0;
        self.verify()?;
        ensure!(
            self.newest_writer == writer,
            Liveness,
            "the device did not outlive a crash of the data path"
        );
        self.heal();
        Ok(())
    }

    /// An old primary with a stale record reaches all replicas again, after its successor has written and died.
    fn fencing_drill(&mut self) -> Checked {
        let (old, copies) = (self.primary(), self.good_copies());
        let Some(new) = (0..self.nodes.len()).find(|node| *node != old && !copies.contains(node)) else {
            return Ok(());
        };
        if copies == [old] {
            return Ok(());
        }
        self.nodes[old].offline_until_ms = u64::MAX;
        self.kill(old, RECOVERY_MS);
        self.control.edit().wish.attached = Some(NAMES[new].to_owned());
        self.wait_for("a failover", |world| world.nodes[new].device.is_some())?;
        self.load = 90;
        self.pause(1_000)?;
        self.cut_power(new, RECOVERY_MS);
        self.nodes[old].down_until_ms = 0;
        self.pause(3_000)?;
        self.recover().map(drop)
    }

    /// Cuts off a secondary, and waits until a write succeeds without it.
    fn write_without_secondary(&mut self) -> Checked<Option<usize>> {
        let Some(node) = self.secondary().filter(|_| self.good_copies().len() > 1) else {
            return Ok(None);
        };
        let primary = self.primary();
        self.kill(node, 10 * RECOVERY_MS);
        self.submit(primary, Kind::Write, 0..1);
        self.wait_for("a write", |world| {
            world.nodes[primary]
                .device
                .as_ref()
                .is_some_and(|device| device.unanswered.is_empty())
        })?;
        Ok(Some(node))
    }

    fn absence_drill(&mut self) -> Checked {
        let Some(node) = self.write_without_secondary()? else {
            return Ok(());
        };
        self.pause(4_000)?;
        self.nodes[node].disk.medium().regions_verified = 0;
        self.heal();
        self.verify()?;
        // The first attempt may fail on a connection that broke unnoticed.
        let compared = self.nodes[node].disk.medium().regions_verified;
        ensure!(
            compared <= 2,
            Economy,
            "{compared} regions were compared after one write"
        );
        Ok(())
    }

    /// Gives the spare nodes a later record, as a restore does that is discarded while they are out of reach.
    fn leave_discarded_record(&mut self) {
        let record = &self.control.object.record;
        let spare = |node: &usize| !record.mentions(NAMES[*node]) && self.nodes[*node].disk.medium().image.is_none();
        let spare = Vec::from_iter((0..self.nodes.len()).filter(spare));
        let discarded = Record {
            origin: record.origin,
            revision: record.revision + (1 << 30),
            incarnation: "discarded".to_owned(),
            phase: Phase::Recovering,
            ..Record::default()
        };
        for node in spare {
            self.count("records of a discarded restore");
            self.nodes[node].record = discarded.clone();
            self.kill(node, 0);
        }
    }

    /// A replica on a node that stays down, or is expelled, is rebuilt on a spare node.
    fn rebuild_drill(&mut self) -> Checked {
        let wanted = self.control.object.wish.replicas;
        if self.nodes.len() == wanted {
            return Ok(());
        }
        self.control
            .cluster
            .nodes
            .values_mut()
            .for_each(|facts| facts.evacuate = false);
        if self.rng.bool() {
            self.leave_discarded_record();
        }
        let Some(node) = self.write_without_secondary()? else {
            return Ok(());
        };
        if self.rng.bool() {
            self.wait_for("a rebuild", |world| world.good_copies().len() == wanted)?;
        }
        self.control.cluster.nodes.remove(NAMES[node]);
        self.control.plan_at_ms = 0;
        self.verify()
    }

    /// Corruption in a marked region looks like a torn write after a crash. It must not spread to the other copies.
    fn hidden_damage_drill(&mut self) -> Checked {
        let Some(node) = self.redundant_copy() else {
            return Ok(());
        };
        (0..self.nodes.len()).for_each(|node| self.kill(node, 100));
        let disk = &self.nodes[node].disk;
        disk.image().marked.insert(0);
        disk.image().doubtful.insert(0);
        disk.image().cached[0] ^= 1 << 30;
        self.verify()
    }

    /// Every copy has a bad block in one region, but no block is bad on all. A write may meet the repair.
    fn salvage_drill(&mut self) -> Checked {
        self.submit(self.primary(), Kind::Write, 0..8);
        self.verify()?;
        let copies = self.good_copies();
        if copies.len() == 1 {
            return Ok(());
        }
        for (index, node) in copies.iter().enumerate() {
            self.nodes[*node].disk.image().corrupt.insert(index % 2);
        }
        self.control.edit().wish.scrub = self.now_ms;
        let delay_ms = self.rng.u64(0..1_000);
        self.pause(delay_ms)?;
        if self.rng.bool() {
            self.submit(self.primary(), Kind::Write, 0..1);
        }
        self.settle()?;
        for node in copies {
            let is_repaired = self.nodes[node].disk.image().corrupt.is_empty();
            ensure!(is_repaired, Scrub, "{} is still damaged after the scrub", NAMES[node]);
        }
        self.verify()
    }

    fn scrub_drill(&mut self) -> Checked {
        self.submit(self.primary(), Kind::Write, 0..8);
        self.verify()?;
        let copies = self.good_copies();
        let (node, block, detectable) = (
            copies[self.rng.usize(0..copies.len())],
            self.rng.usize(0..8),
            self.rng.bool(),
        );
        if copies.len() == 1 && !detectable {
            return Ok(());
        }
        // The damage is no fault of the protocol, so only reads and the verdict are checked from here on.
        self.history.accept_loss();
        let right = std::mem::take(&mut self.nodes[node].disk.image().cached[block]);
        self.nodes[node]
            .disk
            .image()
            .corrupt
            .extend(detectable.then_some(block));
        self.history.submit((0, 0), block, 0, 0);
        let repairable = copies.len() > if detectable { 1 } else { 2 };
        if repairable && detectable && self.rng.bool() {
            self.submit(self.primary(), Kind::Read, 0..8);
            return self.settle();
        }
        self.nodes[node].disk.medium().regions_verified = 0;
        let start_ms = self.now_ms;
        self.control.edit().wish.scrub = start_ms;
        self.settle()?;
        let read_bytes = self.nodes[node].disk.medium().regions_verified * REGION_BYTES;
        let allowed_bytes = (self.now_ms - start_ms) * self.tuning.copy_bytes_per_second / 1000 + 4 * REGION_BYTES;
        ensure!(
            read_bytes <= allowed_bytes,
            Economy,
            "a scrub read {read_bytes} bytes instead of {allowed_bytes}"
        );
        let verdict = self.control.object.record.scrubbed.clone().unwrap_or_default();
        let named = verdict.repaired.keys().eq(repairable.then_some(NAMES[node]));
        ensure!(
            named && verdict.unrepaired == u64::from(!repairable),
            Scrub,
            "{} is damaged, but: {verdict:?}",
            NAMES[node]
        );
        for copy in copies.into_iter().filter(|copy| repairable || *copy != node) {
            ensure!(
                self.nodes[copy].disk.image().cached[block] == right,
                Scrub,
                "{} is wrong after the scrub",
                NAMES[copy]
            );
        }
        Ok(())
    }

    /// A snapshot that is requested with the deletion is still taken, and outlives the replicas.
    fn deletion_drill(&mut self) -> Checked {
        let copies = self.good_copies();
        self.request_snapshot();
        let id = self.control.object.wish.snapshots.last().cloned().unwrap_or_default();
        let held = |world: &Self| {
            copies
                .iter()
                .any(|node| world.nodes[*node].disk.medium().snapshots.contains_key(&id))
        };
        self.control.edit().wish.deleted = true;
        self.wait_for("the deletion of the replicas", |world| {
            world.control.object.record.replicas.is_empty()
        })?;
        ensure!(held(self), Snapshot, "{id} did not outlive its volume");
        self.control.edit().wish.snapshots.clear();
        self.wait_for("the deletion of the snapshots", |world| {
            world.control.object.record.is_deleted()
        })?;
        let empty = copies
            .iter()
            .all(|node| self.nodes[*node].disk.medium().image.is_none());
        ensure!(empty && !held(self), Liveness, "data is left after the deletion");
        Ok(())
    }
}
