//! Suspension of a volume that nothing reads or writes, so that it costs only disk space.
//!
//! A suspended volume has no thread, link or open file. It keeps its record and its last status, and resumes like one
//! in a new process when a record, an option, a primary's link or a repair needs it. Both changes hold the
//! assignment's turn.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use engenho_replication::Phase;
use parking_lot::MutexGuard;

use super::primary::Driver;
use super::repair::Scrub;
use super::{Volume, replica};
use crate::control::{Response, failed_to};

/// The time for which a volume keeps running after it was needed. The planner takes several steps in a row.
const LINGER: Duration = Duration::from_secs(3);

/// The last time at which the volume was needed. The assignment's turn protects it.
pub(super) struct NeededAt(pub Instant);

/// The assignment's turn, the replica and the primary.
type Locks<'a> = (
    MutexGuard<'a, NeededAt>,
    MutexGuard<'a, Option<replica::Machine>>,
    MutexGuard<'a, Driver>,
);

impl Volume {
    pub(super) fn is_suspended(&self) -> bool {
        self.suspended.load(SeqCst)
    }

    /// Returns whether only a deleted claim or snapshots keep the volume.
    pub(super) fn is_unused(&self) -> bool {
        let record = self.record();
        !record.attached && (self.options().is_kept || record.phase == Phase::Deleting)
    }

    /// Resumes the volume if it is suspended, and delays its next suspension.
    pub(crate) fn keep_running(self: &Arc<Self>) -> Response<()> {
        // A volume in use does not wait for the turn, which a slow disk can hold.
        if !self.is_unused() && !self.is_suspended() {
            return Ok(());
        }
        self.resume(&mut *self.turn(&self.assignment_turn)?)
    }

    /// [`Self::keep_running`] for the holder of the assignment's turn.
    pub(super) fn resume(self: &Arc<Self>, needed_at: &mut NeededAt) -> Response<()> {
        needed_at.0 = Instant::now();
        if !self.is_suspended() {
            return Ok(());
        }
        {
            let mut driver = self.primary.lock();
            driver
                .renew(&self.host.config.node)
                .map_err(failed_to("resume the volume"))?;
            self.inbox.reopen();
            self.suspended.store(false, SeqCst);
        }
        self.apply((*self.record()).clone());
        self.host.timer.wake_by(Instant::now());
        Ok(())
    }

    /// Returns the locks for a suspension if the volume is unused and has no work. Never waits for a disk or a peer.
    fn lock_if_suspendable(&self) -> Option<Locks<'_>> {
        if !self.is_unused() {
            return None;
        }
        let needed_at = self.assignment_turn.try_lock()?;
        // The record may have changed before the turn.
        if !self.is_unused() || needed_at.0.elapsed() < LINGER {
            return None;
        }
        let replica = self.replica.try_lock()?;
        let is_scrubbing = *self.scrub.lock() == Scrub::Running
            || self.record().pending_snapshot_scrub(&self.host.config.node).is_some();
        let is_copying = self.snapshot_copy.lock().has_work();
        if is_scrubbing || is_copying || !replica.as_ref().is_some_and(|machine| self.is_at_rest(machine)) {
            return None;
        }
        let driver = self.primary.lock();
        let is_idle =
            driver.device.is_none() && driver.machine.is_idle() && self.inbox.is_empty() && !self.has_caller();
        is_idle.then_some((needed_at, replica, driver))
    }

    pub(super) fn is_suspendable(&self) -> bool {
        self.lock_if_suspendable().is_some()
    }

    /// Suspends the volume if it is still suspendable. The timer must leave it alone meanwhile.
    pub(super) fn try_suspend(&self) {
        let Some((_turn, mut replica, mut driver)) = self.lock_if_suspendable() else {
            return;
        };
        self.suspended.store(true, SeqCst);
        driver.outgoing.clear();
        self.count_as_copying(&mut driver, false);
        drop(driver);
        self.review_incoming();
        replica::suspend(&mut replica);
        MutexGuard::unlock_fair(replica);
        self.inbox.close_and_wait();
    }
}
