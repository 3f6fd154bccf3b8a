//! Random faults, and random requests of users and operators.

use engenho_replication::Record;

use crate::disk::BLOCK_BYTES;
use crate::history::BLOCKS_MAX;
use crate::world::{Event, NAMES, World};

/// A disturbance, applied to a random node.
pub type Fault = (&'static str, fn(&mut World, usize));

/// Each storm draws its own mix from this list.
pub const FAULTS: &[Fault] = &[
    ("process kills", |world, node| {
        let down_ms = world.outage_ms();
        world.kill(node, down_ms);
    }),
    ("reboots", World::reboot),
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
        world.nodes[node].disk.medium().failing_flush = Some(world.rng.fork())
    }),
    ("attempts to wipe a disk", World::wipe),
    ("attempts to restore the cluster", World::restore),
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
    pub fn outage_ms(&mut self) -> u64 {
        let longest_ms = [200, 200, 200, 1_000, 1_000, 4_000, 4_000, 20_000][self.rng.usize(0..8)];
        self.rng.u64(0..longest_ms)
    }

    fn reboot(&mut self, node: usize) {
        let down_ms = self.outage_ms();
        self.cut_power(node, down_ms);
    }

    /// Replaces a node's disk. It is rarely the last good one, because that usually ends the run.
    fn wipe(&mut self, node: usize) {
        let spare = self.good_copies().iter().any(|other| *other != node);
        if !self.control.is_active() || (!spare && self.rng.u8(0..40) > 0) {
            return;
        }
        self.reboot(node);
        self.control.needs_operator = true;
        // With the disks gone, a record from before the volume's creation could not know of any data.
        self.control
            .backups
            .retain(|backup| backup.record.in_sync().count() > 0);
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

    pub fn request_snapshot(&mut self) {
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
    pub fn heal(&mut self) {
        trace!(self, "the faults end");
        self.stormy = false;
        self.cut_until_ms = Default::default();
        self.control.no_quorum_until_ms = 0;
        self.control.plan_at_ms = 0;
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
        }
    }
}
