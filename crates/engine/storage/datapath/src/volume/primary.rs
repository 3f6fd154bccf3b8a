//! The driver of a volume's primary. Whichever thread has an input also carries out the outputs.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use engenho_blockdev::{Fault, Reply};
use engenho_replication::{DeviceState, IoError, Output, Primary, PrimaryReport, Tuning};

use super::Volume;
use super::inbox::Job;
use super::links::Outgoing;
use crate::control::Device;
use crate::host::{next_tick, random};

/// The longest sleep of the timer, which also sends the links' heartbeats and repeats the driver's own failed work.
const TICK_MAX: Duration = Duration::from_secs(1);
/// The wait for the local disk after which the device gets a new thread, so that it can go on without that disk.
const BLOCKED_MAX: Duration = Duration::from_secs(1);

pub(super) struct Driver {
    pub machine: Primary,
    /// The token that the machine has for the device.
    pub token: Option<u64>,
    pub device: Option<Device>,
    pub is_growing: bool,
    /// Whether a thread tries to suspend the volume. The timer leaves it alone meanwhile.
    is_suspending: bool,
    /// Whether the node counts the volume as copying.
    is_counted: bool,
    pub growth_problem: Option<String>,
    /// The device's unanswered requests by tag.
    pub replies: BTreeMap<u64, Reply>,
    pub outgoing: BTreeMap<String, Outgoing>,
    last_id: u64,
    published: (Option<PrimaryReport>, DeviceState),
    started: Instant,
    wake_at: Instant,
}

impl Driver {
    pub(crate) fn new(node: &str, resumed: Option<u64>) -> io::Result<Self> {
        let mut machine = Primary::new(node, random()?, resumed, Tuning::default());
        machine.connected(node);
        Ok(Self {
            machine,
            token: resumed,
            device: None,
            is_growing: false,
            is_suspending: false,
            is_counted: false,
            growth_problem: None,
            replies: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            last_id: 0,
            published: (None, DeviceState::None),
            started: Instant::now(),
            wake_at: Instant::now(),
        })
    }

    /// Replaces the machine of a volume without a device by that of a new process.
    pub(crate) fn renew(&mut self, node: &str) -> io::Result<()> {
        *self = Self {
            last_id: self.last_id,
            is_suspending: self.is_suspending,
            ..Self::new(node, None)?
        };
        Ok(())
    }

    /// Returns a new number for a request or a dialler.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn problem(&self) -> Option<String> {
        match self.machine.device() {
            DeviceState::Failed(failure) if self.device.is_some() => {
                Some(format!("the block device has failed: {failure}"))
            }
            _ => self
                .outgoing
                .values()
                .find_map(|link| link.problem.clone())
                .or_else(|| self.growth_problem.clone()),
        }
    }
}

impl Volume {
    /// Gives the primary an input, and carries out its outputs. Never waits for a disk or a peer.
    pub(super) fn drive(&self, input: impl FnOnce(&mut Driver)) {
        if self.advance(input) {
            self.inbox.wake();
        }
    }

