//! Checks of the data directory: write permission, free space and fsync latency.

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use engenho_kubelet::{Signal, Thresholds};
use foundation::human::bytes;

use super::{Check, Level};

/// Free space below which a member will soon step down, and below which it should not start.
const FREE_WARN_BYTES: u64 = 4 << 30;
const FREE_FAIL_BYTES: u64 = 256 << 20;
/// Number of timed writes, and the time limit for all of them.
const SYNCS: usize = 40;
const SYNCS_DEADLINE: Duration = Duration::from_secs(3);
/// Thresholds of the median fsync latency. Every write to the cluster waits for the disks of a majority.
const SYNC_WARN: Duration = Duration::from_millis(10);
const SYNC_FAIL: Duration = Duration::from_millis(200);

/// Runs the storage checks.
pub(crate) fn checks(data_dir: &Path, runs_pods: bool) -> Vec<Check> {
    let Some(place) = existing(data_dir) else {
        return vec![Check::new(
            "data directory",
            Level::Fail,
            format!("no parent directory of {} exists", data_dir.display()),
            "choose another with --data-dir",
        )];
    };
    let writable = match timed_syncs(&place) {
        Ok(times) => {
            let note = if place == data_dir { "" } else { " (not created yet)" };
            vec![
                Check::ok("data directory", format!("{} is writable{note}", data_dir.display())),
                latency(times),
            ]
        }
        Err(error) => vec![Check::new(
            "data directory",
            Level::Fail,
            format!("{} is not writable: {error}", place.display()),
            "choose another with --data-dir, or run as its owner",
        )],
    };
    let mut checks = writable;
    checks.extend(space(&place, runs_pods));
    checks
}

/// Returns the directory, or its nearest existing ancestor.
fn existing(path: &Path) -> Option<PathBuf> {
    let absolute = std::path::absolute(path).ok()?;
    absolute.ancestors().find(|path| path.is_dir()).map(Path::to_path_buf)
}

/// A temporary file that is removed on drop.
struct Scratch {
    path: PathBuf,
    file: File,
}

impl Scratch {
    fn new(directory: &Path) -> io::Result<Self> {
        let path = directory.join(format!(".engenho-doctor-{}", std::process::id()));
        let file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)?;
        Ok(Self { path, file })
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Returns the sorted latencies of overwriting and syncing 4 KiB, as the Raft log does in its preallocated segments.
fn timed_syncs(directory: &Path) -> io::Result<Vec<Duration>> {
    let mut scratch = Scratch::new(directory)?;
    let block = [0x5a; 4096];
    scratch.file.write_all(&block)?;
    scratch.file.sync_all()?;
    let started = Instant::now();
    let mut times = Vec::with_capacity(SYNCS);
    while times.len() < SYNCS && started.elapsed() < SYNCS_DEADLINE {
        let begin = Instant::now();
        scratch.file.rewind()?;
        scratch.file.write_all(&block)?;
        scratch.file.sync_data()?;
        times.push(begin.elapsed());
    }
    times.sort();
    Ok(times)
}

fn latency(times: Vec<Duration>) -> Check {
    let (Some(median), Some(worst)) = (times.get(times.len() / 2), times.last()) else {
        return Check::new(
            "disk sync",
            Level::Warn,
            "no fsync completed in time",
            "use a faster disk for --data-dir",
        );
    };
    let ms = |time: &Duration| time.as_secs_f64() * 1000.0;
    let found = format!("fsync latency: median {:.1} ms, max {:.1} ms", ms(median), ms(worst));
    match *median {
        median if median >= SYNC_FAIL => Check::new(
            "disk sync",
            Level::Fail,
            found,
            "leader elections would time out: use a faster disk for --data-dir",
        ),
        median if median >= SYNC_WARN => Check::new(
            "disk sync",
            Level::Warn,
            found,
            "API writes will be slow: use a disk with less than 10 ms for a voter's --data-dir",
        ),
        _ => Check::ok("disk sync", found),
    }
}

fn free_space(free: u64, capacity: u64, runs_pods: bool) -> Check {
    let found = format!("{} free", bytes(free));
    let advice = "free some space, or choose another disk with --data-dir";
    let threshold = Thresholds::default().hard_threshold(Signal::NodefsAvailable, capacity);
    match free {
        0..FREE_FAIL_BYTES => Check::new("disk space", Level::Fail, found, advice),
        _ if runs_pods && free < threshold => Check::new(
            "disk space",
            Level::Warn,
            format!("{found}, below the default eviction threshold of {}", bytes(threshold)),
            "the Node will have DiskPressure and reject pods: free some space, or set evictionHard in --kubelet-config",
        ),
        FREE_FAIL_BYTES..FREE_WARN_BYTES => Check::new("disk space", Level::Warn, found, advice),
        _ => Check::ok("disk space", found),
    }
}

fn space(directory: &Path, runs_pods: bool) -> Vec<Check> {
    let stat = match rustix::fs::statvfs(directory) {
        Ok(found) => found,
        Err(error) => {
            let found = format!("failed to get the free space of {}: {error}", directory.display());
            return vec![Check::new(
                "disk space",
                Level::Warn,
                found,
                "choose another with --data-dir",
            )];
        }
    };
    let [free, capacity] = [stat.f_bavail, stat.f_blocks].map(|blocks| blocks.saturating_mul(stat.f_frsize));
    let mut checks = vec![free_space(free, capacity, runs_pods)];
    if engenho_host::data_dir::is_in_memory(directory) {
        let found = format!("{} is on tmpfs or ramfs", directory.display());
        checks.push(Check::new(
            "disk kind",
            Level::Warn,
            found,
            "acknowledged writes are lost on reboot: use a persistent disk for --data-dir",
        ));
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_existing_directory_is_checked() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(existing(&dir.path().join("a/b")).unwrap(), dir.path());
        std::fs::write(dir.path().join("file"), "").unwrap();
        assert_eq!(existing(&dir.path().join("file")).unwrap(), dir.path());
    }

    #[test]
    fn level_follows_median_sync_latency() {
        let check = |ms: u64| latency(vec![Duration::from_millis(ms); 3]).level;
        assert_eq!([1, 10, 200].map(check), [Level::Ok, Level::Warn, Level::Fail]);
        assert_eq!(latency(vec![]).level, Level::Warn);
    }

    #[test]
    fn free_space_below_the_eviction_threshold_warns_only_with_pods() {
        let check = |free_gib: u64, runs_pods| free_space(free_gib << 30, 1000 << 30, runs_pods);
        assert_eq!(
            [0, 49, 50].map(|free| check(free, true).level),
            [Level::Fail, Level::Warn, Level::Ok]
        );
        assert_eq!(
            [0, 3, 49].map(|free| check(free, false).level),
            [Level::Fail, Level::Warn, Level::Ok]
        );
        assert!(check(3, true).advice.contains("DiskPressure"));
    }

    #[test]
    fn unwritable_data_directory_fails() {
        let checks = checks(Path::new("/proc/engenho"), false);
        assert_eq!(checks[0].level, Level::Fail, "{checks:?}");
    }
}
