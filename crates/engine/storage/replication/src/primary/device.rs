//! The device's life cycle, its I/O, and snapshot barriers between its writes.

use bytes::Bytes;

use super::{Output, Primary, Purpose};
use crate::record::identity;
use crate::regions::touched;
use crate::wire::Command;
use crate::{DiskError, Io, SnapshotState};

/// The state of the block device on the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DeviceState {
    None,
    /// A new or resumed device waits for its first session in this process.
    Attaching,
    /// The device may exist with this size. The state persists while I/O stalls.
    Ready {
        size_bytes: u64,
    },
    /// All I/O fails for good. The token must never be resumed.
    Failed(DeviceFailure),
}

/// The reason that a device's cached state no longer matches the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum DeviceFailure {
    #[error("the volume is no longer attached to this node")]
    Superseded,
    #[error("no replica is known to have the device's unflushed writes")]
    WritesLost,
}

/// A failed operation on a device. After a failed write, each block has its old or its new content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum IoError {
    #[error("the disk of the only replica is full")]
    NoSpace,
    #[error("no replica could carry out the operation")]
    Io,
    #[error("the range is empty, too long or outside the volume")]
    Invalid,
    #[error("the device has failed")]
    DeviceFailed,
}

impl Primary {
    /// Starts a new device with a random token, in place of any other. Create it once it is ready.
    pub fn attach(&mut self, token: u64) {
        if self.record.is_primary(&self.node) {
            self.replace_device(DeviceState::Attaching);
            self.token = token;
        } else {
            self.replace_device(DeviceState::Failed(DeviceFailure::Superseded));
        }
    }

    /// Forgets the device, and fails its unanswered I/O.
    pub fn detach(&mut self) {
        if self.device != DeviceState::None {
            self.replace_device(DeviceState::None);
        }
    }

    /// Returns the state of the device.
    pub fn device(&self) -> DeviceState {
        self.device
    }

    /// Queues an operation. The caller limits how many are unanswered.
    pub fn submit(&mut self, tag: u64, io: Io) {
        match self.device {
            DeviceState::None | DeviceState::Failed(_) => self.answer(tag, Err(IoError::DeviceFailed)),
            _ if !io.fits(crate::VOLUME_BYTES_MAX) => self.answer(tag, Err(IoError::Invalid)),
            _ => self.queue.push_back((tag, io)),
        }
    }

    /// Returns true if a device may rely on writes that are not flushed.
    pub(super) fn has_live_device(&self) -> bool {
        self.resumed || matches!(self.device, DeviceState::Ready { .. })
    }

    pub(super) fn fail_device(&mut self, failure: DeviceFailure) {
        if matches!(self.device, DeviceState::Attaching | DeviceState::Ready { .. }) {
            self.replace_device(DeviceState::Failed(failure));
        }
    }

    fn replace_device(&mut self, state: DeviceState) {
        self.restart();
        while let Some((tag, _)) = self.queue.pop_front() {
            self.answer(tag, Err(IoError::DeviceFailed));
        }
        self.device = state;
        self.resumed = false;
        self.equal = false;
        self.token = self.fresh_nonce();
    }

    fn answer(&mut self, tag: u64, result: Result<Bytes, IoError>) {
        self.outputs.push(Output::Done { tag, result });
    }

    pub(super) fn send_io(&mut self) {
        while let Some((tag, io)) = self.queue.pop_front() {
            if !io.fits(self.record.size_bytes) {
                self.answer(tag, Err(IoError::Invalid));
                continue;
            }
            if let Some((offset, length)) = io.changes() {
                let regions = touched(offset, length, self.tuning.region_bytes);
                if self.copies.locks(&regions) && !mutated!("copy-unlocked") {
                    return self.queue.push_front((tag, io));
                }
                self.checkpoints.note_written(regions);
            }
            match io {
                Io::Read { .. } => self.read_from(0, tag, io),
                _ => self.call_all(Command::Io(io.clone()), Purpose::Device { tag, io }),
            }
        }
    }

    /// Sends a read to the first complete member from the index `first` on.
    fn read_from(&mut self, first: usize, tag: u64, io: Io) {
        match (first..self.members.len()).find(|index| self.members[*index].complete || mutated!("read-target")) {
            Some(member) => self.call(vec![member], Command::Io(io.clone()), Purpose::Device { tag, io }),
            None => self.answer(tag, Err(IoError::Io)),
        }
    }

    pub(super) fn finish_io(&mut self, member: usize, tag: u64, io: Io, data: Option<Bytes>) {
        let Io::Read { offset, length } = io else {
            return self.answer(tag, Ok(Bytes::new()));
        };
        match data.filter(|data| data.len() as u64 == length) {
            Some(data) => self.answer(tag, Ok(data)),
            None => {
                self.copies.suspect(touched(offset, length, self.tuning.region_bytes));
                self.read_from(member + 1, tag, io);
            }
        }
    }

    /// Returns true if no other member is complete, or about to be.
    pub(super) fn is_only_copy(&self, member: usize) -> bool {
        self.select(|other| other.complete || other.joining) == [member]
    }

    /// Passes the error of the only copy to the device. A resync target may have carried out the write.
    pub(super) fn fail_write(&mut self, tag: u64, io: &Io, error: &DiskError) {
        if let Some((offset, length)) = io.changes() {
            self.copies
                .copy_again(touched(offset, length, self.tuning.region_bytes));
        }
        self.answer(
            tag,
            Err(if *error == DiskError::Full {
                IoError::NoSpace
            } else {
                IoError::Io
            }),
        );
        self.restart();
    }

    /// Sends a barrier for each pending snapshot. It has the same place among the writes on every connection.
    pub(super) fn take_snapshots(&mut self) {
        let pending = self
            .record
            .snapshots
            .iter()
            .filter(|(_, snapshot)| snapshot.state == SnapshotState::Pending);
        for (id, since) in pending
            .map(|(id, snapshot)| (id.clone(), snapshot.since))
            .collect::<Vec<_>>()
        {
            if self.is_due(self.snapshot_at_ms.get(&id).copied().unwrap_or(0)) {
                self.snapshot_at_ms.insert(id.clone(), u64::MAX);
                let cut = if mutated!("reuse-cut") {
                    1
                } else {
                    identity(self.fresh_nonce())
                };
                let holders = self.select(|member| member.complete || mutated!("snapshot-target"));
                self.call(
                    holders,
                    Command::Snapshot {
                        id: id.clone(),
                        since,
                        cut,
                    },
                    Purpose::Snapshot(id),
                );
            }
        }
    }
}
