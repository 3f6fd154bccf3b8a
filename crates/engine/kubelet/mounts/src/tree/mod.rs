//! Ownership, size and removal of directory trees, on the race-safe walk of [`foundation::tree`].

mod ownership;
mod prune;
mod remove;

pub(crate) use ownership::{Ownership, Refusals, apply as apply_ownership};
pub use prune::Protected;
pub(crate) use remove::remove_tree;

use std::path::Path;

pub(crate) use foundation::tree::stat_of;
use foundation::tree::{DEPTH_MAX, Entry, Usage, WalkCallbacks, enter, measure, open_dir, walk};

use crate::VolumeError;

/// Measures a directory recursively, skipping other mounts.
///
/// # Errors
/// A system call failed.
pub(crate) fn usage_of(path: &Path) -> Result<Usage, VolumeError> {
    measure(path, &mut || true).map_err(VolumeError::os("measure", path))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rustix::fs::{Mode, OFlags, mkdirat, openat};

    use super::*;

    /// The tree is deeper than `PATH_MAX` allows a path to be.
    #[test]
    fn very_deep_tree_is_measured_and_removed() {
        const DEPTH: usize = 3 * DEPTH_MAX + 7;
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().join("top");
        fs::create_dir(&top).unwrap();
        let name = "x".repeat(100);
        let mut here = open_dir(&top).unwrap();
        for _ in 0..DEPTH {
            mkdirat(&here, &name, Mode::from_raw_mode(0o755)).unwrap();
            mkdirat(&here, "beside", Mode::from_raw_mode(0o755)).unwrap();
            here = openat(&here, &name, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty()).unwrap();
        }
        drop(here);
        assert_eq!(usage_of(&top).unwrap().inodes, 1 + 2 * DEPTH as u64);
        remove_tree(&top).unwrap();
        assert!(!top.exists());
    }
}
