//! The measured use of one disk, for each directory and writer.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::watch::Watch;

/// A directory whose walk takes longer is walked again only if the others do not explain a change of the free space.
const QUICK_WALK: Duration = Duration::from_millis(50);
/// The multiple of its duration for which such a walk is not repeated.
const REST_FACTOR: u32 = 3;
/// Interval of the readings of the free space during a walk.
const READING_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, Copy)]
struct Walk {
    bytes: u64,
    duration: Duration,
    ended: Instant,
}

/// A directory to measure.
pub(super) struct Directory {
    pub path: PathBuf,
    /// False if no pod writes to it, so that one walk is enough.
    pub may_change: bool,
}

#[derive(Default)]
pub(super) struct Ledger {
    walks: BTreeMap<PathBuf, Walk>,
    /// The directories that pods could write to at the last measurement.
    changing: BTreeSet<PathBuf>,
    /// The sum of the free space and all directories when the slow ones were last walked.
    balance_bytes: u64,
    /// The use of each writer when the disk last had room; `None` before the first measurement.
    baselines: Option<BTreeMap<String, u64>>,
}

impl Ledger {
    pub fn bytes(&self, path: &Path) -> u64 {
        self.walks.get(path).map_or(0, |walk| walk.bytes)
    }

    /// Brings the sizes of the directories up to date, and forgets all others. It keeps `watch` reading meanwhile.
    pub fn measure(&mut self, directories: &[Directory], watch: &mut Watch, is_stopped: &dyn Fn() -> bool) {
        let free_bytes = watch.free_bytes;
        let paths = BTreeSet::from_iter(directories.iter().map(|directory| &directory.path));
        self.walks.retain(|path, _| paths.contains(path));
        let before_bytes = self.total_bytes();
        let mut slow = Vec::new();
        let mut has_new = false;
        for Directory { path, may_change } in directories {
            match self.walks.get(path) {
                Some(walk) if walk.duration > QUICK_WALK => slow.push((path, *walk)),
                Some(_) if !may_change && !self.changing.contains(path) => {}
                known => {
                    has_new |= known.is_none();
                    self.walk(path, watch, is_stopped);
                }
            }
        }
        let changing = directories.iter().filter(|directory| directory.may_change);
        self.changing.extend(changing.map(|directory| directory.path.clone()));
        // A quick directory that grows during its walk raises the balance, which must not delay its writer's stop.
        let balance_bytes = free_bytes.saturating_add(self.total_bytes());
        let has_grown = !has_new && self.total_bytes() > before_bytes + watch.disk.step_bytes();
        let is_explained = balance_bytes.abs_diff(self.balance_bytes) < watch.disk.lead_bytes() / 2
            || (has_grown && balance_bytes > self.balance_bytes);
        if is_explained && !slow.is_empty() {
            return;
        }
        let mut is_complete = true;
        for (path, walk) in slow {
            if !self.changing.contains(path) {
                continue;
            }
            if walk.ended.elapsed() < walk.duration * REST_FACTOR {
                is_complete = false;
            } else {
                self.walk(path, watch, is_stopped);
            }
        }
        if is_complete {
            self.balance_bytes = free_bytes.saturating_add(self.total_bytes());
            let changing = directories.iter().filter(|directory| directory.may_change);
            self.changing = BTreeSet::from_iter(changing.map(|directory| directory.path.clone()));
        }
    }

    fn total_bytes(&self) -> u64 {
        self.walks.values().map(|walk| walk.bytes).fold(0, u64::saturating_add)
    }

    fn walk(&mut self, path: &Path, watch: &mut Watch, is_stopped: &dyn Fn() -> bool) {
        let began = Instant::now();
        let mut read = began;
        let measured = engenho_mounts::measure(path, &mut || {
            if read.elapsed() < READING_INTERVAL {
                return true;
            }
            watch.read();
            read = Instant::now();
            !is_stopped()
        });
        let bytes = measured.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to measure disk usage");
            if path.exists() { self.bytes(path) } else { 0 }
        });
        // On a busy machine, a single walk can be slow by chance.
        let previous = self.walks.get(path).map_or(Duration::MAX, |walk| walk.duration * 2);
        let walk = Walk {
            bytes,
            duration: began.elapsed().min(previous.max(QUICK_WALK / 8)),
            ended: Instant::now(),
        };
        self.walks.insert(path.to_owned(), walk);
    }

    /// Returns the growth of a writer. One that appeared after the first measurement began empty.
    pub fn growth_bytes(&self, writer: &str, used_bytes: u64) -> u64 {
        let Some(baselines) = &self.baselines else { return 0 };
        used_bytes.saturating_sub(baselines.get(writer).copied().unwrap_or(0))
    }

    /// Records the use of all writers. Growth counts from it if `is_settled`, and otherwise from the lowest use.
    pub fn record(&mut self, mut used: BTreeMap<String, u64>, is_settled: bool) {
        if let Some(baselines) = self.baselines.as_ref().filter(|_| !is_settled) {
            for (writer, bytes) in &mut used {
                *bytes = baselines.get(writer).map_or(0, |baseline| (*bytes).min(*baseline));
            }
        }
        self.baselines = Some(used);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_counts_from_the_last_time_that_the_disk_had_room() {
        let mut ledger = Ledger::default();
        let used = |bytes| BTreeMap::from([("old".to_owned(), bytes)]);
        assert_eq!(ledger.growth_bytes("old", 50), 0, "it was there before the kubelet");
        ledger.record(used(50), false);
        ledger.record(used(60), false);
        assert_eq!([ledger.growth_bytes("old", 70), ledger.growth_bytes("new", 7)], [20, 7]);
        ledger.record(used(70), true);
        assert_eq!(ledger.growth_bytes("old", 70), 0);
        ledger.record(used(10), false);
        assert_eq!(ledger.growth_bytes("old", 70), 60);
    }
}
