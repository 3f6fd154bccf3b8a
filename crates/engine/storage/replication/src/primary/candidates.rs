//! New resync targets, which stay out of the session until they answer. An unreachable one therefore stalls no I/O.
//!
//! Any other member of the write set may have joined already, and the planner could promote it at any moment.

use super::session::REOPEN_MS;
use super::{Output, Primary, Stage};
use crate::wire::{Command, Refusal};
use crate::{Fault, Record, ReplicaState, Request, Response};

/// A resync target that no session has opened.
#[derive(Clone, Default, Hash)]
pub(super) struct Candidate {
    /// The time at which it counts as unreachable.
    due_ms: Option<u64>,
    /// The ID of the request that it has yet to answer.
    pub asked: Option<u64>,
    ask_at_ms: u64,
}

impl Primary {
    /// Finds the candidates of a new epoch. Call it before the session of the `previous` one ends.
    pub(super) fn review_candidates(&mut self, previous: &Record) {
        let record = &self.record;
        let mut earlier = std::mem::take(&mut self.candidates);
        for node in record.nodes_in(ReplicaState::Syncing) {
            // A session of the previous epoch shows that no earlier process has served this one.
            let is_new = record.replicas[node].since == record.epoch && self.stage == Stage::Serving;
            // No other primary can have come in between.
            let follows = record.epoch == previous.revision + 1;
            let candidate = earlier.remove(node).filter(|_| follows);
            if record.is_primary(&self.node) && (is_new || candidate.is_some() || mutated!("skip-joined-target")) {
                let due_ms = candidate.and_then(|candidate| candidate.due_ms);
                let candidate = Candidate {
                    due_ms,
                    ..Candidate::default()
                };
                self.candidates.insert(node.to_owned(), candidate);
            }
        }
    }

    /// Asks the candidates to open their images, which also tests their disks, and notes those that take too long.
    pub(super) fn watch_candidates(&mut self) {
        let mut candidates = std::mem::take(&mut self.candidates);
        for (node, candidate) in &mut candidates {
            let due_ms = *candidate.due_ms.get_or_insert(self.now_ms + self.tuning.absent_ms);
            let patience_ms = candidate.asked.map_or(0, |_| self.tuning.silent_ms);
            if self.is_due(due_ms + patience_ms) && !self.faults.contains_key(node) {
                self.faults.insert(node.clone(), Fault::Unreachable);
                let reconnect = candidate.asked.map(|_| Output::Reconnect { node: node.clone() });
                self.outputs.extend(reconnect);
            }
            if candidate.asked.is_none() && self.connected.contains_key(node) && self.is_due(candidate.ask_at_ms) {
                self.last_id += 1;
                candidate.asked = Some(self.last_id);
                let request = Request {
                    id: self.last_id,
                    command: Command::Open(self.open_command()),
                };
                self.outputs.push(Output::Send {
                    to: node.clone(),
                    request,
                });
            }
        }
        self.candidates = candidates;
    }

    /// Takes a response of a node outside the session, and starts a session with a candidate that has opened.
    pub(super) fn hear_candidate(&mut self, node: &str, response: &Response) {
        let Some(candidate) = self.candidates.get_mut(node) else {
            return;
        };
        if candidate.asked.take_if(|id| *id == response.id).is_none() {
            return;
        }
        candidate.ask_at_ms = self.now_ms + REOPEN_MS;
        match &response.result {
            Ok(_) => {
                self.candidates.remove(node);
                self.faults.remove(node);
                self.restart();
            }
            Err(Refusal::Superseded) => self.fail_device(super::DeviceFailure::Superseded),
            Err(refusal) => self
                .faults
                .extend(refusal.fault().map(|fault| (node.to_owned(), fault))),
        }
    }
}
