//! One volume on this node: its record, its status and its life cycle.
//!
//! Locks are taken in the order of [`Volume`]'s fields. Only the first four are held during I/O.

mod device;
pub(crate) mod export;
mod inbox;
mod lease;
mod links;
mod primary;
pub(crate) mod reader;
mod repair;
mod replica;
mod snapshot_copy;
mod suspend;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use engenho_replication::{Record, Report};
use foundation::task::Thread;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::control::{Refusal, Response, Statistics, VolumeOptions, VolumeStatus, failed_to};
use crate::host::Host;

/// The longest wait of a control request for an earlier operation on the same volume.
const TURN_MAX: Duration = Duration::from_secs(20);

pub(crate) struct Volume {
    pub name: String,
    host: Arc<Host>,
    /// Held while the device is created, grown or removed.
    device_turn: Mutex<()>,
    /// Held while the assignment on disk changes, and while the volume is suspended or resumed.
    assignment_turn: Mutex<suspend::NeededAt>,
    views: Mutex<export::Devices>,
    /// `None` until the store is open, and after the volume is retired.
    replica: Mutex<Option<replica::Machine>>,
    primary: Mutex<primary::Driver>,
    /// Signals a new state of the device to the request that opens it.
    primary_changed: Condvar,
    incoming: Mutex<links::Incoming>,
    leases: Mutex<lease::Leases>,
    inbox: inbox::Inbox,
    /// The newest record that is on disk.
    record: Mutex<Arc<Record>>,
    options: Mutex<VolumeOptions>,
    replica_status: Mutex<replica::ReplicaStatus>,
    scrub: Mutex<repair::Scrub>,
    snapshot_copy: Mutex<snapshot_copy::SnapshotCopy>,
    statistics: Mutex<Statistics>,
    /// Whether no small write has followed the last flush yet.
    is_flushed: AtomicBool,
    suspended: AtomicBool,
    retired: AtomicBool,
}

impl Volume {
    /// Starts the volume, with the record and the device of the last process. Does no I/O.
    pub(crate) fn start(
        host: &Arc<Host>,
        name: &str,
        assignment: Option<io::Result<(Record, VolumeOptions)>>,
        device: Option<&engenho_blockdev::Device>,
    ) -> io::Result<Arc<Self>> {
        let resumed = device.and_then(device::token_of);
        let volume = Arc::new(Self {
            name: name.to_owned(),
            host: host.clone(),
            device_turn: Mutex::default(),
            assignment_turn: Mutex::new(suspend::NeededAt(Instant::now())),
            views: Mutex::default(),
            replica: Mutex::default(),
            primary: Mutex::new(primary::Driver::new(&host.config.node, resumed)?),
            primary_changed: Condvar::new(),
            incoming: Mutex::new(links::Incoming::new()),
            leases: Mutex::new(lease::Leases::new(device.map_or(0, device::lease_of))),
            inbox: inbox::Inbox::default(),
            record: Mutex::default(),
            options: Mutex::default(),
            replica_status: Mutex::default(),
            scrub: Mutex::default(),
            snapshot_copy: Mutex::default(),
            statistics: Mutex::default(),
            is_flushed: AtomicBool::new(false),
            suspended: AtomicBool::new(false),
            retired: AtomicBool::new(false),
        });
        let weak = Arc::downgrade(&volume);
        volume.inbox.start_threads_with(Box::new(move || {
            let volume = weak.upgrade().ok_or(io::ErrorKind::NotFound)?;
            let threads = Arc::clone(&volume.host.replica_threads);
            threads.run(move || volume.run_replica())
        }));
        host.timer.add(&volume);
        if let Some(device) = device {
            volume.serve_device(device).map_err(io::Error::other)?;
        }
        match assignment {
            Some(Ok((record, options))) => {
                *volume.options.lock() = options;
                volume.apply(record);
            }
            Some(Err(error)) => {
                let problem = format!("failed to read the stored record: {error}; I/O waits for the control plane");
                volume.replica_status.lock().problem = Some(problem);
            }
            None => {}
        }
        Ok(volume)
    }

    /// Stores and applies a record. An older one is ignored: the report then shows the planner that it was rewound.
    pub(crate) fn assign(self: &Arc<Self>, record: Record) -> Response<()> {
        let mut needed_at = self.turn(&self.assignment_turn)?;
        if record.supersedes(&self.record()) {
            self.resume(&mut needed_at)?;
            self.host
                .assignments
                .save(&self.name, &record, self.options())
                .map_err(failed_to("store the volume's record"))?;
            self.apply(record);
        }
        Ok(())
    }

