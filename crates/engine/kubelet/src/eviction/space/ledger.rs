//! The measured use of one disk's directories.
//!
//! A small directory is walked at each measurement. A large one can take minutes, so it is walked on another thread,
//! and only if the small ones do not explain a change of the free space. Its open files show its growth meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use foundation::task::Thread;
use foundation::tree::{Usage, measure};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The most entries of a small directory.
const SMALL_ENTRIES_MAX: u64 = if cfg!(test) { 8 } else { 5000 };
/// The most large directories that are walked at a time.
const WALKS_MAX: usize = 4;
/// The part of a walk's duration that earns no rest.
const SHORT_WALK: Duration = Duration::from_secs(1);
/// The multiple of the remainder for which the walk is not repeated.
const REST_FACTOR: u32 = 3;
/// The multiple of its duration after which the walk of a stopped claim is repeated for any change.
const REST_FACTOR_STOPPED: u32 = 10;

/// A directory to measure.
#[derive(Default)]
pub(super) struct Directory {
    pub path: PathBuf,
    /// False if no pod writes to it, so that one walk is enough.
    pub may_change: bool,
    /// True if it waits for its files to be deleted.
    pub is_stopped: bool,
    /// The bytes of its open files by inode, if it is large.
    pub open_files: BTreeMap<u64, u64>,
}

/// The state of the disk at the start of a measurement.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub free: Usage,
    /// The change that large directories can hide without harm.
    pub tolerance: Usage,
}

/// A walk on another thread. It ends when this is dropped.
struct Walk {
    thread: JoinHandle<(Option<Usage>, Duration)>,
    _stop: DropGuard,
}

#[derive(Default)]
struct Large {
    walk: Option<Walk>,
    /// The sum of the free space and the small directories when the last walk began.
    balance: Option<Usage>,
    /// The end and the duration of the last walk.
    last: Option<(Instant, Duration)>,
    /// The bytes of each open file when it was first seen after that walk.
    opened: BTreeMap<u64, u64>,
    /// Their growth since.
    growth_bytes: u64,
}

#[derive(Default)]
struct Entry {
    usage: Usage,
    /// False until a walk has ended that began after the entry was made or invalidated.
    is_current: bool,
    /// True if a pod could write to it since the last walk began.
    may_have_changed: bool,
    large: Option<Large>,
}

#[derive(Default)]
pub(super) struct Ledger {
    entries: BTreeMap<PathBuf, Entry>,
    /// The most by which a large directory may differ from its last walk.
    doubt_bytes: u64,
}

pub(super) fn add(one: Usage, other: Usage) -> Usage {
    Usage {
        bytes: one.bytes.saturating_add(other.bytes),
        inodes: one.inodes.saturating_add(other.inodes),
    }
}

/// Returns `None` if the directory exists, but was not measured.
fn walk(path: &Path, proceed: &mut dyn FnMut() -> bool) -> Option<Usage> {
    let failed = |error| {
        tracing::trace!(%error, "failed to measure disk usage");
        (!path.exists()).then(Usage::default)
    };
    measure(path, proceed).map_or_else(failed, Some)
}

impl Large {
    fn follow(&mut self, open_files: &BTreeMap<u64, u64>) {
        self.opened.retain(|inode, _| open_files.contains_key(inode));
        let growth = |(inode, bytes): (&u64, &u64)| bytes.saturating_sub(*self.opened.entry(*inode).or_insert(*bytes));
        self.growth_bytes = open_files.iter().map(growth).sum();
    }

    fn is_due(&self, balance: Usage, tolerance: Usage, is_stopped: bool) -> bool {
        let (Some(before), Some((ended, duration))) = (self.balance, self.last) else {
            return true;
        };
        let is_unexplained = before.bytes.abs_diff(balance.bytes) > tolerance.bytes
            || before.inodes.abs_diff(balance.inodes) > tolerance.inodes;
        (is_unexplained && ended.elapsed() >= duration.saturating_sub(SHORT_WALK) * REST_FACTOR)
            || (is_stopped && before != balance && ended.elapsed() >= duration * REST_FACTOR_STOPPED)
    }

