//! Suspension of a volume that nothing reads or writes, so that it costs only disk space.
//!
//! A suspended volume has no thread, link or open file. It keeps its record and its last status, and resumes like one
//! in a new process when a record, an option, a primary's link or a repair needs it. Both changes hold the
//! assignment's turn.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use engenho_replication::Phase;
use foundation::task::Thread;
use parking_lot::MutexGuard;

use super::repair::Scrub;
use super::{Volume, replica};
use crate::control::{Response, failed_to};

/// The time for which a volume keeps running after it was needed. The planner takes several steps in a row.
const LINGER: Duration = Duration::from_secs(3);

/// The state of a volume's threads, which the assignment's turn protects.
#[derive(Default)]
pub(super) struct Threads {
    replica: Option<JoinHandle<()>>,
    needed_at: Option<Instant>,
}

impl Volume {
    pub(super) fn is_suspended(&self) -> bool {
        self.suspended.load(SeqCst)
    }

    /// Returns whether only a deleted claim or snapshots keep the volume.
    fn is_unused(&self) -> bool {
        let record = self.record();
        !record.attached && (self.options().is_kept || record.phase == Phase::Deleting)
    }

    pub(super) fn start_threads(self: &Arc<Self>, threads: &mut Threads) -> io::Result<()> {
        threads.needed_at = Some(Instant::now());
        let volume = self.clone();
        threads.replica = Some(Thread::critical("volume replica").spawn(move || volume.run_replica())?);
        self.spawn("volume timer", Self::run_timer)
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
    pub(super) fn resume(self: &Arc<Self>, threads: &mut Threads) -> Response<()> {
        threads.needed_at = Some(Instant::now());
        if !self.is_suspended() {
            return Ok(());
        }
        {
            let mut driver = self.primary.lock();
            driver
                .renew(&self.host.config.node)
                .map_err(failed_to("resume the volume"))?;
            self.suspended.store(false, SeqCst);
        }
        self.apply((*self.record()).clone());
        self.start_threads(threads).map_err(|error| {
            self.suspended.store(true, SeqCst);
            self.primary.lock().outgoing.clear();
            self.join_replica_thread(threads);
            replica::close(&mut self.replica.lock());
            failed_to("resume the volume")(error)
        })
    }

    /// Suspends the volume if it is unused and has no work. Only the timer calls it, and must end if it returns true.
    pub(super) fn try_suspend(&self) -> bool {
        if !self.is_unused() {
            return false;
        }
        let Some(mut threads) = self.assignment_turn.try_lock() else {
            return false;
        };
        if !self.is_unused() || threads.needed_at.is_some_and(|at| at.elapsed() < LINGER) {
            return false;
        }
        let Some(mut replica) = self.replica.try_lock() else {
            return false;
        };
        let is_scrubbing = *self.scrub.lock() == Scrub::Running
            || self.record().pending_snapshot_scrub(&self.host.config.node).is_some();
        let is_copying = self.snapshot_copy.lock().has_work();
        if is_scrubbing || is_copying || !replica.as_ref().is_some_and(|machine| self.is_at_rest(machine)) {
            return false;
        }
        {
            let mut driver = self.primary.lock();
            if driver.device.is_some() || !driver.machine.is_idle() || !self.inbox.is_empty() || self.has_caller() {
                return false;
            }
            self.suspended.store(true, SeqCst);
            driver.outgoing.clear();
        }
        self.review_incoming();
        replica::suspend(&mut replica);
        MutexGuard::unlock_fair(replica);
        self.join_replica_thread(&mut threads);
        true
    }

    fn join_replica_thread(&self, threads: &mut Threads) {
        self.inbox.close();
        // A panic of that thread ends the process.
        let _ = threads.replica.take().map(JoinHandle::join);
        self.inbox.reopen();
    }
}
