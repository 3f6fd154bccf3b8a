//! The watch on one disk's free space, which also sizes its reservation.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use foundation::tree::Usage;

use super::inodes::Inodes;
use super::ledger::Reading;
use super::plan::{self, Disk, Division};
use super::reservation::Reservation;
use crate::disk;
use crate::disk_state::DiskState;

/// The bytes that take a fast writer as long as one new file.
const BYTES_PER_FILE: u64 = 16 << 10;

pub(super) struct Watch {
    /// A lasting directory on the disk.
    pub directory: PathBuf,
    pub disk: Disk,
    pub inodes: Inodes,
    /// The free space at the last reading, with the reservation.
    pub free_bytes: u64,
    state: Arc<DiskState>,
    reservation: Reservation,
    /// The result of the last measurement, if a pod can write to the disk.
    division: Option<Division>,
    /// The sum of all changes of the free space since then.
    moved_bytes: u64,
    moved_inodes: u64,
    is_changing: bool,
}

impl Watch {
    pub(crate) fn new(directory: PathBuf, state: Arc<DiskState>) -> Self {
        Self {
            directory,
            disk: Disk::default(),
            inodes: Inodes::default(),
            free_bytes: 0,
            state,
            reservation: Reservation::default(),
            division: None,
            moved_bytes: 0,
            moved_inodes: 0,
            is_changing: false,
        }
    }

    pub(crate) fn reservation_bytes(&self) -> u64 {
        self.reservation.bytes()
    }

    pub(crate) fn retry_reservation(&mut self) {
        self.reservation.retry();
    }

    /// Reads the free space, and gives back or takes preallocated space.
    pub(crate) fn read(&mut self) {
        let Ok(space) = disk::space(&self.directory) else {
            return;
        };
        let held_bytes = self.reservation.bytes();
        let free_bytes = space.available.saturating_add(held_bytes);
        let change_bytes = free_bytes.abs_diff(self.free_bytes);
        self.disk.total_bytes = space.capacity;
        self.free_bytes = free_bytes;
        let change_inodes = space.inodes_free.abs_diff(self.inodes.free);
        self.inodes = Inodes {
            total: space.inodes,
            free: space.inodes_free,
            bytes_each: space.capacity.checked_div(space.inodes).unwrap_or(0),
            ..self.inodes
        };
        self.is_changing = change_bytes > self.disk.step_bytes() / 16 || change_inodes > self.inodes.step() / 16;
        self.moved_inodes = self.moved_inodes.saturating_add(change_inodes);
        self.moved_bytes = self.moved_bytes.saturating_add(change_bytes);
        let wanted = |division: Division| self.disk.preallocation_bytes(free_bytes, division.reserved_bytes);
        let wanted_bytes = self.division.map_or(0, wanted);
        if wanted_bytes.abs_diff(held_bytes) > self.disk.step_bytes() || (wanted_bytes == 0 && held_bytes > 0) {
            self.reservation.resize(&self.directory, wanted_bytes);
            self.state.set_reservation(&self.directory, self.reservation.bytes());
        }
    }

    /// Records the start of a measurement.
    pub(crate) fn begin_measurement(&mut self) -> Reading {
        self.read();
        self.moved_bytes = 0;
        self.moved_inodes = 0;
        Reading {
            free: Usage {
                bytes: self.free_bytes,
                inodes: self.inodes.free,
            },
            tolerance: Usage {
                bytes: (self.room_bytes() / 2).max(self.disk.step_bytes()),
                inodes: (self.inodes.room() / 2).max(self.inodes.step()),
            },
        }
    }

    pub(crate) fn request_measurement(&mut self) {
        self.moved_bytes = u64::MAX;
    }

    /// Records the result of a measurement: `None` if no pod can write to the disk.
    pub(crate) fn set_division(&mut self, division: Option<Division>) {
        self.division = division;
        self.read();
    }

    /// Returns the space that can be written before a writer may have to be stopped.
    fn room_bytes(&self) -> u64 {
        let line_bytes = self.division.map_or(0, |division| division.line_bytes());
        self.free_bytes.saturating_sub(line_bytes)
    }

    /// Returns true if the last measurement may no longer show who must be stopped. Measurements get more frequent as
    /// the room shrinks, so that the growth of each writer is known when it is gone.
    pub(crate) fn needs_measurement(&self) -> bool {
        self.moved_bytes > self.room_bytes().max(self.disk.step_bytes())
            || self.moved_inodes > self.inodes.room().max(self.inodes.step())
    }

    /// Returns the time until the next reading, if a pod can write to the disk.
    pub(crate) fn interval(&self) -> Option<Duration> {
        let visible_bytes = self.free_bytes.saturating_sub(self.reservation.bytes());
        let spare_bytes = visible_bytes.saturating_sub(self.disk.floor_bytes() + self.disk.lead_bytes());
        let file_bytes = self.inodes.room().saturating_mul(BYTES_PER_FILE);
        let interval = plan::interval(self.room_bytes().min(spare_bytes).min(file_bytes), self.is_changing);
        self.division.map(|_| interval)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.state.forget_disk(&self.directory);
    }
}