    fn start(&mut self, path: PathBuf, balance: Usage) {
        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        let work = move || {
            let began = Instant::now();
            (walk(&path, &mut || !stop.is_cancelled()), began.elapsed())
        };
        match Thread::isolated("space walk").spawn(work) {
            Ok(thread) => self.walk = Some(Walk { thread, _stop: guard }),
            Err(error) => tracing::warn!(%error, "failed to start the measurement of a directory"),
        }
        self.balance = self.walk.as_ref().map(|_| balance);
    }
}

impl Entry {
    fn needs_walk(&self) -> bool {
        self.may_have_changed || !self.is_current
    }

    fn walk_if_small(&mut self, directory: &Directory, proceed: &mut dyn FnMut() -> bool) {
        let mut entries = 0;
        let usage = walk(&directory.path, &mut || {
            entries += 1;
            entries <= SMALL_ENTRIES_MAX && proceed()
        });
        if entries > SMALL_ENTRIES_MAX {
            self.large = Some(Large::default());
            return;
        }
        self.usage = usage.unwrap_or(self.usage);
        self.is_current = true;
        self.may_have_changed = directory.may_change;
    }

    /// Takes the result of a walk that has ended.
    fn collect(&mut self) {
        let Some(large) = &mut self.large else { return };
        let Some(walk) = large.walk.take_if(|walk| walk.thread.is_finished()) else {
            return;
        };
        let (usage, duration) = walk.thread.join().unwrap_or_default();
        large.last = Some((Instant::now(), duration));
        large.opened.clear();
        self.usage = usage.unwrap_or(self.usage);
        self.is_current = true;
        if usage.is_some_and(|usage| usage.inodes <= SMALL_ENTRIES_MAX / 2) {
            self.large = None;
        }
    }
}

impl Ledger {
    pub(crate) fn usage(&self, path: &Path) -> Usage {
        let with_growth = |entry: &Entry| Usage {
            bytes: entry.usage.bytes + entry.large.as_ref().map_or(0, |large| large.growth_bytes),
            ..entry.usage
        };
        self.entries.get(path).map(with_growth).unwrap_or_default()
    }

    pub(crate) fn is_large(&self, path: &Path) -> bool {
        self.entries.get(path).is_some_and(|entry| entry.large.is_some())
    }

    /// Returns false while the use of a directory is not known.
    pub(crate) fn is_current(&self, path: &Path) -> bool {
        self.entries.get(path).is_none_or(|entry| entry.is_current)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.entries.values().all(|entry| entry.is_current)
    }

    /// Makes the use of a directory unknown until it has been walked anew.
    pub(crate) fn invalidate(&mut self, path: &Path) {
        let Some(entry) = self.entries.get_mut(path) else {
            return;
        };
        entry.is_current = false;
        if let Some(large) = &mut entry.large {
            large.walk = None;
            large.balance = None;
        }
    }

    fn walks(&self) -> impl Iterator<Item = &Walk> {
        let entries = self.entries.values();
        entries.filter_map(|entry| entry.large.as_ref()?.walk.as_ref())
    }

    /// Returns true if a large directory may differ from its last walk by more than `bytes`.
    pub(crate) fn is_behind(&self, bytes: u64) -> bool {
        self.is_walking() || self.doubt_bytes > bytes
    }

    pub(crate) fn is_walking(&self) -> bool {
        self.walks().next().is_some()
    }

    /// Returns true if a walk has ended, whose result the next measurement takes.
    pub(crate) fn has_result(&self) -> bool {
        self.walks().any(|walk| walk.thread.is_finished())
    }

