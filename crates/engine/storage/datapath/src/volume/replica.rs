//! The thread that runs a volume's replica.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_replica_store::VolumeDisk;
use engenho_replication::{Disk as _, DiskError, Io, Replica, ReplicaState, Report, Tuning};
use parking_lot::MutexGuard;

use super::Volume;
use super::inbox::Job;
use super::repair::{Peers, REPAIR_WAIT_MAX};
use crate::host::random;

pub(super) type Machine = Replica<VolumeDisk>;

/// The pause before a record that could not be carried out is applied again.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// The longest pause between two steps of background work.
const WORK_PAUSE_MAX: Duration = Duration::from_millis(100);
/// The time after which answers no longer wait for those of the next writes, so that a slow disk does not seem silent.
const BURST_MAX: Duration = Duration::from_millis(1);
/// The interval at which temporary copies make sure that the disk is not nearly full, and spare marks age.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Default, PartialEq)]
pub(super) struct ReplicaStatus {
    pub report: Option<Report>,
    pub problem: Option<String>,
}

/// Syncs and closes the images. The protocol does not rely on the sync.
pub(super) fn close(replica: &mut Option<Machine>) {
    if let Some(mut machine) = replica.take() {
        let _ = machine.disk_mut().flush();
        machine.disk_mut().clear_spare_marks();
    }
}

/// [`close`] for a volume whose snapshots must still give way on a full disk.
pub(super) fn suspend(replica: &mut Option<Machine>) {
    if let Some(machine) = replica.take() {
        let mut disk = machine.into_disk();
        let _ = disk.flush();
        disk.clear_spare_marks();
        disk.suspend();
    }
}

impl Volume {
    pub(super) fn run_replica(&self) {
        let (mut retry_at, mut work_at, mut review_at) = (None, None, None);
        let is_due = |at: Option<Instant>| at.is_some_and(|at| at <= Instant::now());
        while self
            .inbox
            .await_work([retry_at, work_at, review_at].into_iter().flatten().min())
        {
            let mut replica = self.replica.lock();
            if self.is_retired() || self.is_suspended() {
                // The queue is about to be closed, or the volume to resume.
                continue;
            }
            if replica.take_if(|machine| self.is_deleted(machine)).is_some() {
                self.inbox.request_apply();
            }
            let machine = match self.open_store(&mut replica) {
                Ok(machine) => machine,
                Err(error) => {
                    drop(replica);
                    self.publish_unopened(&error);
                    std::thread::sleep(RETRY_INTERVAL);
                    continue;
                }
            };
            let mut batch = self.inbox.take();
            machine.disk_mut().allow_layers(self.options().allows_layers);
            let repair_wait = self.has_other_copy().then_some(REPAIR_WAIT_MAX);
            machine.disk_mut().wait_for_repairs(repair_wait.unwrap_or_default());
            if is_due(review_at) {
                machine.disk_mut().review();
                review_at = None;
            }
            if is_due(work_at) {
                let started = Instant::now();
                batch.apply |= machine.disk_mut().work();
                // Requests get as much time as the step took.
                work_at = Some(Instant::now() + started.elapsed().min(WORK_PAUSE_MAX));
                self.report_damage(machine.disk_mut().take_damage());
            }
            if batch.apply || is_due(retry_at) {
                machine.apply(&self.record());
                retry_at = self
                    .needs_retry(&machine.report())
                    .then(|| Instant::now() + RETRY_INTERVAL);
                self.publish_replica(machine);
            }
            self.run_batch(&mut replica, batch.jobs);
            let Some(machine) = replica.as_mut() else { continue };
            work_at = machine.disk().has_work().then(|| work_at.unwrap_or_else(Instant::now));
            let next_review = || review_at.unwrap_or_else(|| Instant::now() + REVIEW_INTERVAL);
            review_at = machine.disk().needs_review().then(next_review);
            MutexGuard::unlock_fair(replica);
        }
    }

    /// Returns whether the record must be applied again. Missing data may be on a disk that is not mounted yet.
    fn needs_retry(&self, report: &Report) -> bool {
        self.lacks_replica_or_fails(report) || self.record().has_lost_snapshot()
    }

