//! Simulated disk: the `FaultDisk` of `revoada-log`, plus fsync latency, hangs, and the log writer and probe that
//! are subject to them.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use revoada_log::testing::{Fault, FaultDisk};
use revoada_log::{Disk, DiskFile, DiskProbe, FlushHandle, LogOptions, OpenMode, WriterMode};
use rustix::io::Errno;
use sim_check::health::DiskState;
use sim_plan::plan::{DiskFate, DiskFault, LogDamage};
use tokio::time::Instant;

/// Small segments, so that runs exercise segment rotation and removal.
const SEGMENT_BYTES: u64 = 256 * 1024;

/// Interval at which a write looks whether its hung disk was repaired.
const HUNG_POLL: Duration = Duration::from_millis(20);

/// A machine's disk, which outlives crashes of its process.
#[derive(Clone)]
pub(crate) struct MachineDisk {
    disk: Arc<Mutex<FaultDisk>>,
    sync_ms: Arc<AtomicU64>,
    slow_ms: Arc<AtomicU64>,
    is_hung: Arc<AtomicBool>,
    /// The fault that is set on `disk`. The probe reads it here, so that it performs no counted operation.
    fault: Arc<Mutex<Option<Fault>>>,
}

impl MachineDisk {
    pub(crate) fn new(sync_ms: u64) -> Self {
        Self {
            disk: Arc::new(Mutex::new(FaultDisk::new())),
            sync_ms: Arc::new(AtomicU64::new(sync_ms)),
            slow_ms: Arc::new(AtomicU64::new(0)),
            is_hung: Arc::default(),
            fault: Arc::default(),
        }
    }

    /// Returns the disk as the running process sees it.
    pub(crate) fn current(&self) -> FaultDisk {
        self.disk.lock().clone()
    }

    /// Returns [`Self::current`] with a probe.
    pub(crate) fn with_probe(&self) -> Arc<dyn Disk> {
        Arc::new(ProbedDisk(self.current(), self.clone()))
    }

    pub(crate) fn state(&self) -> DiskState {
        match *self.fault.lock() {
            _ if self.is_hung.load(Ordering::Relaxed) => DiskState::Hung,
            Some(Fault::NoSpace) => DiskState::Full,
            Some(_) => DiskState::Failing,
            None => DiskState::Working,
        }
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.slow_ms.load(Ordering::Relaxed) > 0
    }

    /// Starts or ends a hang, which outlasts a crash. It holds the log's writes and the probe. Other file operations
    /// still finish, because they run inline and would block the whole simulation.
    pub(crate) fn set_hung(&self, is_hung: bool) {
        self.is_hung.store(is_hung, Ordering::Relaxed);
    }

    /// Simulates a crash. `fate` determines which unsynced writes the next process sees.
    pub(crate) fn crash(&self, fate: DiskFate, seed: u64) {
        let mut disk = self.disk.lock();
        let next = match fate {
            DiskFate::Kept => disk.copy(),
            DiskFate::Lost => disk.after_power_cut(0),
            // The seeds 0 and 1 keep none and all of the unsynced data, so avoid them.
            DiskFate::Torn => disk.after_power_cut(seed | 2),
        };
        disk.power_off();
        (*disk, *self.fault.lock()) = (next, None);
    }

    /// Replaces the disk with an empty one.
    pub(crate) fn replace(&self) {
        (*self.disk.lock(), *self.fault.lock()) = (FaultDisk::new(), None);
    }

    /// Damages the Raft logs of a machine that is down.
    pub(crate) fn damage_logs(&self, damage: LogDamage) {
        let disk = self.current();
        let mut files = disk.files();
        files.retain(|file| file.iter().any(|part| part == "raft"));
        for file in files {
            match damage {
                // A failing disk keeps the file, which is harmless.
                LogDamage::Missing => drop(disk.arc().remove(&file)),
                // Flip a bit in the base frame. Damage to the last frame is indistinguishable from a torn write.
                LogDamage::FlippedBit if file.extension().is_some_and(|extension| extension == "seg") => {
                    disk.edit(&file, |bytes| bytes[60] ^= 1);
                }
                LogDamage::FlippedBit => {}
            }
        }
        *self.disk.lock() = disk.copy();
    }