    /// [`Self::drive`] that leaves the local replica asleep. Returns whether that has new jobs.
    pub(super) fn advance(&self, input: impl FnOnce(&mut Driver)) -> bool {
        let mut guard = self.primary.lock();
        let driver = &mut *guard;
        input(driver);
        // The machine keeps its last report. It would take the closed links for silent replicas.
        if self.is_suspended() {
            return false;
        }
        let now = Instant::now();
        let outputs = driver.machine.poll((now - driver.started).as_millis() as u64);
        let device = driver.machine.device();
        // The failure must outlive this process before anything follows from it.
        if matches!(device, DeviceState::Failed(_)) {
            self.fail_device(driver);
        }
        let (mut answers, mut has_jobs) = (Vec::new(), false);
        let mut outputs = outputs.into_iter();
        while let Some(output) = outputs.next() {
            let sender = |node: &str| driver.outgoing.get(node).and_then(|link| link.sender.as_ref());
            match output {
                Output::Send { to, request } if to == self.host.config.node => {
                    self.inbox.push(Job { caller: None, request }, 0);
                    has_jobs = true;
                }
                Output::Send { to, request } => {
                    if let Some(sender) = sender(&to) {
                        let is_for_peer = |next: &Output| matches!(next, Output::Send { to: next, .. } if *next == to);
                        let has_more = outputs.as_slice().iter().any(is_for_peer);
                        self.send_in_burst(sender, request.encode_parts(), has_more);
                    }
                }
                Output::Reconnect { node } => {
                    if let Some(sender) = sender(&node) {
                        sender.close();
                    }
                }
                Output::Done { tag, result } => {
                    answers.extend(driver.replies.remove(&tag).map(|reply| (reply, result)))
                }
            }
        }
        let pause_ms = if device == driver.published.1 {
            driver.machine.poll_after_ms()
        } else {
            0
        };
        let wake_at = now + Duration::from_millis(pause_ms);
        if pause_ms == 0 || (wake_at < driver.wake_at && !driver.machine.is_quiet()) {
            driver.wake_at = wake_at;
            self.host.timer.wake_by(wake_at);
            self.primary_changed.notify_all();
        }
        self.publish(&mut driver.published, (driver.machine.report(), device));
        drop(guard);
        for (reply, result) in answers {
            reply.send(result.as_deref().map_err(|error| {
                self.statistics.lock().io_errors += 1;
                if *error == IoError::NoSpace {
                    Fault::NoSpace
                } else {
                    Fault::Io
                }
            }));
        }
        has_jobs
    }

    /// Does the work that is due, and returns the time of the next call. Never waits for a disk or a peer.
    pub(crate) fn tick_if_due(self: &Arc<Self>) -> Option<Instant> {
        {
            let driver = self.primary.lock();
            if driver.is_suspending || self.is_retired() || self.is_suspended() {
                return None;
            }
            if Instant::now() < driver.wake_at {
                return Some(driver.wake_at);
            }
        }
        self.review_snapshot_scrub();
        self.review_snapshot_copies();
        self.review_snapshot_losses();
        self.host.frontend.unblock(&self.name, BLOCKED_MAX);
        self.review_incoming();
        self.advance(|driver| {
            let tick = next_tick(TICK_MAX);
            driver.wake_at = self.keep_links_alive(driver).map_or(tick, |at| at.min(tick));
            self.review_outgoing(driver);
            self.review_size(driver);
            let is_copying = self.is_copying(driver) && !self.is_retired();
            let sharers = self.count_as_copying(driver, is_copying);
            driver
                .machine
                .set_copy_rate(Tuning::default().copy_bytes_per_second / sharers.max(1));
        });
        if !self.inbox.is_empty() {
            self.dispatch_pings();
        }
        let is_suspendable = self.is_suspendable();
        let mut driver = self.primary.lock();
        if is_suspendable {
            // That syncs the replica, so it has a thread of its own.
            let started = self.spawn("volume suspension", |volume| {
                volume.try_suspend();
                let mut driver = volume.primary.lock();
                driver.is_suspending = false;
                volume.host.timer.wake_by(driver.wake_at);
            });
            driver.is_suspending = started.is_ok();
        }
        Some(driver.wake_at)
    }

    fn is_copying(&self, driver: &Driver) -> bool {
        let record = self.record();
        let is_scrubbing = record.scrub > record.scrubbed.as_ref().map_or(0, |verdict| verdict.scrub);
        let is_serving = driver.published.0.as_ref().is_some_and(|report| report.serving);
        is_serving && (is_scrubbing || driver.machine.resync_bytes_left() > 0)
    }

    /// Updates the node's number of copying volumes, and returns it.
    pub(super) fn count_as_copying(&self, driver: &mut Driver, is_copying: bool) -> u64 {
        let copying = &self.host.copying;
        match (std::mem::replace(&mut driver.is_counted, is_copying), is_copying) {
            (false, true) => copying.fetch_add(1, Relaxed) + 1,
            (true, false) => copying.fetch_sub(1, Relaxed) - 1,
            _ => copying.load(Relaxed),
        }
    }
}
