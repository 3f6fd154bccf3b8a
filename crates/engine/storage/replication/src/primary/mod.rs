//! The primary's state machine: its inputs, its outputs and the requests in flight.
//!
//! Work proceeds in sessions. A session opens the whole write set, makes the complete replicas equal, activates them
//! and then serves. Any disturbance ends it, and the next one sends the unanswered I/O again, in order, to all.

mod candidates;
mod checkpoint;
mod copy;
pub(crate) mod device;
mod rollback;
mod session;
#[cfg(test)]
mod tests;
mod trailing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use crate::wire::{Command, Opened, Refusal, Reply};
use crate::{DiskError, Fault, Io, PrimaryReport, Record, ReplicaState, Request, Response, Tuning};
use candidates::Candidate;
use checkpoint::Checkpoints;
use copy::{Copies, Job};
use device::{DeviceFailure, DeviceState, IoError};
use rollback::History;

/// An action for the driver. Carry them out in order.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Output {
    Send {
        to: String,
        request: Request,
    },
    /// Completes the I/O with this tag. Only a read has data.
    Done {
        tag: u64,
        result: Result<Bytes, IoError>,
    },
    /// Closes a silent connection and dials again. It may be ignored for the local replica.
    Reconnect {
        node: String,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Stage {
    Opening,
    Reconciling,
    Activating,
    Serving,
}

/// A replica of the write set, during one session.
#[derive(Clone, Default, Hash)]
struct Member {
    node: String,
    opened: Option<Box<Opened>>,
    /// Whether it has all flushed data. Otherwise it is the target of a resync.
    complete: bool,
    /// Whether it has been in no session since its host booted.
    is_rebooted: bool,
    /// Whether it was told that its resync has ended.
    joining: bool,
    /// Whether a message to or from it took long enough to show progress.
    is_slow: bool,
    unanswered: usize,
    /// The time at which it last answered or made progress, or began to owe an answer.
    heard_ms: u64,
    open_at_ms: u64,
}

/// One command, sent to one or more members.
#[derive(Clone, Hash)]
struct Call {
    purpose: Purpose,
    waiting: Vec<usize>,
    /// The replies with content, by member.
    replies: Vec<(usize, Reply)>,
}

#[derive(Clone, Hash)]
enum Purpose {
    Open,
    Activate,
    Device {
        tag: u64,
        io: Io,
    },
    /// A device's change or flush that is acknowledged, and that only silent resync targets have yet to answer.
    Trailing {
        regions: Range<u64>,
        bytes: u64,
    },
    CheckpointFlush,
    Survey,
    Digest(Job),
    Fetch(Job),
    Replace(Job),
    Join,
    Snapshot(String),
    /// Only a failure matters.
    Notice,
}

/// The writer of a volume. It is inert while the record names another node, and it never blocks.
#[derive(Clone, Hash)]
pub struct Primary {
    node: String,
    tuning: Tuning,
    record: Record,
    nonce: u64,
    /// The identity of the device, or of this writer while there is none.
    token: u64,
    device: DeviceState,
    /// Whether the device was created by an earlier process.
    resumed: bool,
    queue: VecDeque<(u64, Io)>,
    stage: Stage,
    /// Whether the intact replicas differ only by the I/O in `queue` and `calls`.
    equal: bool,
    /// The write set without the candidates, with the local replica first.
    members: Vec<Member>,
    candidates: BTreeMap<String, Candidate>,
    /// The connections, each with the time since which it has owed a response, across sessions.
    connected: BTreeMap<String, Option<u64>>,
    absent_since_ms: BTreeMap<String, u64>,
    /// The resync targets that have lost a connection in this epoch.
    lost_targets: BTreeSet<String>,
    /// The nodes that have announced their stop on their last connection.
    stopping: BTreeSet<String>,
    faults: BTreeMap<String, Fault>,
    /// The end of the pause after a disk error.
    resume_at_ms: u64,
    calls: BTreeMap<u64, Call>,
    last_id: u64,
    copies: Copies,
    checkpoints: Checkpoints,
    history: History,
    snapshot_at_ms: BTreeMap<String, u64>,
    inbox: Vec<(usize, Response)>,
    outputs: Vec<Output>,
    now_ms: u64,
    wake_at_ms: u64,
}

impl Primary {
    /// Creates the state machine. `nonce` is random. `resumed` is the token of a device that outlived the last process
    /// and has not failed.
    pub fn new(node: &str, nonce: u64, resumed: Option<u64>, tuning: Tuning) -> Self {
        Self {
            node: node.to_owned(),
            tuning,
            record: Record::default(),
            nonce,
            token: resumed.unwrap_or(nonce),
            device: resumed.map_or(DeviceState::None, |_| DeviceState::Attaching),
            resumed: resumed.is_some(),
            queue: VecDeque::new(),
            stage: Stage::Opening,
            equal: false,
            members: Vec::new(),
            candidates: BTreeMap::new(),
            connected: BTreeMap::new(),
            absent_since_ms: BTreeMap::new(),
            lost_targets: BTreeSet::new(),
            stopping: BTreeSet::new(),
            faults: BTreeMap::new(),
            resume_at_ms: 0,
            calls: BTreeMap::new(),
            last_id: 0,
            copies: Copies::default(),
            checkpoints: Checkpoints::default(),
            history: History::default(),
            snapshot_at_ms: BTreeMap::new(),
            inbox: Vec::new(),
            outputs: Vec::new(),
            now_ms: 0,
            wake_at_ms: 0,
        }
    }

    /// Adopts a record that the node has stored durably. An older one than before is ignored.
    pub fn apply(&mut self, record: &Record) {
        if !record.supersedes(&self.record) {
            return;
        }
        let previous = std::mem::replace(&mut self.record, record.clone());
        self.snapshot_at_ms.retain(|id, _| record.awaits_snapshot(id));
        if record.replicas.len() < previous.replicas.len() {
            self.checkpoints.request();
        }
        if record.epoch == previous.epoch && record.incarnation == previous.incarnation {
            return;
        }
        if (record.origin, record.floor) != (previous.origin, previous.floor) {
            self.history = History::default();
        }
        self.faults.clear();
        self.lost_targets.clear();
        self.stopping
            .retain(|node| record.is_primary(&self.node) && record.write_set().any(|other| other == node));
        self.resume_at_ms = 0;
        self.review_candidates(&previous);
        self.restart();
        self.absent_since_ms
            .retain(|node, _| self.members.iter().any(|member| member.node == *node));
        if !record.is_primary(&self.node) {
            self.fail_device(DeviceFailure::Superseded);
            self.copies = Copies::default();
        }
    }

    /// Notes a new connection to a node. Responses from an earlier one may be dropped.
    pub fn connected(&mut self, node: &str) {
        self.disconnected(node);
        self.stopping.remove(node);
        self.connected.insert(node.to_owned(), None);
    }

    /// Notes the loss of the connection to a node.
    pub fn disconnected(&mut self, node: &str) {
        if let Some(candidate) = self.candidates.get_mut(node) {
            candidate.asked = None;
        }
        if self.connected.remove(node).is_some() && self.index_of(node).is_some() {
            if self.record.state_of(node) == Some(ReplicaState::Syncing) {
                self.lost_targets.insert(node.to_owned());
            }
            self.restart();
        }
    }

    /// Takes a response of the authenticated node.
    pub fn receive(&mut self, node: &str, response: Response) {
        if let Some(silent_since_ms) = self.connected.get_mut(node) {
            *silent_since_ms = None;
        }
        let Some(member) = self.index_of(node) else {
            return self.hear_candidate(node, &response);
        };
        match (response.id, &response.result) {
            (0, Err(Refusal::Closed)) if !mutated!("ignore-stop") => _ = self.stopping.insert(node.to_owned()),
            (0, Ok(Reply::Regions(damaged))) => {
                let count = self.record.size_bytes.div_ceil(self.tuning.region_bytes);
                self.copies.suspect(damaged.iter().take_while(|region| *region < count));
            }
            (id, _) => {
                self.members[member].is_slow |= id == 0;
                self.inbox.push((member, response));
            }
        }
    }

    /// Does all work that is due, and returns the actions. Call it after any input, with a monotonic time.
    pub fn poll(&mut self, now_ms: u64) -> Vec<Output> {
        self.now_ms = now_ms;
        self.wake_at_ms = now_ms + self.tuning.ping_ms;
        for (member, response) in std::mem::take(&mut self.inbox) {
            self.dispatch(member, response);
        }
        if self.stage == Stage::Opening {
            self.refuse_rolled_back();
            self.finish_opening();
        }
        if self.stage == Stage::Reconciling {
            self.reconcile();
        }
        if self.stage == Stage::Serving {
            // I/O comes first: the replicas are equal only behind the writes that the last session left unanswered.
            self.send_io();
            self.leave_silent_targets_behind();
            self.take_snapshots();
            self.copy();
            self.checkpoint();
            self.expire_disk_faults();
        }
        self.watch_members();
        self.watch_candidates();
        std::mem::take(&mut self.outputs)
    }

    /// Returns how long after the last poll the next one is due, if no input arrives.
    pub fn poll_after_ms(&self) -> u64 {
        self.wake_at_ms - self.now_ms
    }

    /// Returns the primary's part of the node's report.
    pub fn report(&self) -> Option<PrimaryReport> {
        let answering = self.members.iter().filter(|member| member.complete);
        let rebooted = answering.clone().filter(|member| member.is_rebooted);
        let mut faults = self.faults.clone();
        for node in &self.stopping {
            let fault = faults.entry(node.clone()).or_insert(Fault::Unreachable);
            *fault = (*fault).max(Fault::Unreachable);
        }
        self.record.is_primary(&self.node).then(|| PrimaryReport {
            epoch: self.record.epoch,
            serving: self.stage == Stage::Serving,
            answering: answering.map(|member| member.node.clone()).collect(),
            rebooted: rebooted.map(|member| member.node.clone()).collect(),
            faults,
            departures: self.history.departures.clone(),
            verdict: self.copies.verdict(),
            unreadable_at: self
                .copies
                .blocking_region()
                .map(|region| region * self.tuning.region_bytes),
        })
    }

    /// Returns true if the time has come, and otherwise asks for a poll at that time.
    fn is_due(&mut self, at_ms: u64) -> bool {
        if at_ms > self.now_ms {
            self.wake_at_ms = self.wake_at_ms.min(at_ms);
        }
        at_ms <= self.now_ms
    }

    fn fresh_nonce(&mut self) -> u64 {
        self.nonce = self.nonce.wrapping_add(1);
        self.nonce
    }

    fn index_of(&self, node: &str) -> Option<usize> {
        self.members.iter().position(|member| member.node == node)
    }

    fn select(&self, test: impl Fn(&Member) -> bool) -> Vec<usize> {
        (0..self.members.len())
            .filter(|index| test(&self.members[*index]))
            .collect()
    }

    fn call_all(&mut self, command: Command, purpose: Purpose) {
        self.call(self.select(|_| true), command, purpose);
    }

    fn call(&mut self, waiting: Vec<usize>, command: Command, purpose: Purpose) {
        self.last_id += 1;
        if matches!(
            purpose,
            Purpose::Activate | Purpose::Device { .. } | Purpose::Replace(_)
        ) {
            self.history.written = self.last_id;
        }
        for index in &waiting {
            let member = &mut self.members[*index];
            if member.unanswered == 0 {
                member.heard_ms = self.now_ms;
            }
            member.unanswered += 1;
            let request = Request {
                id: self.last_id,
                command: command.clone(),
            };
            self.outputs.push(Output::Send {
                to: member.node.clone(),
                request,
            });
        }
        self.calls.insert(
            self.last_id,
            Call {
                purpose,
                waiting,
                replies: Vec::new(),
            },
        );
    }

    fn dispatch(&mut self, member: usize, Response { id, result }: Response) {
        if !self.calls.get(&id).is_some_and(|call| call.waiting.contains(&member)) {
            // On a slow link, this session's requests can wait long behind those of the last one.
            return self.note_progress(member);
        }
        let Some(mut call) = self.calls.remove(&id) else { return };
        call.waiting.retain(|waiting| *waiting != member);
        self.heard_from(member);
        match (result, &call.purpose) {
            (result, Purpose::Open) => return self.opened(member, result),
            (Ok(Reply::Done), Purpose::Replace(_)) if self.members[member].complete => {}
            (
                Ok(Reply::Done),
                Purpose::Activate | Purpose::Device { .. } | Purpose::Trailing { .. } | Purpose::Replace(_),
            ) => self.history.note_answer(&self.members[member].node, id),
            (Ok(Reply::Done), _) => {}
            (Ok(reply), _) => call.replies.push((member, reply)),
            // These change nothing, and their handlers notice the missing reply.
            (
                Err(Refusal::Disk(_) | Refusal::Invalid),
                Purpose::Digest(_)
                | Purpose::Fetch(_)
                | Purpose::Snapshot(_)
                | Purpose::Device {
                    io: Io::Read { .. }, ..
                },
            ) => {}
            (Err(Refusal::Disk(DiskError::Full)), _) if mutated!("ignore-full-disk") => {}
            (Err(Refusal::Disk(error)), Purpose::Device { tag, io })
                if *io != Io::Flush && self.is_only_copy(member) =>
            {
                return self.fail_write(*tag, io, &error);
            }
            (Err(refusal), _) => {
                self.calls.insert(id, call);
                self.note_refusal(member, &refusal);
                return self.restart();
            }
        }
        if mutated!("first-answer-wins") && matches!(call.purpose, Purpose::Device { .. }) {
            std::mem::take(&mut call.waiting)
                .into_iter()
                .for_each(|other| self.heard_from(other));
        }
        if call.waiting.is_empty() {
            self.finish(member, call);
        } else {
            self.calls.insert(id, call);
        }
    }

    /// Handles a call that all members have answered, `last` at the end.
    fn finish(
        &mut self,
        last: usize,
        Call {
            purpose, mut replies, ..
        }: Call,
    ) {
        replies.sort_by_key(|(member, _)| *member);
        let data = match replies.first() {
            Some((_, Reply::Data(data))) => Some(data.clone()),
            _ => None,
        };
        match purpose {
            Purpose::Open | Purpose::Trailing { .. } | Purpose::Notice => {}
            Purpose::Activate => self.activated(),
            Purpose::Device { tag, io } => self.finish_io(last, tag, io, data),
            Purpose::CheckpointFlush => self.finish_checkpoint(),
            Purpose::Survey => self.surveyed(&replies),
            Purpose::Digest(job) => self.compare(job, &replies),
            Purpose::Fetch(job) => self.fetched(job, data, &replies),
            Purpose::Replace(job) => self.replaced(&job),
            Purpose::Join => self.joined(last),
            Purpose::Snapshot(id) => drop(self.snapshot_at_ms.insert(id, self.now_ms + self.tuning.retry_ms)),
        }
    }
}
