//! Crash reports: the reconciles that may have ended this process, in a file that the next process reads.
//!
//! Running reconciles are listed in memory only. They reach the file in two ways:
//!
//! - On an abort, the signal handler writes the reconcile of the aborting thread, or else all of them.
//! - An OOM kill gives no notice, so a watchdog thread keeps in the file those during which the process has grown.
//!
//! SIGKILL or a power cut at any other time leaves the file empty. Signals and memory belong to the process, and so
//! does this state. Without [`install`], as in the simulation, nothing is tracked.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

use foundation::{clock, task};
use parking_lot::{Mutex, MutexGuard};

use super::os;
use super::plan::{self, Report};
use crate::kinds::Key;

/// Interval between two readings of the resident memory, while any reconcile runs.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// Growth of the resident memory during a reconcile that makes it a suspect.
const GROWTH_BYTES_MAX: u64 = 32 << 20;
const REPORT_BYTES_MAX: u64 = 256 << 10;
/// Attempts of the signal handler to take a lock, and the pause between them. The aborting thread itself may hold it.
const LOCK_ATTEMPTS: usize = 2_000;
const LOCK_PAUSE: Duration = Duration::from_millis(1);

static RECORDER: OnceLock<Recorder> = OnceLock::new();

thread_local! {
    /// The reconcile that this thread is running, or 0.
    static CURRENT: Cell<u64> = const { Cell::new(0) };
}

struct Recorder {
    /// Locked for each write, so that the watchdog cannot erase what the signal handler has written.
    file: Mutex<File>,
    watchdog: Thread,
    next_id: AtomicU64,
    running: Mutex<BTreeMap<u64, Running>>,
    /// Reports of earlier processes that are not in the store yet.
    unpublished: Mutex<Vec<(PathBuf, Report)>>,
}

struct Running {
    controller: &'static str,
    key: Key,
    /// Resident memory when the watchdog first saw the reconcile.
    baseline_bytes: Option<u64>,
}

impl Running {
    /// Writes the entry as [`plan::parse`] reads it. Allocates nothing.
    fn write(&self, is_certain: bool, mut out: impl io::Write) -> io::Result<()> {
        let evidence = if is_certain { plan::CERTAIN } else { plan::POSSIBLE };
        for field in [evidence, self.controller, &self.key.namespace, &self.key.name] {
            out.write_all(field.as_bytes())?;
            out.write_all(&[0])?;
        }
        Ok(())
    }
}

/// Reads the crash reports of earlier processes in `dir`, and starts to keep one for this process there. A second call
/// has no effect.
pub fn install(dir: &Path) -> io::Result<()> {
    if RECORDER.get().is_some() {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    let mut unpublished = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        match read(&path) {
            Ok(report) if !report.suspects.is_empty() => unpublished.push((path, report)),
            _ => drop(fs::remove_file(path)),
        }
    }
    unpublished.sort_by_key(|(_, report)| report.at_unix_ms);
    let name = format!("{}-{}", clock::now_ms(), std::process::id());
    let file = File::options().append(true).create_new(true).open(dir.join(name))?;
    let statm = File::open("/proc/self/statm")?;
    let watchdog = task::Thread::critical("crash-watchdog").spawn(move || RECORDER.wait().watch(&statm))?;
    RECORDER.get_or_init(|| Recorder {
        file: Mutex::new(file),
        watchdog: watchdog.thread().clone(),
        next_id: AtomicU64::new(1),
        running: Mutex::default(),
        unpublished: Mutex::new(unpublished),
    });
    os::handle_abort()
}

