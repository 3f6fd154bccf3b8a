//! `stat` from the kernel's caches, which never waits for a disk or a file server.
//!
//! An async task can thus poll a path without waking a blocking thread, and use one only after a change.

use std::path::Path;
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, Statx, StatxFlags};
use rustix::io::Errno;

/// The coarsest resolution of a file system's timestamps. A second change within it may not show.
const RESOLUTION_MAX: Duration = Duration::from_secs(2);
/// Time after which every version changes. The cache misses what another host writes to a network file system.
const VERSION_LIFETIME: Duration = Duration::from_secs(30);
/// Attempts of a lookup. One also fails if any mount of the host changes meanwhile.
const ATTEMPTS_MAX: usize = 3;

/// Looks up `path`, and follows symlinks.
///
/// # Errors
/// `NOENT` if it is missing. After any other error, only a call that may block can tell. Kernels before 5.12 always fail.
pub fn lookup(path: &Path) -> Result<Statx, Errno> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let open = || rustix::fs::openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED);
    let mut attempts = std::iter::repeat_with(open).take(ATTEMPTS_MAX);
    let settled = attempts.find(|opened| !matches!(opened, Err(Errno::AGAIN)));
    let file = settled.ok_or(Errno::AGAIN)??;
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let wanted = StatxFlags::BASIC_STATS | StatxFlags::BTIME;
    rustix::fs::statx(&file, "", flags, wanted)
}

/// The version of a file, or of the set of a directory's entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Version {
    device: (u32, u32),
    inode: u64,
    changed: (i64, u32),
    /// The time of the lookup, in units of [`VERSION_LIFETIME`].
    period: u64,
}

impl Version {
    /// Returns the version of `path`, which may be missing. Returns `None` if it is not cached, or has just changed.
    /// Take it before reading the path: while a later call returns the same, the path is as it was read.
    pub fn of(path: &Path) -> Option<Self> {
        Self::at(path, crate::clock::now_ms() / 1000)
    }

    fn at(path: &Path, now_s: u64) -> Option<Self> {
        let stat = match lookup(path) {
            Ok(stat) => stat,
            Err(Errno::NOENT) => return Some(Self::default()),
            Err(_) => return None,
        };
        let age_s = stat.stx_ctime.tv_sec.abs_diff(now_s.cast_signed());
        (age_s > RESOLUTION_MAX.as_secs()).then_some(Self {
            device: (stat.stx_dev_major, stat.stx_dev_minor),
            inode: stat.stx_ino,
            changed: (stat.stx_ctime.tv_sec, stat.stx_ctime.tv_nsec),
            period: now_s / VERSION_LIFETIME.as_secs(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::Wait;

    #[test]
    fn version_of_a_directory_changes_with_its_entries_and_is_withheld_while_fresh() {
        let dir = tempfile::tempdir().unwrap();
        let Ok(stat) = lookup(dir.path()) else {
            return println!("skipped: the kernel has no RESOLVE_CACHED");
        };
        let created_s = stat.stx_ctime.tv_sec.cast_unsigned();
        assert_eq!(Version::at(dir.path(), created_s + 2), None);
        let settled = || Version::at(dir.path(), created_s + 3600);
        let empty = settled();
        assert!(empty.is_some() && empty == settled() && empty != Some(Version::default()));
        let later = Version::at(dir.path(), created_s + 3600 + VERSION_LIFETIME.as_secs());
        assert!(later.is_some() && later != empty);
        let changes = || {
            fs::remove_file(dir.path().join("file")).ok();
            fs::write(dir.path().join("file"), "").unwrap();
            (settled() != empty).then_some(()).ok_or("it is the same")
        };
        let wait = Wait::new("a new version", Duration::from_secs(60));
        wait.block_until(changes).unwrap();
    }
}
