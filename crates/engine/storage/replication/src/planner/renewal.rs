//! Renewal of the epoch after writes, so that the cluster knows of them when no replica can tell.
//!
//! The record holds the last epoch that was served, and a copy from an earlier one is refused. A machine that returns
//! from a VM snapshot therefore cannot take over, while one that only rebooted can.

use super::Planner;
use crate::PrimaryReport;
use crate::ReplicaState::{Away, InSync};

/// The fraction of `rebuild_after_ms` between renewals. Each costs a session, and about ten writes to the store.
const INTERVAL_DIVISOR: u64 = 2;

impl Planner<'_> {
    /// Starts a new epoch if this one has had writes, and is old enough or has lost its device.
    pub(super) fn renew_epoch(&mut self, primary: &PrimaryReport) {
        let old = self.old;
        // A resync is not interrupted, and the decision on a diverged copy must name the current epoch.
        let is_steady = self.next.replicas == old.replicas
            && primary.faults.is_empty()
            && old.replicas.values().all(|one| matches!(one.state, InSync | Away));
        let is_written = old.in_sync().any(|node| {
            self.report_on_state(node)
                .is_some_and(|report| report.confirmed == Some((old.epoch, 0)))
        });
        if self.wanted() == 1 || !is_steady || !is_written || mutated!("never-renew") {
            return;
        }
        let interval_ms = self.cluster.rebuild_after_ms / INTERVAL_DIVISOR;
        let renewed_ms = old.in_sync().map(|node| old.replicas[node].since_ms).min();
        // A clock that jumps back must not delay it.
        let renewed_ms = renewed_ms.filter(|ms| *ms <= self.cluster.now_ms && self.wish.attached.is_some());
        if renewed_ms.is_some_and(|ms| !self.has_passed(ms, interval_ms)) {
            return;
        }
        self.next.epoch = self.next.revision;
        for placement in self.next.replicas.values_mut().filter(|one| one.state == InSync) {
            placement.since_ms = self.cluster.now_ms;
        }
    }
}