    fn lacks_replica_or_fails(&self, report: &Report) -> bool {
        let is_placed = self.record().state_of(&self.host.config.node).is_some();
        report.problem.is_some() || (report.replica.is_none() && is_placed)
    }

    /// Returns whether the replica has carried out the record, and has no background work.
    pub(super) fn is_at_rest(&self, machine: &Machine) -> bool {
        let report = machine.report();
        report.revision == self.record().revision && !self.lacks_replica_or_fails(&report) && machine.disk().is_idle()
    }

    /// Returns whether the open image was deleted by hand, and the volume has gone on without it.
    fn is_deleted(&self, machine: &Machine) -> bool {
        self.record().state_of(&self.host.config.node) == Some(ReplicaState::Away)
            && machine.report().replica.is_some()
            && self.host.store.has_image(&self.name).is_ok_and(|exists| !exists)
    }

    fn open_store<'a>(&self, replica: &'a mut Option<Machine>) -> io::Result<&'a mut Machine> {
        let host = &self.host;
        Ok(match replica {
            Some(machine) => machine,
            None => {
                let mut disk = host.store.open(&self.name).map_err(io::Error::other)?;
                disk.repair_seeds_with(Box::new(Peers::new(host)));
                replica.insert(Replica::new(
                    disk,
                    &host.config.node,
                    &host.boot_id,
                    random()?,
                    Tuning::default(),
                ))
            }
        })
    }

    /// Runs the jobs on the replica's thread. The device's thread can read while they wait for a flush.
    fn run_batch(&self, replica: &mut MutexGuard<'_, Option<Machine>>, jobs: Vec<Job>) {
        let Some(machine) = replica.as_mut() else { return };
        if !jobs.iter().any(|job| job.request.flushes()) || !self.inbox.take_has_reads() {
            return self.run_jobs(machine, jobs);
        }
        let (reads, others): (Vec<_>, Vec<_>) = jobs.into_iter().partition(Job::may_overtake);
        self.run_jobs(machine, reads);
        Self::prepare(machine, &others);
        for job in others {
            if job.request.flushes() {
                self.sync_beside_reads(replica);
            }
            let Some(machine) = replica.as_mut() else { return };
            self.run_job(machine, job, false);
        }
    }

    /// The volume may be retired meanwhile.
    fn sync_beside_reads(&self, replica: &mut MutexGuard<'_, Option<Machine>>) {
        let Some(machine) = replica.as_mut() else { return };
        let Some(pending) = machine.disk_mut().begin_sync() else {
            return;
        };
        self.run_jobs(machine, self.inbox.begin_sync());
        let finished = MutexGuard::unlocked(replica, || pending.run());
        self.inbox.end_sync();
        if let Some(machine) = replica.as_mut() {
            machine.disk_mut().end_sync(finished);
        }
    }

    /// Has the replica's thread report a snapshot whose space another volume has taken. Never waits for a disk.
    pub(super) fn review_snapshot_losses(&self) {
        let replica = self.replica.try_lock();
        if replica.is_some_and(|replica| replica.as_ref().is_some_and(|machine| machine.disk().is_disturbed())) {
            self.inbox.request_apply();
        }
    }

    /// Shortens the comparison of the replicas in the next process.
    pub(crate) fn clear_spare_marks(&self) {
        if let Some(machine) = self.replica.lock().as_mut() {
            machine.disk_mut().clear_spare_marks();
        }
    }

    fn run_jobs(&self, machine: &mut Machine, jobs: Vec<Job>) {
        Self::prepare(machine, &jobs);
        let mut jobs = jobs.into_iter().peekable();
        let mut sent_at = Instant::now();
        while let Some(job) = jobs.next() {
            let is_followed = jobs.peek().is_some_and(|next| {
                next.connection() == job.connection() && matches!(next.request.io(), Some(Io::Write { .. }))
            });
            let has_more = is_followed && sent_at.elapsed() < BURST_MAX;
            self.run_job(machine, job, has_more);
            if !has_more {
                sent_at = Instant::now();
            }
        }
    }

    fn prepare(machine: &mut Machine, jobs: &[Job]) {
        if jobs.len() > 1 {
            for run in jobs.chunk_by(|left, right| left.connection() == right.connection()) {
                machine.prepare(run[0].connection(), run.iter().map(|job| &job.request));
            }
            // The disk then works on all of the reads at once.
            for job in jobs {
                if let Some(Io::Read { offset, length }) = job.request.io() {
                    machine.disk().prefetch(*offset, *length);
                }
            }
        }
    }

    /// Has the queued jobs run. Small I/O runs on this thread if the replica is idle, which saves two context switches,
    /// so the call can block for as long as the disk does.
    pub(super) fn dispatch_jobs(&self) {
        if let Some(mut replica) = self.replica.try_lock()
            && let Some(machine) = replica.as_mut()
            && let Some(jobs) = self.inbox.take_small_io()
        {
            let is_commit = match jobs.last().and_then(|job| job.request.io()) {
                Some(Io::Flush) => {
                    self.is_flushed.store(true, Relaxed);
                    false
                }
                Some(Io::Write { .. }) => self.is_flushed.swap(false, Relaxed),
                _ => false,
            };
            self.run_jobs(machine, jobs);
            // A log alternates writes and flushes. The disk can work while the answer and the next flush travel.
            if is_commit {
                machine.disk().start_writeback();
            }
            if machine.disk().has_news() || machine.disk().is_disturbed() {
                self.inbox.request_apply();
            }
            return;
        }
        self.dispatch_pings();
    }

    /// Has the queued jobs run, without waiting for a disk. Pings run on this thread, so an idle replica needs none.
    pub(super) fn dispatch_pings(&self) {
        if let Some(mut replica) = self.replica.try_lock()
            && let Some(machine) = replica.as_mut()
            && let Some(jobs) = self.inbox.take_pings()
        {
            jobs.into_iter().for_each(|job| self.run_job(machine, job, false));
        }
        self.inbox.wake();
    }

    /// If `has_more`, the answer to a remote primary can wait for the next one.
    fn run_job(&self, machine: &mut Machine, job: Job, has_more: bool) {
        let from = job
            .caller
            .as_ref()
            .map_or(&self.host.config.node, |caller| &caller.node);
        let is_io = job.request.io().is_some();
        let response = machine.handle(from, job.connection(), job.request);
        match response.disk_error() {
            Some(DiskError::Full) => self.statistics.lock().no_space_errors += 1,
            Some(DiskError::Corrupt) => self.statistics.lock().checksum_errors += 1,
            _ => {}
        }
        if response.disk_error().is_some() && machine.disk_mut().has_failed() {
            self.inbox.request_apply();
        }
        if !is_io || response.disk_error().is_some() {
            self.publish_replica(machine);
        }
        match &job.caller {
            Some(caller) => {
                caller.unanswered.fetch_sub(1, Relaxed);
                self.send_in_burst(&caller.sender, (response.encode(), Bytes::new()), has_more);
            }
            None => self.drive(|driver| driver.machine.receive(from, response)),
        }
    }

    fn publish_replica(&self, machine: &Machine) {
        let report = machine.report();
        let record = self.record();
        let is_wanted = |id: &String| record.snapshots.contains_key(id);
        let is_target = record.state_of(&self.host.config.node) == Some(ReplicaState::Syncing);
        let problem = report
            .problem
            .as_deref()
            .or(machine.disk().fallback_problem().filter(|_| is_target))
            .or(machine.disk().snapshot_problem())
            .map(str::to_owned)
            .or_else(|| {
                let (id, cause) = machine.disk().lost_snapshots().iter().find(|(id, _)| is_wanted(id))?;
                Some(format!("this node gave up its copy of snapshot {id}: {cause}"))
            });
        self.publish(
            &mut *self.replica_status.lock(),
            ReplicaStatus {
                report: Some(report),
                problem,
            },
        );
    }

    fn publish_unopened(&self, error: &io::Error) {
        let (record, problem) = (self.record(), Some(error.to_string()));
        let report = Report {
            revision: record.revision,
            incarnation: record.incarnation.clone(),
            problem: problem.clone(),
            ..Report::default()
        };
        self.publish(
            &mut *self.replica_status.lock(),
            ReplicaStatus {
                report: Some(report),
                problem,
            },
        );
    }
}
