//! Detection of replicas, and of a primary, that were put back to an earlier state.
//!
//! A mark is cleared only after every complete replica has stored a stamp behind the write. So a replica either has a
//! stamp before the confirmed one, or differs from the others only in regions that are still marked.

use std::collections::BTreeMap;

use super::device::{DeviceFailure, DeviceState};
use super::{Member, Primary};
use crate::Fault;
use crate::metadata::{Departure, Stamp};

/// The primary's knowledge of the replicas' progress.
#[derive(Clone, Default, Hash)]
pub(super) struct History {
    /// The last stamp that was sent.
    pub stamp: Stamp,
    /// The ID of the last change that was sent.
    pub written: u64,
    /// The departures of the last activation.
    pub departures: Vec<Departure>,
    confirmed: Stamp,
    /// The ID of the last change that each node has answered.
    answered: BTreeMap<String, u64>,
}

impl History {
    pub(crate) fn confirm(&mut self) {
        self.confirmed = self.stamp;
    }

    pub(crate) fn note_answer(&mut self, node: &str, id: u64) {
        match self.answered.get_mut(node) {
            Some(last) => *last = id,
            None => drop(self.answered.insert(node.to_owned(), id)),
        }
    }

    /// Returns true if the member is known to have every change that it has answered.
    pub(crate) fn is_kept_by(&self, member: &Member) -> bool {
        let applied = member.opened.as_ref().map(|opened| &opened.applied);
        member.is_intact() && (applied >= self.answered.get(&member.node) || mutated!("trust-answers"))
    }
}

impl Primary {
    /// Starts a round, unless no other machine could witness it.
    pub(super) fn next_round(&mut self) -> u64 {
        let stored = self
            .members
            .iter()
            .filter_map(|member| Some(member.opened.as_ref()?.stamp.1));
        let witnessed = self.members.iter().any(|member| member.node != self.node);
        let round = stored
            .fold(self.history.stamp.1, u64::max)
            .saturating_add(witnessed.into());
        self.history.stamp = (self.record.epoch, round);
        round
    }

    /// Takes the departures from the replica that got furthest, whose writes all others have after reconciling.
    pub(super) fn adopt_departures(&mut self) {
        let complete = self.members.iter().filter(|member| member.complete);
        let opened = complete.filter_map(|member| member.opened.as_ref());
        if let Some(furthest) = opened.max_by_key(|opened| opened.stamp) {
            self.history.departures = furthest.departures.clone();
        }
    }

    /// Closes the members that were rolled back, and fails the device if this machine was, with its memory.
    pub(super) fn refuse_rolled_back(&mut self) {
        let (history, mut overtaken) = (&mut self.history, false);
        let complete = self.members.iter().filter(|member| member.complete);
        for opened in complete.filter_map(|member| member.opened.as_ref()) {
            history.confirmed = history.confirmed.max(opened.confirmed);
            overtaken |= (opened.stamp, opened.applied) > (history.stamp, history.written);
        }
        if overtaken && matches!(self.device, DeviceState::Ready { .. }) && !mutated!("keep-rolled-back-device") {
            return self.fail_device(DeviceFailure::Superseded);
        }
        let least = history.confirmed.max((self.record.served, 0));
        for member in self.members.iter_mut().filter(|member| member.complete) {
            if member.opened.take_if(|opened| opened.stamp < least).is_some() {
                member.complete = false;
                self.faults.insert(member.node.clone(), Fault::RolledBack);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Record, Tuning};

    #[test]
    fn stamps_of_an_earlier_volume_with_the_same_name_are_forgotten() {
        let mut primary = Primary::new("a", 1, None, Tuning::default());
        for origin in [1, 2] {
            primary.apply(&Record {
                origin,
                revision: origin,
                epoch: origin,
                ..Record::default()
            });
            assert_eq!(primary.history.confirmed, (0, 0));
            primary.next_round();
            primary.history.confirm();
        }
    }
}
