//! The start and the end of a session, and the detection of faulty replicas.

use super::device::{DeviceFailure, DeviceState};
use super::{Member, Output, Primary, Purpose, Stage};
use crate::wire::{Command, Open, Refusal, Reply};
use crate::{DiskError, Fault, Regions, ReplicaState};

/// The delay before a replica that refused to open is asked again.
pub(super) const REOPEN_MS: u64 = 200;
/// The pause after a disk error, in which the planner can drop the replica.
const DISK_PAUSE_MS: u64 = 1_000;
/// The multiple of `silent_ms` after which a connection is given up. A slow disk alone must not cause a reconnect.
const RECONNECT_FACTOR: u64 = 4;
/// The fraction of `absent_ms` that a resync target gets to reconnect. It is no copy yet, so I/O waits less for it.
const TARGET_ABSENCE_DIVISOR: u64 = 10;

impl Member {
    pub(super) fn is_intact(&self) -> bool {
        self.opened.as_ref().is_some_and(|opened| opened.intact)
    }
}

impl Refusal {
    /// Returns the reason to drop a replica that refuses so.
    pub(super) fn fault(&self) -> Option<Fault> {
        match self {
            Self::Closed | Self::Superseded => None,
            Self::Missing => Some(Fault::Missing),
            Self::Disk(DiskError::Full) => Some(Fault::DiskFull),
            Self::Disk(_) | Self::Invalid => Some(Fault::DiskError),
        }
    }
}

impl Primary {
    /// Ends the session. Answers to its requests are ignored from now on.
    pub(super) fn restart(&mut self) {
        for call in std::mem::take(&mut self.calls).into_values().rev() {
            match call.purpose {
                Purpose::Device { .. } if mutated!("no-resend") => {}
                Purpose::Device { tag, io } => self.queue.push_front((tag, io)),
                Purpose::Trailing { .. } if mutated!("forget-trailing") => {}
                Purpose::Trailing { regions, .. } => self.copies.copy_again(regions),
                Purpose::Digest(job) | Purpose::Fetch(job) | Purpose::Replace(job) => self.copies.put_back(&job),
                Purpose::Snapshot(id) => drop(self.snapshot_at_ms.remove(&id)),
                _ => {}
            }
        }
        self.copies.interrupt();
        self.checkpoints.interrupt();
        self.stage = Stage::Opening;
        let nodes = self.record.write_set().filter(|_| self.record.is_primary(&self.node));
        self.members = nodes
            .filter(|node| !self.candidates.contains_key(*node))
            .map(|node| Member {
                node: node.to_owned(),
                ..Member::default()
            })
            .collect();
        self.members.sort_by_key(|member| member.node != self.node);
    }

    /// Opens and pings the members, and notes those that take too long.
    pub(super) fn watch_members(&mut self) {
        for index in 0..self.members.len() {
            let Member {
                unanswered, heard_ms, ..
            } = self.members[index];
            if unanswered > 0 {
                if self.is_due(heard_ms + self.tuning.silent_ms) {
                    self.faults.insert(self.members[index].node.clone(), Fault::Unreachable);
                }
                self.watch_connection(index);
            } else if self.members[index].opened.is_none() {
                self.open(index);
            } else if self.is_due(heard_ms + self.tuning.ping_ms) {
                self.call(vec![index], Command::Ping, Purpose::Notice);
            }
        }
    }

    fn watch_connection(&mut self, index: usize) {
        let Some(silent_since_ms) = self.connected.get_mut(&self.members[index].node) else {
            return;
        };
        let since_ms = *silent_since_ms.get_or_insert(self.now_ms);
        if self.is_due(since_ms + self.tuning.silent_ms * RECONNECT_FACTOR) {
            let node = self.members[index].node.clone();
            self.connected.insert(node.clone(), None);
            self.outputs.push(Output::Reconnect { node });
        }
    }

    fn open(&mut self, index: usize) {
        let node = self.members[index].node.clone();
        let since_ms = *self.absent_since_ms.entry(node.clone()).or_insert(self.now_ms);
        let absent_ms = if self.lost_targets.contains(&node) {
            self.tuning.absent_ms / TARGET_ABSENCE_DIVISOR
        } else {
            self.tuning.absent_ms
        };
        if self.connected.contains_key(&node) && self.is_due(self.members[index].open_at_ms) {
            self.call(vec![index], Command::Open(self.open_command()), Purpose::Open);
        } else if self.is_due(since_ms + absent_ms) {
            self.faults.entry(node).or_insert(Fault::Unreachable);
        }
    }

    pub(super) fn open_command(&self) -> Open {
        let record = &self.record;
        Open {
            incarnation: record.incarnation.clone(),
            epoch: record.epoch,
            floor: record.floor,
            size_bytes: record.size_bytes,
            token: self.token,
            write_set: record
                .write_set()
                .map(|node| (node.to_owned(), record.replicas[node].instance))
                .collect(),
        }
    }