    /// Measures the small directories, starts the walks of large ones that are due, and forgets all others. It calls
    /// `proceed` for each entry that it visits.
    pub(crate) fn measure(&mut self, directories: &[Directory], reading: Reading, proceed: &mut dyn FnMut() -> bool) {
        let paths = BTreeSet::from_iter(directories.iter().map(|directory| &directory.path));
        self.entries.retain(|path, _| paths.contains(path));
        for directory in directories {
            let entry = self.entries.entry(directory.path.clone()).or_default();
            entry.collect();
            entry.may_have_changed |= directory.may_change;
            if entry.large.is_none() && entry.needs_walk() {
                entry.walk_if_small(directory, proceed);
            }
        }
        let small = self.entries.values().filter(|entry| entry.large.is_none());
        let balance = small.map(|entry| entry.usage).fold(reading.free, add);
        let changing = self.entries.values().filter(|entry| entry.needs_walk());
        let earlier = changing.filter_map(|entry| entry.large.as_ref()?.balance);
        let doubts = earlier.map(|earlier| earlier.bytes.abs_diff(balance.bytes));
        self.doubt_bytes = doubts.max().unwrap_or(0);
        let mut walks = self.walks().count();
        for directory in directories {
            let Some(entry) = self.entries.get_mut(&directory.path) else {
                continue;
            };
            let may_start = entry.needs_walk() && walks < WALKS_MAX;
            let Some(large) = &mut entry.large else { continue };
            large.follow(&directory.open_files);
            if may_start && large.walk.is_none() && large.is_due(balance, reading.tolerance, directory.is_stopped) {
                large.start(directory.path.clone(), balance);
                entry.may_have_changed = directory.may_change;
                walks += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A directory that is large in tests.
    fn large(home: &Path) -> Directory {
        for number in 0..20 {
            fs::write(home.join(number.to_string()), "").unwrap();
        }
        Directory {
            path: home.to_owned(),
            may_change: true,
            ..Directory::default()
        }
    }

    fn measure_at(ledger: &mut Ledger, directory: &Directory, free_bytes: u64) {
        let bytes = |bytes| Usage { bytes, inodes: 0 };
        let reading = Reading {
            free: bytes(free_bytes),
            tolerance: bytes(10),
        };
        ledger.measure(std::slice::from_ref(directory), reading, &mut || true);
    }

    /// Returns the number of files once a walk has been started and has ended.
    fn count_at(ledger: &mut Ledger, directory: &Directory, free_bytes: u64) -> u64 {
        let began = Instant::now();
        for is_walking in [true, false] {
            while ledger.is_walking() != is_walking {
                assert!(
                    began.elapsed() < Duration::from_secs(30),
                    "is_walking is not {is_walking}"
                );
                measure_at(ledger, directory, free_bytes);
            }
        }
        ledger.usage(&directory.path).inodes - 1
    }

    #[test]
    fn large_directory_is_walked_in_the_background_when_a_change_is_unexplained() {
        let home = tempfile::tempdir().unwrap();
        let (mut ledger, mut directory) = (Ledger::default(), large(home.path()));
        measure_at(&mut ledger, &directory, 100);
        assert!(ledger.is_walking() && !ledger.is_current(home.path()));
        assert_eq!(count_at(&mut ledger, &directory, 100), 20);
        fs::remove_file(home.path().join("0")).unwrap();
        measure_at(&mut ledger, &directory, 110);
        assert!(ledger.is_complete() && ledger.is_behind(9) && !ledger.is_behind(10));
        assert_eq!(count_at(&mut ledger, &directory, 111), 19);

        // A small deletion can bring a stopped claim back within its request.
        directory.is_stopped = true;
        fs::remove_file(home.path().join("1")).unwrap();
        assert_eq!(count_at(&mut ledger, &directory, 112), 18);
        ledger.invalidate(home.path());
        assert!(!ledger.is_complete());
        assert_eq!(count_at(&mut ledger, &directory, 112), 18);
    }

    #[test]
    fn open_file_shows_growth_between_walks() {
        let home = tempfile::tempdir().unwrap();
        let (mut ledger, mut directory) = (Ledger::default(), large(home.path()));
        count_at(&mut ledger, &directory, 100);
        let walked_bytes = ledger.usage(home.path()).bytes;
        for (file_bytes, growth_bytes) in [(500, 0), (800, 300)] {
            directory.open_files.insert(7, file_bytes);
            measure_at(&mut ledger, &directory, 100);
            assert_eq!(ledger.usage(home.path()).bytes, walked_bytes + growth_bytes);
        }
    }
}
