//! The block device of an attached volume.

use std::sync::Arc;
use std::time::Duration;

use engenho_blockdev::{Error, Fault, Op, Request};
use engenho_replication::{DeviceState, Io};
use foundation::Wait;

use super::Volume;
use super::primary::Driver;
use crate::control::{Device, Refusal, Refused, Response, failed_to};
use crate::host::random;

/// The longest wait of a request for a device for the replicas. The attachment goes on afterwards.
const ATTACH_WAIT_MAX: Duration = Duration::from_secs(2);
/// The longest wait for the last checkpoint of a device. Without that, the next attachment only takes longer.
const UNMARK_MAX: Duration = Duration::from_secs(1);
const UNMARK_POLL: Duration = Duration::from_millis(5);
const GROWTH_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the token of a device that may be resumed. It is the start of the tag, to which later releases can append.
pub(super) fn token_of(device: &engenho_blockdev::Device) -> Option<u64> {
    device
        .tag
        .first_chunk()
        .filter(|_| !device.failed)
        .map(|bytes| u64::from_le_bytes(*bytes))
}

/// Returns the end of a device's lease, which follows the token in its tag. Earlier releases stored none.
pub(super) fn lease_of(device: &engenho_blockdev::Device) -> u64 {
    let bytes = device.tag.get(size_of::<u64>()..).and_then(<[u8]>::first_chunk);
    bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

pub(super) fn tag_of(token: u64, lease_until_ms: u64) -> Vec<u8> {
    [token.to_le_bytes(), lease_until_ms.to_le_bytes()].concat()
}

fn io_of(op: Op) -> Io {
    match op {
        Op::Read { offset, length } => Io::Read {
            offset,
            length: length.into(),
        },
        Op::Write { offset, data } => Io::Write { offset, data },
        Op::Zero { offset, length, .. } => Io::Discard { offset, length },
        Op::Flush => Io::Flush,
    }
}

fn refused(error: Error) -> Refused {
    match error {
        Error::Busy { .. } => Refusal::Busy.because(error.to_string()),
        _ => Refusal::Failed.because(error.to_string()),
    }
}

impl Volume {
    pub(crate) fn open_device(self: &Arc<Self>) -> Response<Device> {
        let _turn = self.turn(&self.device_turn)?;
        let not_ready =
            |reason: &str| Refusal::NotReady.because(format!("volume {} is not ready: {reason}", self.name));
        if let Some(device) = &self.primary.lock().device {
            return Ok(device.clone());
        }
        let record = self.record();
        if let Some(fencing) = &record.fencing {
            return Err(not_ready(&format!("its pods on node {} may still run", fencing.node)));
        }
        if !record.is_attached_to(&self.host.config.node) {
            return Err(not_ready("it is not attached to this node"));
        }
        let token = random().map_err(failed_to("create a device token"))?;
        self.drive(|driver| {
            if matches!(driver.machine.device(), DeviceState::None | DeviceState::Failed(_)) {
                driver.token = Some(token);
                driver.machine.attach(token);
            }
        });
        let mut driver = self.primary.lock();
        let is_attaching = |driver: &mut Driver| driver.machine.device() == DeviceState::Attaching;
        self.primary_changed
            .wait_while_for(&mut driver, is_attaching, ATTACH_WAIT_MAX);
        let (DeviceState::Ready { size_bytes }, Some(token)) = (driver.machine.device(), driver.token) else {
            return Err(not_ready(
                driver.problem().as_deref().unwrap_or("it is waiting for its replicas"),
            ));
        };
        drop(driver);
        let Some(until_ms) = self.lease_until_ms() else {
            return Err(not_ready("its other copies have not granted the lease"));
        };
        let created = self
            .host
            .frontend
            .attach(&self.name, &tag_of(token, until_ms), size_bytes);
        created.and_then(|device| self.serve_device(&device)).map_err(refused)
    }

    /// Connects a new or inherited device to the primary.
    pub(super) fn serve_device(self: &Arc<Self>, device: &engenho_blockdev::Device) -> Result<Device, Error> {
        let (volume, token) = (self.clone(), token_of(device));
        let described = Device {
            path: device.path.clone(),
            size_bytes: device.size_bytes,
            failed: false,
        };
        self.drive(|driver| {
            self.publish(&mut driver.device, Some(described.clone()));
            if token.is_none() {
                self.fail_device(driver);
            }
        });
        if let Some(token) = token {
            self.host
                .frontend
                .serve(&self.name, Arc::new(move |requests| volume.submit(token, requests)))?;
        }
        Ok(self.primary.lock().device.clone().unwrap_or(described))
    }

    pub(crate) fn close_device(&self) -> Response<()> {
        let _turn = self.turn(&self.device_turn)?;
        self.host.frontend.detach(&self.name).map_err(refused)?;
        self.drive(|driver| driver.machine.unmark());
        let unmarked = Wait::new("the last checkpoint", UNMARK_MAX).every(UNMARK_POLL);
        let _ = unmarked.block_until_true(|| !self.primary.lock().machine.has_marks());
        self.drive(|driver| {
            driver.machine.detach();
            (driver.token, driver.growth_problem) = (None, None);
            self.publish(&mut driver.device, None);
        });
        Ok(())
    }

    pub(crate) fn cut_off_device(&self) {
        self.fail_device(&mut self.primary.lock());
    }

    pub(super) fn fail_device(&self, driver: &mut Driver) {
        if let Some(device) = driver.device.as_mut().filter(|device| !device.failed) {
            self.host.frontend.fail(&self.name);
            self.publish(&mut device.failed, true);
        }
    }

    fn submit(&self, token: u64, requests: Vec<Request>) {
        let has_jobs = self.advance(|driver| {
            for Request { op, reply } in requests {
                // The thread of a removed device may still hold a request, which must not pass for the next device's.
                if driver.token != Some(token) {
                    reply.send(Err(Fault::Io));
                    continue;
                }
                let (tag, io) = (driver.next_id(), io_of(op));
                self.count(&io);
                driver.replies.insert(tag, reply);
                driver.machine.submit(tag, io);
            }
        });
        if has_jobs {
            self.dispatch_jobs();
        }
    }

    fn count(&self, io: &Io) {
        let mut statistics = self.statistics.lock();
        match io {
            Io::Read { length, .. } => {
                statistics.reads += 1;
                statistics.read_bytes += length;
            }
            Io::Write { data, .. } => {
                statistics.writes += 1;
                statistics.written_bytes += data.len() as u64;
            }
            Io::Flush => statistics.flushes += 1,
            Io::Discard { .. } => {}
        }
    }

    /// Starts to grow a device that is smaller than its volume. That waits for I/O, so it has a thread of its own.
    pub(super) fn review_size(self: &Arc<Self>, driver: &mut Driver) {
        if !driver.is_growing && larger_size(driver).is_some() {
            driver.is_growing = self
                .spawn("volume growth", |volume| {
                    if volume.grow_device().is_err() {
                        std::thread::sleep(GROWTH_RETRY_INTERVAL);
                    }
                    volume.primary.lock().is_growing = false;
                })
                .is_ok();
        }
    }

    fn grow_device(&self) -> Result<(), Error> {
        let _turn = self.device_turn.lock();
        let Some(size_bytes) = larger_size(&self.primary.lock()) else {
            return Ok(());
        };
        let grown = self.host.frontend.grow(&self.name, size_bytes);
        let mut driver = self.primary.lock();
        self.publish(&mut driver.growth_problem, grown.as_ref().err().map(Error::to_string));
        if let (Ok(()), Some(device)) = (&grown, &mut driver.device) {
            self.publish(&mut device.size_bytes, size_bytes);
        }
        grown
    }
}

fn larger_size(driver: &Driver) -> Option<u64> {
    match (driver.machine.device(), &driver.device) {
        (DeviceState::Ready { size_bytes }, Some(device)) if size_bytes > device.size_bytes => Some(size_bytes),
        _ => None,
    }
}
