//! Progress of a copy, and the guard of free space.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use foundation::escape::clean;
use foundation::human::bytes;

use crate::Progress;

const REPORT_INTERVAL: Duration = Duration::from_secs(3);
/// Space that a copy leaves free, because the member's log may be on the same disk. A small disk keeps a twentieth.
const RESERVE_BYTES_MAX: u64 = 1 << 30;

pub(crate) struct Meter<'a> {
    title: String,
    progress: Progress<'a>,
    reported: Instant,
    pub copied_bytes: u64,
}

impl<'a> Meter<'a> {
    pub(crate) fn new(title: String, progress: Progress<'a>) -> Self {
        Self {
            title,
            progress,
            reported: Instant::now(),
            copied_bytes: 0,
        }
    }

    pub(crate) fn say(&mut self, text: &str) {
        self.reported = Instant::now();
        (self.progress)(&clean(&format!("{}: {text}", self.title)));
    }

    /// Reports progress from time to time, and fails if the disk of `directory` is almost full.
    pub(crate) fn tick(&mut self, directory: &Path, done_bytes: u64, percent: u64) -> Result<()> {
        if self.reported.elapsed() >= REPORT_INTERVAL {
            self.say(&format!("{} ({}%)", bytes(done_bytes), percent.min(100)));
        }
        require_space(directory, 0)
    }
}

pub(super) fn require_space(directory: &Path, needed_bytes: u64) -> Result<()> {
    let disk = rustix::fs::statvfs(directory)?;
    let (free, reserve) = (
        disk.f_bavail * disk.f_frsize,
        RESERVE_BYTES_MAX.min(disk.f_blocks / 20 * disk.f_frsize),
    );
    ensure!(
        free >= needed_bytes.saturating_add(reserve),
        "{} has {} free, but the copy needs {} with its reserve: free space and repeat the command, or import again with --volume-root DIR",
        directory.display(),
        bytes(free),
        bytes(needed_bytes.saturating_add(reserve))
    );
    Ok(())
}