fn read(path: &Path) -> io::Result<Report> {
    let (file, mut bytes) = (File::open(path)?, Vec::new());
    (&file).take(REPORT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(Report {
        id: path.file_name().unwrap_or_default().to_string_lossy().into_owned(),
        at_unix_ms: clock::unix_ms(file.metadata()?.modified()?),
        suspects: plan::parse(&bytes),
    })
}

/// Returns the reports of earlier processes that are not in the store yet.
pub(super) fn unpublished() -> Vec<Report> {
    let Some(recorder) = RECORDER.get() else {
        return Vec::new();
    };
    let reports = recorder.unpublished.lock();
    reports.iter().map(|(_, report)| report.clone()).collect()
}

/// Deletes the reports of earlier processes, which the store now has.
pub(super) fn forget_published() {
    let published = RECORDER
        .get()
        .map(|recorder| std::mem::take(&mut *recorder.unpublished.lock()));
    for (path, _) in published.unwrap_or_default() {
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(path = %path.display(), %error, "failed to delete a crash report");
        }
    }
}

impl Recorder {
    fn watch(&self, statm: &File) {
        let mut written = Vec::new();
        loop {
            thread::sleep(SAMPLE_INTERVAL);
            let (resident, mut suspects) = (resident_bytes(statm).unwrap_or(0), Vec::new());
            let mut running = self.running.lock();
            for one in running.values_mut() {
                if resident > *one.baseline_bytes.get_or_insert(resident) + GROWTH_BYTES_MAX {
                    // Writing to memory cannot fail.
                    let _ = one.write(false, &mut suspects);
                }
            }
            let is_idle = running.is_empty();
            drop(running);
            if suspects != written {
                // The page cache outlives the process, so no fsync is needed.
                let mut file = self.file.lock();
                let result = file.set_len(0).and_then(|()| file.write_all(&suspects));
                drop(file);
                if let Err(error) = result {
                    tracing::debug!(%error, "failed to write the crash report");
                }
                written = suspects;
            }
            if is_idle {
                thread::park();
            }
        }
    }
}

fn resident_bytes(statm: &File) -> Option<u64> {
    let mut buffer = [0; 128];
    let length = statm.read_at(&mut buffer, 0).ok()?;
    let pages = std::str::from_utf8(&buffer[..length]).ok()?.split(' ').nth(1)?;
    Some(pages.parse::<u64>().ok()? * os::page_bytes())
}

/// Writes the suspects of an abort. Runs in a signal handler, so it neither allocates nor blocks on a lock.
pub(super) fn on_abort() {
    let Some(recorder) = RECORDER.get() else { return };
    let (Some(running), Some(file)) = (lock_patiently(&recorder.running), lock_patiently(&recorder.file)) else {
        return;
    };
    // Nothing is left to do about a failed write.
    let _ = match running.get(&CURRENT.get()) {
        Some(culprit) => culprit.write(true, &*file),
        None => running.values().try_for_each(|one| one.write(false, &*file)),
    };
    // The lock stays held, which keeps the watchdog from emptying the file.
    std::mem::forget(file);
}

fn lock_patiently<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    (0..LOCK_ATTEMPTS).find_map(|_| mutex.try_lock().ok_or_else(|| thread::sleep(LOCK_PAUSE)).ok())
}

/// Lists a reconcile as running until it is dropped.
pub(super) struct Tracked(u64);

impl Tracked {
    pub(crate) fn new(controller: &'static str, key: &Key) -> Self {
        let Some(recorder) = RECORDER.get() else { return Self(0) };
        let id = recorder.next_id.fetch_add(1, Ordering::Relaxed);
        let running = Running {
            controller,
            key: key.clone(),
            baseline_bytes: None,
        };
        recorder.running.lock().insert(id, running);
        recorder.watchdog.unpark();
        Self(id)
    }

    /// Runs a part of the reconcile on this thread.
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        struct Restore(u64);
        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0);
            }
        }
        if self.0 != 0 {
            os::enlarge_signal_stack();
        }
        let _outer = Restore(CURRENT.replace(self.0));
        work()
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        if let Some(recorder) = RECORDER.get() {
            recorder.running.lock().remove(&self.0);
        }
    }
}