    /// Stores and applies the options, beside the record.
    pub(crate) fn configure(self: &Arc<Self>, options: VolumeOptions) -> Response<()> {
        let mut needed_at = self.turn(&self.assignment_turn)?;
        let record = self.record();
        if record.revision == 0 {
            return Err(Refusal::NotReady.because(format!("volume {} has no record yet", self.name)));
        }
        if options != self.options() {
            self.resume(&mut needed_at)?;
            let saved = self.host.assignments.save(&self.name, &record, options);
            saved.map_err(failed_to("store the volume's options"))?;
            *self.options.lock() = options;
            self.inbox.request_apply();
        }
        Ok(())
    }

    fn apply(self: &Arc<Self>, record: Record) {
        let record = Arc::new(record);
        let previous = self.record();
        self.leases.lock().leave_record(&previous, &self.host.config.node);
        *self.record.lock() = record.clone();
        // The lease must follow the record even if the replica's disk hangs.
        self.host.revision.advance();
        self.inbox.request_apply();
        self.review_incoming();
        self.drive(|driver| {
            driver.machine.apply(&record);
            self.review_outgoing(driver);
        });
    }

    pub(crate) fn status(&self) -> VolumeStatus {
        // The primary applies a record first, so its part is read last.
        let replica = self.replica_status.lock().clone();
        let driver = self.primary.lock();
        let hears_primary = self.incoming.lock().is_linked;
        let lease = self.leases.lock().status;
        let snapshot_scrub = match &*self.scrub.lock() {
            repair::Scrub::Finished(verdict) => Some(verdict.clone()),
            _ => None,
        };
        let problem = replica.problem.or_else(|| lease.problem()).or_else(|| driver.problem());
        let problem = problem.or_else(|| self.snapshot_copy.lock().problem.clone());
        VolumeStatus {
            report: replica.report.map(|report| Report {
                primary: driver.machine.report(),
                hears_primary,
                fenced: lease.fenced,
                snapshot_scrub,
                ..report
            }),
            device: driver.device.clone(),
            problem,
            needs_renewal: lease.needs_renewal,
            statistics: *self.statistics.lock(),
        }
    }

    /// Removes the assignment, closes the images and ends the threads.
    pub(crate) fn retire(&self) -> Response<()> {
        // The peers forget the volume too, so its I/O would wait for ever. This also ends a stalled close.
        self.fail_device(&mut self.primary.lock());
        let _turns = (self.turn(&self.device_turn)?, self.turn(&self.assignment_turn)?);
        if self.primary.lock().device.is_some() {
            return Err(Refusal::Busy.because(format!("volume {} has a block device; close it first", self.name)));
        }
        let mut views = self.turn(&self.views)?;
        self.close_views(&mut views);
        let mut replica = self.turn(&self.replica)?;
        self.host
            .assignments
            .remove(&self.name)
            .map_err(failed_to("remove the volume's record"))?;
        self.end_threads();
        replica::close(&mut replica);
        self.host.store.release(&self.name);
        Ok(())
    }

    /// Fails and removes the device, and syncs the replica, before the process exits.
    pub(crate) fn shut_down(&self) {
        self.fail_device(&mut self.primary.lock());
        let _ = self.close_device();
        self.close_views(&mut self.views.lock());
        self.end_threads();
        replica::close(&mut self.replica.lock());
    }

    fn end_threads(&self) {
        self.retired.store(true, Ordering::SeqCst);
        self.inbox.close();
        let mut driver = self.primary.lock();
        driver.outgoing.clear();
        self.count_as_copying(&mut driver, false);
        drop(driver);
        self.review_incoming();
    }

    fn is_retired(&self) -> bool {
        self.retired.load(Ordering::SeqCst)
    }

    fn record(&self) -> Arc<Record> {
        self.record.lock().clone()
    }

    fn options(&self) -> VolumeOptions {
        *self.options.lock()
    }

    /// Takes a lock for a control request.
    fn turn<'a, T>(&self, lock: &'a Mutex<T>) -> Response<MutexGuard<'a, T>> {
        match lock.try_lock_for(TURN_MAX) {
            None => Err(Refusal::Busy.because(format!("volume {} is waiting for a disk or a peer", self.name))),
            Some(_) if self.is_retired() => Err(Refusal::NotReady.because(format!("volume {} is stopping", self.name))),
            Some(guard) => Ok(guard),
        }
    }

    /// Starts a thread. A panic ends the process, because the next one starts from a consistent state.
    fn spawn(self: &Arc<Self>, name: &'static str, work: impl FnOnce(&Arc<Self>) + Send + 'static) -> io::Result<()> {
        let volume = self.clone();
        Thread::critical(name).spawn(move || work(&volume)).map(drop)
    }

    /// Sets a part of the status, and wakes the watches if it changed.
    fn publish<T: PartialEq>(&self, part: &mut T, value: T) {
        if *part != value {
            *part = value;
            self.host.revision.advance();
        }
    }
}
