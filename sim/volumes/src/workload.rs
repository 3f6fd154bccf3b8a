//! Devices and their I/O, checked against the history.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use engenho_replication::{DeviceState, Io, IoError};

use crate::Checked;
use crate::disk::{BLOCK_BYTES, blocks, to_bytes, to_values};
use crate::history::{NEVER, Writer};
use crate::world::{NAMES, World};

const UNANSWERED_MAX: usize = 8;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Read,
    Write,
    Discard,
    Flush,
}

pub(crate) struct Operation {
    pub io: Io,
    blocks: Range<usize>,
    /// Whether a later device was ready when this was submitted.
    fenced: bool,
    losses_before: u64,
}

pub(crate) struct Device {
    pub token: u64,
    pub blocks: usize,
    /// The operations in flight, by the moment of their submission.
    pub unanswered: BTreeMap<u32, Operation>,
    writer: Writer,
}

impl World {
    /// Counts the events on all disks that can justify the failure of a device.
    pub(crate) fn losses(&self) -> u64 {
        self.nodes.iter().map(|node| node.disk.medium().losses).sum()
    }

    /// Attaches or detaches as the node's record says. Returns true if it did either.
    pub(crate) fn manage_device(&mut self, node: usize) -> bool {
        let losses = self.losses();
        let machine = &mut self.nodes[node];
        let Some(process) = &mut machine.process else {
            return false;
        };
        let wanted = machine.record.attached && machine.record.is_primary(NAMES[node]);
        match process.primary.device() {
            DeviceState::None | DeviceState::Failed(_) if wanted && machine.device.is_none() => {
                machine.losses_seen = losses;
                process.token = self.rng.u64(..);
                process.primary.attach(process.token);
            }
            DeviceState::Ready { .. } if !wanted => {
                machine.device = None;
                process.primary.unmark();
                process.primary.detach();
            }
            _ => return false,
        }
        true
    }

    pub(crate) fn observe_device(&mut self, node: usize) -> Checked {
        let disturbed = self.corrupted || self.losses() > self.nodes[node].losses_seen;
        let machine = &mut self.nodes[node];
        let Some(process) = &machine.process else { return Ok(()) };
        match (process.primary.device(), &mut machine.device) {
            (DeviceState::Ready { size_bytes }, Some(device)) => device.blocks = blocks(0, size_bytes).end,
            (DeviceState::Ready { size_bytes }, None) => {
                let writer = (machine.record.epoch, self.history.next_moment());
                trace!(self, "{} creates the device {writer:?}", NAMES[node]);
                machine.device = Some(Device {
                    token: process.token,
                    blocks: blocks(0, size_bytes).end,
                    unanswered: BTreeMap::new(),
                    writer,
                });
                self.newest_writer = self.newest_writer.max(writer);
                self.count("devices attached");
            }
            (DeviceState::Failed(failure), Some(device)) => {
                ensure!(
                    disturbed || device.writer.0 < self.control.fenced_below,
                    Liveness,
                    "a device failed without a cause: {failure}"
                );
                trace!(self, "{} loses its device: {failure}", NAMES[node]);
                machine.device = None;
                self.count("devices failed");
            }
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn submit_random(&mut self, node: usize) -> Checked {
        let Some(size) = self.nodes[node].device.as_ref().map(|device| device.blocks) else {
            return Ok(());
        };
        for _ in 0..self.rng.u8(1..=3) {
            let start = self.rng.usize(0..size);
            let (short, long) = (
                start..size.min(start + self.rng.usize(1..=3)),
                start..size.min(start + 12),
            );
            match self.rng.u8(0..12) {
                0..5 => self.submit(node, Kind::Write, short),
                5 => self.submit(node, Kind::Discard, short),
                6..8 => self.submit(node, Kind::Flush, 0..0),
                _ => self.submit(node, Kind::Read, long),
            }
        }
        self.poll(node)
    }

    /// Submits an operation, unless it overlaps one in flight: a block device promises no order for those.
    pub(crate) fn submit(&mut self, node: usize, kind: Kind, blocks: Range<usize>) {
        let losses_before = self.losses();
        let machine = &mut self.nodes[node];
        let Some(device) = &mut machine.device else { return };
        let overlaps = |other: &Operation| other.blocks.start < blocks.end && blocks.start < other.blocks.end;
        if device.unanswered.len() >= UNANSWERED_MAX || device.unanswered.values().any(overlaps) {
            return;
        }
        let moment = self.history.next_moment();
        let (offset, length) = (blocks.start as u64 * BLOCK_BYTES, blocks.len() as u64 * BLOCK_BYTES);
        let (io, value) = match kind {
            Kind::Read => (Io::Read { offset, length }, None),
            Kind::Write => (
                Io::Write {
                    offset,
                    data: to_bytes(&vec![moment; blocks.len()]),
                },
                Some(moment),
            ),
            Kind::Discard => (Io::Discard { offset, length }, Some(0)),
            Kind::Flush => (Io::Flush, None),
        };
        if let Some(value) = value {
            blocks
                .clone()
                .for_each(|block| self.history.submit(device.writer, block, value, moment));
        }
        trace!(self, "{} submits {moment}: {blocks:?} {io:?}", NAMES[node]);
        if let Some(process) = &mut machine.process {
            process.primary.submit(u64::from(moment), io.clone());
        }
        device.unanswered.insert(
            moment,
            Operation {
                io,
                blocks,
                losses_before,
                fenced: device.writer < self.newest_writer,
            },
        );
        self.poll_within(node, 1);
    }

    pub(crate) fn complete(&mut self, node: usize, moment: u32, result: Result<Bytes, IoError>) -> Checked {
        let Some(device) = &mut self.nodes[node].device else {
            return Ok(());
        };
        trace!(self, "{} completes {moment}: {result:?}", NAMES[node]);
        let operation = device.unanswered.remove(&moment).expect("an operation completes once");
        let writer = device.writer;
        let Ok(data) = result else {
            let justified = match result {
                Err(IoError::NoSpace) => self.nodes.iter().any(|node| node.disk.medium().was_full),
                Err(IoError::Io) => self.corrupted,
                _ => result == Err(IoError::DeviceFailed),
            };
            ensure!(justified, Liveness, "operation {moment} ended with {result:?}");
            self.count("operations failed");
            return Ok(());
        };
        self.count("operations acknowledged");
        if let Io::Read { .. } = operation.io {
            for (block, value) in operation.blocks.clone().zip(to_values(&data)) {
                ensure!(
                    self.history.allows(writer, block, value, NEVER),
                    Reads,
                    "operation {moment} read {value} from block {block}"
                );
                // A device relies on a value that it has read as on one that it wrote.
                self.history.submit(writer, block, value, moment);
            }
        } else {
            self.nodes[node].losses_seen = operation.losses_before;
            ensure!(
                !operation.fenced,
                SingleWriter,
                "operation {moment} was acknowledged on {}",
                NAMES[node]
            );
        }
        operation
            .blocks
            .for_each(|block| self.history.acknowledge(block, moment));
        if operation.io == Io::Flush {
            self.history.flush(writer, moment);
            self.check_durability()?;
        }
        Ok(())
    }
}
