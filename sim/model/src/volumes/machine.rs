//! One machine of the data model: the product's two state machines, their driver, and a pod that writes.

use std::collections::VecDeque;

use engenho_replication::{DeviceState, Io, Output, Primary, Record, Replica, Report, Request, Tuning};

use super::disk::ByteDisk;
use super::shared::Shared;
use super::{NAMES, index_of};

const NEVER_MS: u64 = 1 << 40;
/// The step of a machine's clock. It lets a checkpoint begin, and a refused replica be asked again.
const STEP_MS: u64 = 1_000;

/// A lost connection is a fault at once. The delay of the report stands for every timeout.
fn tuning() -> Tuning {
    Tuning {
        region_bytes: 1,
        absent_ms: 0,
        silent_ms: NEVER_MS,
        ping_ms: NEVER_MS,
        checkpoint_ms: STEP_MS,
        retry_ms: STEP_MS,
        copy_bytes_per_second: u64::MAX,
        ..Tuning::default()
    }
}

/// What the pods have seen. Each write has a higher value than the one before.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub(crate) struct History {
    pub written: u8,
    /// The highest value whose flush was acknowledged.
    pub acknowledged: u8,
    /// The number of devices that have become ready.
    pub devices: u8,
    pub has_two_writers: bool,
    pub has_stale_read: bool,
}

/// A pod's unanswered I/O. It reads once, and flushes after each write.
#[derive(Clone, Copy, Hash)]
enum Pending {
    Read { least: u8 },
    Write { value: u8, is_superseded: bool },
    Flush { value: u8 },
}

#[derive(Clone, Hash)]
pub(crate) struct Machine {
    index: usize,
    pub replica: Shared<Replica<ByteDisk>>,
    pub primary: Primary,
    pub record: Shared<Record>,
    /// For each peer, the number of the connection to it and the requests on their way.
    pub links: [Option<(u64, VecDeque<Request>)>; NAMES.len()],
    /// The number of the device in the [`History`].
    device: Option<u8>,
    pending: Option<Pending>,
    /// The epoch of the last attempt at a device.
    attached_in: u64,
    token: u64,
    boots: u64,
    starts: u64,
    now_ms: u64,
}

impl Machine {
    pub(crate) fn new(index: usize) -> Self {
        let nonce = (index as u64) << 32;
        let mut machine = Self {
            index,
            replica: Shared::new(Replica::new(ByteDisk::default(), NAMES[index], "", nonce, tuning())),
            primary: Primary::new(NAMES[index], nonce, None, tuning()),
            record: Shared::new(Record::default()),
            links: Default::default(),
            device: None,
            pending: None,
            attached_in: 0,
            token: nonce,
            boots: 0,
            starts: 0,
            now_ms: 0,
        };
        machine.restart();
        machine
    }

    /// Replaces the data path's process. The device and its unanswered I/O outlive it.
    pub(crate) fn restart(&mut self) {
        self.starts += 1;
        let name = NAMES[self.index];
        let nonce = ((self.index as u64) << 32) | (self.starts << 16);
        let disk = self.replica.disk().clone();
        self.replica = Shared::new(Replica::new(disk, name, &self.boots.to_string(), nonce, tuning()));
        self.primary = Primary::new(name, nonce, self.device.map(|_| self.token), tuning());
        self.primary.connected(name);
        self.links = Default::default();
        self.attached_in = 0;
        self.apply(self.record.clone());
        if let Some(pending) = self.pending {
            self.submit(pending);
        }
    }

    pub(crate) fn reboot(&mut self) {
        self.boots += 1;
        self.device = None;
        self.pending = None;
        self.replica.disk_mut().cut_power();
        self.restart();
    }

    /// Boots from the disk of an earlier state of this machine. If that was the only copy, nothing on the disk can
    /// reveal the rollback, so the machine gets the `current` record first.
    pub(crate) fn roll_back(&mut self, earlier: &Self, current: &Shared<Record>) {
        *self.replica.disk_mut() = earlier.replica.disk().clone();
        let was_alone = earlier.record.in_sync().count() == 1;
        self.record = if was_alone { current } else { &earlier.record }.clone();
        self.reboot();
    }

    pub(crate) fn apply(&mut self, record: Shared<Record>) {
        self.replica.apply(&record);
        self.primary.apply(&record);
        self.record = record;
    }

    pub(crate) fn pass_time(&mut self) {
        self.now_ms += STEP_MS;
        self.attached_in = 0;
    }

    pub(crate) fn report(&self) -> Report {
        Report {
            primary: self.primary.report(),
            ..self.replica.report()
        }
    }

    pub(crate) fn can_write(&self) -> bool {
        self.device.is_some() && self.pending.is_none()
    }

    pub(crate) fn write(&mut self, history: &mut History) {
        history.written += 1;
        self.submit(Pending::Write {
            value: history.written,
            is_superseded: self.device < Some(history.devices),
        });
    }

    fn submit(&mut self, pending: Pending) {
        self.pending = Some(pending);
        let io = match pending {
            Pending::Read { .. } => Io::Read { offset: 0, length: 1 },
            Pending::Write { value, .. } => Io::Write {
                offset: 0,
                data: vec![value].into(),
            },
            Pending::Flush { .. } => Io::Flush,
        };
        self.primary.submit(0, io);
    }

    /// Does all work that needs no other machine.
    pub(crate) fn run(&mut self, history: &mut History) {
        let name = NAMES[self.index];
        loop {
            let outputs = self.primary.poll(self.now_ms);
            let is_idle = outputs.is_empty();
            for output in outputs {
                match output {
                    Output::Send { to, request } if to == name => {
                        let response = self.replica.handle(name, 0, request);
                        self.primary.receive(name, response);
                    }
                    Output::Send { to, request } => {
                        let link = self.links[index_of(&to)].as_mut();
                        link.expect("requests go only to connected nodes").1.push_back(request);
                    }
                    Output::Done { result, .. } => self.complete(result.ok().as_deref(), history),
                    Output::Reconnect { .. } => unreachable!("no connection times out"),
                }
            }
            if !self.tend_device(history) && is_idle {
                return;
            }
        }
    }

    fn complete(&mut self, data: Option<&[u8]>, history: &mut History) {
        match (self.pending.take(), data) {
            (Some(Pending::Read { least }), Some(data)) => history.has_stale_read |= data[0] < least,
            (Some(Pending::Write { value, is_superseded }), Some(_)) => {
                history.has_two_writers |= is_superseded;
                self.submit(Pending::Flush { value });
            }
            (Some(Pending::Flush { value }), Some(_)) => history.acknowledged = history.acknowledged.max(value),
            _ => {}
        }
    }

    /// Returns true if it gave the primary new work.
    fn tend_device(&mut self, history: &mut History) -> bool {
        match self.primary.device() {
            DeviceState::Ready { .. } if self.device.is_none() => {
                history.devices += 1;
                self.device = Some(history.devices);
                let least = history.acknowledged;
                self.submit(Pending::Read { least });
                true
            }
            DeviceState::None | DeviceState::Failed(_) => {
                self.device = None;
                let attaches = self.record.is_attached_to(NAMES[self.index]) && self.attached_in != self.record.epoch;
                if attaches {
                    self.attached_in = self.record.epoch;
                    self.token += 1;
                    self.primary.attach(self.token);
                }
                attaches
            }
            _ => false,
        }
    }
}
