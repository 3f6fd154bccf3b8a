//! Protection of a dropped replica whose writes the remaining ones lost in a rollback, or by the choice of an older
//! copy while it was absent.
//!
//! A replica confirms a stamp only after all complete replicas have stored it. So the volume never goes on without it
//! from an earlier stamp, unless the others were rolled back.

use super::Planner;
use crate::PrimaryReport;
use crate::ReplicaState::{Away, Diverged, InSync, Removing};

impl Planner<'_> {
    /// Sets aside the returned replicas that have confirmed more than the serving ones had when they parted.
    pub(super) fn keep_diverged(&mut self, primary: &PrimaryReport) {
        for node in self.old.nodes_in(Away) {
            let Some(report) = self.report_on_state(node) else {
                continue;
            };
            let (Some(replica), Some(confirmed)) = (&report.replica, report.confirmed) else {
                continue;
            };
            let placement = &self.old.replicas[node];
            let departure = primary.departures.iter().find(|left| left.instance == replica.instance);
            let is_ahead = departure.map(|departure| confirmed > departure.stamp);
            let has_diverged = if placement.since == self.old.floor && placement.instance != 0 {
                // Without a departure, it may have been built after the chosen copy was dropped.
                is_ahead.unwrap_or(true)
            } else {
                is_ahead == Some(true) && self.old.decided.is_none_or(|decided| confirmed.0 >= decided)
            };
            if has_diverged && !mutated!("overwrite-diverged") {
                self.admit(node, Diverged, replica);
            }
        }
    }

    /// Lets the images that the operator could not see keep their identity. A decision gives up only the others.
    pub(super) fn note_unseen(&mut self) {
        for (node, old) in self.old.replicas.iter().filter(|(_, old)| old.state != Removing) {
            let shown = self.report_since(node, self.old.epoch);
            if shown.is_none_or(|report| report.replica.is_none())
                && let Some(placement) = self.next.replicas.get_mut(node)
                && !mutated!("overwrite-unseen")
            {
                placement.instance = old.instance;
            }
        }
    }

    /// Returns true if a dropped replica cannot be a diverged one that has yet to show itself.
    pub(super) fn is_examined(&self, node: &str) -> bool {
        let unused = self.old.replicas[node].instance == 0;
        let shown = self
            .report_on_state(node)
            .is_some_and(|report| report.replica.is_some() || report.problem.is_none() || report.damaged || unused);
        shown || !self.exists(node) || mutated!("remove-unexamined")
    }

    /// Gives up the diverged replicas if the operator chose a copy that is serving. Its device then keeps running.
    pub(super) fn discard_diverged(&mut self, chosen: &str) -> bool {
        let applies = self.old.nodes_in(Diverged).next().is_some()
            && self.old.state_of(chosen) == Some(InSync)
            && self.primary_report().is_some_and(|primary| primary.serving);
        if applies {
            self.old.nodes_in(Diverged).for_each(|node| self.set_state(node, Away));
        }
        applies
    }
}