    /// Injects a fault.
    pub(crate) fn fail(&self, fault: DiskFault) {
        let fault = match fault {
            DiskFault::Eio => Fault::Eio,
            DiskFault::Full => Fault::NoSpace,
            DiskFault::Slow(ms) => return self.slow_ms.store(u64::from(ms), Ordering::Relaxed),
        };
        let disk = self.disk.lock();
        disk.set_fault(disk.ops(), fault);
        *self.fault.lock() = Some(fault);
    }

    /// Clears all faults.
    pub(crate) fn repair(&self) {
        self.disk.lock().clear_fault();
        *self.fault.lock() = None;
        self.set_hung(false);
        self.slow_ms.store(0, Ordering::Relaxed);
    }

    /// Returns options for a log on this disk. Queued writes are flushed as one batch after the fsync latency, unless
    /// the machine crashes first.
    pub(crate) fn log_options(&self) -> LogOptions {
        let disk = self.clone();
        let waiting = Arc::new(Mutex::new(None::<FlushHandle>));
        let drive = move |drain: FlushHandle| {
            // Only one flush is pending at a time. Writes queued meanwhile join the next flush.
            if waiting.lock().replace(drain).is_some() {
                return;
            }
            let (waiting, disk) = (Arc::clone(&waiting), disk.clone());
            tokio::spawn(async move {
                let ms = disk.sync_ms.load(Ordering::Relaxed) + disk.slow_ms.load(Ordering::Relaxed);
                let mut latency = Duration::from_millis(ms);
                tokio::time::sleep(latency).await;
                while disk.state() == DiskState::Hung {
                    tokio::time::sleep(HUNG_POLL).await;
                    latency += HUNG_POLL;
                }
                if let Some(drain) = waiting.lock().take() {
                    drain.run_with_latency(latency);
                }
            });
        };
        LogOptions {
            segment_bytes: SEGMENT_BYTES,
            cache_bytes: 1 << 20,
            writer: WriterMode::Driven(Arc::new(drive)),
            ..LogOptions::default()
        }
    }
}

/// The disk of one process, and the machine's disk for its probe.
struct ProbedDisk(FaultDisk, MachineDisk);

impl Disk for ProbedDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.0.create_dir_all(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.0.list(dir)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.0.free_bytes(dir)
    }

    fn open_probe(&self, _: &Path) -> io::Result<Option<Arc<dyn DiskProbe>>> {
        Ok(Some(Arc::new(Probe {
            disk: self.1.clone(),
            started: Mutex::default(),
        })))
    }
}

/// A probe that returns `WouldBlock` for as long as a real one would block.
struct Probe {
    disk: MachineDisk,
    /// Start of the unfinished call.
    started: Mutex<Option<Instant>>,
}

impl DiskProbe for Probe {
    fn check(&self) -> io::Result<()> {
        let (state, mut started) = (self.disk.state(), self.started.lock());
        let slow = Duration::from_millis(self.disk.slow_ms.load(Ordering::Relaxed));
        if started.get_or_insert_with(Instant::now).elapsed() < slow || state == DiskState::Hung {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        *started = None;
        match state {
            DiskState::Failing => Err(io::Error::from_raw_os_error(Errno::IO.raw_os_error())),
            _ => Ok(()),
        }
    }

    fn write(&self) -> io::Result<()> {
        self.check()?;
        match self.disk.state() {
            DiskState::Full => Err(io::Error::from_raw_os_error(Errno::NOSPC.raw_os_error())),
            _ => Ok(()),
        }
    }
}
