//! I/O whose results can be verified.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::JoinHandle;

use foundation::Wait;

use crate::cluster::{HANG, MIB};

pub(crate) fn pattern(seed: u64, length: u64) -> Vec<u8> {
    let mut unit = [0; 509];
    fastrand::Rng::with_seed(seed).fill(&mut unit);
    let mut data = unit.repeat(length as usize / unit.len() + 1);
    data.truncate(length as usize);
    data
}

/// Calls `work` with the device opened for direct I/O, and an aligned buffer of 1 MiB.
fn direct<T>(device: &Path, work: impl FnOnce(File, &mut [u8]) -> io::Result<T>) -> io::Result<T> {
    let file = File::options()
        .read(true)
        .write(true)
        .custom_flags(libc::O_DIRECT)
        .open(device)?;
    let mut buffer = vec![0_u8; MIB as usize + 4096];
    let start = buffer.as_ptr().align_offset(4096);
    work(file, &mut buffer[start..][..MIB as usize])
}

/// Writes and flushes one MiB.
pub(crate) fn write(device: &Path, mib: u64, seed: u64) -> io::Result<()> {
    write_unflushed(device, mib, seed)?.sync_data()
}

/// Writes one MiB, and returns the open device.
pub(crate) fn write_unflushed(device: &Path, mib: u64, seed: u64) -> io::Result<File> {
    direct(device, |file, buffer| {
        buffer.copy_from_slice(&pattern(seed, MIB));
        file.write_all_at(buffer, mib * MIB)?;
        Ok(file)
    })
}

pub(crate) fn read(device: &Path, mib: u64) -> io::Result<Vec<u8>> {
    direct(device, |file, buffer| {
        file.read_exact_at(buffer, mib * MIB).map(|()| buffer.to_vec())
    })
}

#[track_caller]
pub(crate) fn assert_holds(device: &Path, mib: u64, seed: u64) {
    assert!(
        read(device, mib).unwrap() == pattern(seed, MIB),
        "MiB {mib} is not pattern {seed}"
    );
}

const FILES: u64 = 64;
const FILE_BYTES: u64 = 20_000;

/// Replaces files in a directory durably and in turn, until it is stopped or fails.
pub(crate) struct Writer {
    committed: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<io::Result<()>>,
}

impl Writer {
    pub(crate) fn start(dir: &Path) -> Self {
        let (committed, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (dir, count, stopped) = (dir.to_owned(), committed.clone(), stop.clone());
        let thread = std::thread::spawn(move || {
            while !stopped.load(SeqCst) {
                let number = count.load(SeqCst);
                foundation::file::replace(
                    &dir.join((number % FILES).to_string()),
                    pattern(number, FILE_BYTES),
                    0o600,
                )?;
                count.fetch_add(1, SeqCst);
            }
            Ok(())
        });
        Self {
            committed,
            stop,
            thread,
        }
    }

    #[track_caller]
    pub(crate) fn await_progress(&self) {
        let goal = self.committed.load(SeqCst) + 10;
        let reached = || self.committed.load(SeqCst) >= goal || self.thread.is_finished();
        Wait::new("the writer", HANG).block_until_true(reached).unwrap();
        assert!(!self.thread.is_finished(), "the writer has failed");
    }

    /// Returns the number of commits, and the error that ended them.
    pub(crate) fn finish(self) -> (u64, io::Result<()>) {
        self.stop.store(true, SeqCst);
        self.join()
    }

    /// [`Self::finish`] for a writer that must fail.
    pub(crate) fn join(self) -> (u64, io::Result<()>) {
        Wait::new("the writer to end", HANG)
            .block_until_true(|| self.thread.is_finished())
            .unwrap();
        (self.committed.load(SeqCst), self.thread.join().unwrap())
    }

    /// Checks every file except the one that a further commit was replacing.
    pub(crate) fn verify(dir: &Path, committed: u64) {
        for number in committed.saturating_sub(FILES - 1)..committed {
            let content = fs::read(dir.join((number % FILES).to_string())).unwrap();
            assert!(content == pattern(number, FILE_BYTES), "commit {number} is lost");
        }
    }
}