    /// A disk fault outlasts a successful retry, so that a disk that fails now and then is dropped too.
    pub(super) fn expire_disk_faults(&mut self) {
        if !self.faults.is_empty() && self.is_due(self.resume_at_ms + self.tuning.retry_ms) {
            self.faults.retain(|_, fault| *fault >= Fault::Unreachable);
        }
    }

    pub(super) fn heard_from(&mut self, index: usize) {
        self.note_progress(index);
        self.members[index].unanswered -= 1;
    }

    /// Restarts the timeout of a member that owes an answer.
    pub(super) fn note_progress(&mut self, index: usize) {
        let Some(member) = self.members.get_mut(index).filter(|member| member.unanswered > 0) else {
            return;
        };
        member.heard_ms = self.now_ms;
        if member.opened.is_some() {
            self.clear_absence(index);
        }
    }

    fn clear_absence(&mut self, index: usize) {
        let node = &self.members[index].node;
        self.absent_since_ms.remove(node);
        if self.faults.get(node) >= Some(&Fault::Unreachable) {
            self.faults.remove(node);
        }
    }

    pub(super) fn note_refusal(&mut self, index: usize, refusal: &Refusal) {
        if *refusal == Refusal::Superseded {
            return self.fail_device(DeviceFailure::Superseded);
        }
        let Some(fault) = refusal.fault() else { return };
        self.faults.insert(self.members[index].node.clone(), fault);
        self.resume_at_ms = self.now_ms + DISK_PAUSE_MS;
        // The only disk may never open again after a failed flush, and nothing can replace it.
        if fault == Fault::DiskError && self.has_live_device() && self.record.is_last_copy(&self.members[index].node) {
            self.fail_device(DeviceFailure::WritesLost);
        }
    }

    pub(super) fn opened(&mut self, index: usize, result: Result<Reply, Refusal>) {
        let member = &mut self.members[index];
        member.open_at_ms = self.now_ms + REOPEN_MS;
        let Some(placement) = self.record.replicas.get(&member.node) else {
            return;
        };
        let in_sync = placement.state == ReplicaState::InSync;
        member.is_rebooted = matches!(result, Ok(Reply::Rebooted(_)));
        match result {
            Ok(Reply::Opened(opened) | Reply::Rebooted(opened)) if opened.complete || !in_sync => {
                // The planner may promote a target that has joined at any moment, so it counts as in sync already.
                member.complete = in_sync || (opened.complete && opened.joined == placement.since);
                member.opened = Some(opened);
                self.clear_absence(index);
            }
            Ok(_) => self.note_refusal(index, &Refusal::Missing),
            Err(refusal) => self.note_refusal(index, &refusal),
        }
    }

    /// Decides which regions must be compared, once the whole write set is open.
    pub(super) fn finish_opening(&mut self) {
        if mutated!("drop-without-commit") && self.calls.is_empty() {
            self.members.retain(|member| !self.faults.contains_key(&member.node));
        }
        let open = self.members.iter().all(|member| member.opened.is_some());
        if !open || !self.members.iter().any(|member| member.complete) || !self.is_due(self.resume_at_ms) {
            return;
        }
        let complete = || self.members.iter().filter(|member| member.complete);
        if self.has_live_device() && !complete().any(Member::is_intact) && !mutated!("revive-device") {
            return self.fail_device(DeviceFailure::WritesLost);
        }
        self.equal &= complete().all(|member| self.history.is_kept_by(member));
        let mut marked = Regions::default();
        complete()
            .filter_map(|member| member.opened.as_ref())
            .for_each(|opened| marked.merge(&opened.marked));
        let unequal = !self.equal && complete().count() > 1 && !mutated!("skip-reconcile");
        self.plan_copies(marked, unequal);
        self.stage = Stage::Reconciling;
    }

    pub(super) fn activate(&mut self) {
        self.stage = Stage::Activating;
        let round = self.next_round();
        self.adopt_departures();
        for index in 0..self.members.len() {
            let complete = self.members[index].complete;
            let departures = self.history.departures.clone();
            let command = Command::Activate {
                complete,
                round,
                departures,
            };
            self.call(vec![index], command, Purpose::Activate);
        }
    }

    pub(super) fn activated(&mut self) {
        if self
            .calls
            .values()
            .any(|call| matches!(call.purpose, Purpose::Activate))
        {
            return;
        }
        self.stage = Stage::Serving;
        self.equal = true;
        self.members.iter_mut().for_each(|member| member.is_rebooted = false);
        self.history.confirm();
        if matches!(self.device, DeviceState::Attaching | DeviceState::Ready { .. }) {
            self.device = DeviceState::Ready {
                size_bytes: self.record.size_bytes,
            };
        }
    }
}
