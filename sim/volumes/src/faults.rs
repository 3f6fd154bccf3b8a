//! Random faults, and random requests of users and operators.

use engenho_replication::{Record, ReplicaState, describe};

use crate::disk::{BLOCK_BYTES, Image};
use crate::history::BLOCKS_MAX;
use crate::world::{Event, NAMES, World};

/// A disturbance, applied to a random node.
pub(crate) type Fault = (&'static str, fn(&mut World, usize));

/// Each storm draws its own mix from this list.
pub(crate) const FAULTS: &[Fault] = &[
    ("process kills", |world, node| {
        let down_ms = world.outage_ms();
        world.kill(node, down_ms);
    }),
    ("reboots", World::reboot),
    ("planned stops", |world, node| {
        world.announce_stop(node);
        world.nodes[node].stop_at_ms = Some(world.now_ms + world.rng.u64(0..1_000));
    }),
    ("snapshots given up for space", |world, node| {
        let machine = &mut world.nodes[node];
        let mut medium = machine.disk.medium();
        if medium.keeps_fallbacks
            && let Some(process) = &mut machine.process
        {
            medium.snapshots.pop_first();
            drop(medium);
            process.replica.apply(&machine.record);
            process.changed = true;
        }
    }),
    ("reboots of all machines", |world, _| {
        (0..world.nodes.len()).for_each(|node| world.reboot(node))
    }),
    ("crashes between disk operations", |world, node| {
        world.nodes[node].disk.medium().changes_left = Some(world.rng.u32(1..12))
    }),
    ("partitions of a pair", |world, node| {
        let other = world.rng.usize(0..world.nodes.len());
        world.cut_until_ms[node][other] = world.now_ms + world.outage_ms();
    }),
    ("isolated nodes", |world, node| {
        let until_ms = world.now_ms + world.outage_ms();
        world.cut_until_ms[node].fill(until_ms);
        world.nodes[node].offline_until_ms = until_ms;
    }),
    ("connection resets", |world, node| {
        if let Some(connection) = world.connections.iter().rposition(|connection| connection.to == node) {
            world.schedule(world.now_ms, Event::Reset(connection));
        }
    }),
    ("nodes with a stale record", |world, node| {
        world.nodes[node].offline_until_ms = world.now_ms + world.outage_ms()
    }),
    ("quorum losses", |world, _| {
        world.control.no_quorum_until_ms = world.now_ms + world.outage_ms()
    }),
    ("clock jumps", |world, _| {
        world.control.clock_skew_ms = world.rng.u64(0..100_000)
    }),
    ("full disks", |world, node| world.nodes[node].disk.medium().full ^= true),
    ("failed flushes", |world, node| {
        world.nodes[node].disk.medium().strict = world.rng.bool();
        world.nodes[node].disk.medium().failing_flush = Some(world.rng.fork())
    }),
    ("attempts to wipe a disk", World::wipe),
    ("attempts to damage an image", World::damage),
    ("attempts to roll back a dropped replica", World::roll_back_dropped),
    ("attempts to restore the cluster", World::restore),
    ("attempts to restore without a member", |world, node| {
        world.control.forget_early_backups();
        if !world.control.backups.is_empty() {
            world.restore(node);
            world.nodes[node].offline_until_ms = u64::MAX;
            world
                .control
                .absent
                .extend(world.control.cluster.nodes.remove_entry(NAMES[node]));
        }
    }),
    ("attempts to unmount or mount a disk", World::toggle_mount),
    ("attempts to corrupt a block", World::corrupt),
    ("pod moves", |world, node| {
        world.control.edit().wish.attached = (world.rng.u8(0..5) > 0).then(|| NAMES[node].to_owned())
    }),
    ("failovers from a live primary", |world, node| {
        let until_ms = world.now_ms + world.outage_ms();
        let attached = world.nodes.iter_mut().filter(|old| old.device.is_some());
        attached.for_each(|old| old.offline_until_ms = until_ms);
        world.control.edit().wish.attached = Some(NAMES[node].to_owned());
    }),
    ("expansions", |world, _| {
        let size_bytes = &mut world.control.edit().wish.size_bytes;
        *size_bytes = (*size_bytes + world.rng.u64(1..4) * BLOCK_BYTES).min(BLOCKS_MAX as u64 * BLOCK_BYTES);
    }),
    ("snapshots", |world, _| world.request_snapshot()),
    ("scrubs", |world, _| world.control.edit().wish.scrub = world.now_ms),
    ("evacuations", |world, node| {
        world.control.plan_at_ms = 0;
        world
            .control
            .cluster
            .nodes
            .iter_mut()
            .for_each(|(name, facts)| facts.evacuate = name == NAMES[node]);
    }),
    ("changes of the replica count", |world, _| {
        world.control.edit().wish.replicas = world.rng.usize(1..=world.nodes.len().min(3))
    }),
];

impl World {
    pub(crate) fn outage_ms(&mut self) -> u64 {
        let longest_ms = [200, 200, 200, 1_000, 1_000, 4_000, 4_000, 20_000][self.rng.usize(0..8)];
        self.rng.u64(0..longest_ms)
    }

    fn reboot(&mut self, node: usize) {
        let down_ms = self.outage_ms();
        self.cut_power(node, down_ms);
    }

    /// Reboots a node that is to lose its image, or returns false. It is rarely the last good one, which ends the run.
    fn begin_loss(&mut self, node: usize) -> bool {
        let spare = self.good_copies().iter().any(|other| *other != node);
        if !self.control.is_active() || (!spare && self.rng.u8(0..40) > 0) {
            return false;
        }
        self.reboot(node);
        self.control.needs_operator = true;
        self.control.forget_early_backups();
        true
    }

    /// Boots without the disk, or with it again. It then hides any replica that was built in its place.
    fn toggle_mount(&mut self, node: usize) {
        let disk = self.nodes[node].disk.clone();
        let (present, unmounted) = {
            let medium = disk.medium();
            (medium.image.is_some(), medium.unmounted.is_some())
        };
        if unmounted {
            self.reboot(node);
            self.control.needs_operator |= present;
            let mut medium = disk.medium();
            let instance = |image: &Image| describe(&image.metadata).ok().map(|replica| replica.instance);
            let hidden = medium.image.as_ref().and_then(instance);
            medium.image = medium.unmounted.take();
            // A backup of the same image may have been in use meanwhile.
            if let Some(image) = &mut medium.image {
                image.rolled_back |= hidden.is_some() && hidden == instance(image);
            }
        } else if present && self.control.is_active() {
            self.reboot(node);
            self.control.forget_early_backups();
            let mut medium = disk.medium();
            medium.unmounted = medium.image.take();
        }
    }

    /// Makes a block unreadable until it is overwritten or the storm ends.
    fn corrupt(&mut self, node: usize) {
        if let Some(image) = &mut self.nodes[node].disk.medium().image {
            image.corrupt.insert(self.rng.usize(0..image.cached.len()));
            self.corrupted = true;
        }
    }

    fn damage(&mut self, node: usize) {
        if self.nodes[node].disk.medium().image.is_some() && self.begin_loss(node) {
            self.nodes[node].disk.image().metadata.clear();
        }
    }

    /// Backs up each image in use, and puts back the backup of each dropped one.
    fn roll_back_dropped(&mut self, _: usize) {
        for (node, name) in NAMES.iter().enumerate().take(self.nodes.len()) {
            let (machine, record) = (&mut self.nodes[node], &self.control.object.record);
            if record.state_of(name) != Some(ReplicaState::Away) {
                if self.rng.bool() {
                    machine.backup = machine.disk.medium().image.clone();
                }
            } else if machine.record == *record
                && self.control.is_active()
                && let Some(image) = machine.backup.take()
            {
                machine.disk.medium().image = Some(image);
                self.control.needs_operator = true;
                self.reboot(node);
                // A restore to before the drop would rely on the epochs that the replica has forgotten.
                self.control.backups.clear();
                self.count("rollbacks of a dropped replica");
            }
        }
    }

    /// Replaces a node's disk.
    fn wipe(&mut self, node: usize) {
        if !self.begin_loss(node) {
            return;
        }
        if self.rng.bool() {
            self.nodes[node].record = Record::default();
        }
        let mut medium = self.nodes[node].disk.medium();
        medium.image = None;
        medium.snapshots.clear();
    }

    /// Rewinds the object, while the nodes keep running.
    fn restore(&mut self, _: usize) {
        let Some(backup) = self.rng.choice(&self.control.backups).cloned() else {
            return;
        };
        self.control.previous = backup.record.clone();
        self.control.cluster.incarnation = self.history.next_moment().to_string();
        *self.control.edit() = backup;
        self.nodes
            .iter_mut()
            .filter_map(|node| node.process.as_mut())
            .for_each(|process| process.changed = true);
    }

    pub(crate) fn request_snapshot(&mut self) {
        let moment = self.history.next_moment();
        let id = format!("s{moment:06}");
        self.control.requested.insert(id.clone(), moment);
        let wanted = &mut self.control.edit().wish.snapshots;
        wanted.insert(id);
        if wanted.len() > 2 {
            wanted.pop_first();
        }
    }

    /// Ends all faults. An evacuation continues if the other nodes suffice.
    pub(crate) fn heal(&mut self) {
        trace!(self, "the faults end");
        self.stormy = false;
        self.cut_until_ms = Default::default();
        self.control.no_quorum_until_ms = 0;
        self.control.plan_at_ms = 0;
        self.control
            .absent
            .values_mut()
            .for_each(|facts| facts.evacuate = false);
        self.control.cluster.nodes.append(&mut self.control.absent);
        for node in 0..self.nodes.len() {
            if self.nodes[node].stop_at_ms.take().is_some() {
                self.kill(node, 0);
            }
            if self.nodes[node].disk.medium().unmounted.is_some() {
                self.toggle_mount(node);
            }
        }
        let spare = self.nodes.len() > self.control.object.wish.replicas;
        self.control
            .cluster
            .nodes
            .values_mut()
            .for_each(|facts| facts.evacuate &= spare);
        for node in &mut self.nodes {
            (node.down_until_ms, node.offline_until_ms) = (0, 0);
            let mut medium = node.disk.medium();
            (medium.full, medium.failing_flush, medium.changes_left) = (false, None, None);
            medium
                .image
                .iter_mut()
                .chain(&mut node.backup)
                .for_each(|image| image.corrupt.clear());
        }
    }
}
