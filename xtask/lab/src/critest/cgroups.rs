//! Removal of the parent cgroups that containerd creates for critest's pods and never removes.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Mount point of cgroup v2, or the directory of the v1 hierarchies.
pub(crate) const ROOT: &str = "/sys/fs/cgroup";
/// containerd's default, and critest's choice for a runtime that does not report the cgroupfs driver.
const PARENTS: [&str; 2] = ["k8s.io", "test.slice"];

/// The parent cgroups that did not exist before the run. Dropping it removes them, unless they are in use.
pub(crate) struct NewParents(Vec<PathBuf>);

impl NewParents {
    pub(crate) fn below(root: &Path) -> Self {
        let hierarchies = if root.join("cgroup.controllers").exists() {
            vec![root.to_owned()]
        } else {
            let entries = fs::read_dir(root).into_iter().flatten().flatten();
            entries.map(|entry| entry.path()).collect()
        };
        let parents = hierarchies.iter().flat_map(|dir| PARENTS.map(|name| dir.join(name)));
        Self(parents.filter(|parent| !parent.exists()).collect())
    }
}

impl Drop for NewParents {
    fn drop(&mut self) {
        for parent in &self.0 {
            if let Err(error) = fs::remove_dir(parent)
                && error.kind() != ErrorKind::NotFound
            {
                eprintln!("failed to remove the cgroup {}: {error}", parent.display());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_and_unused_parents_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        let create = |names: [&str; 2]| names.map(|name| fs::create_dir_all(path(name)).unwrap());
        create(["cpu/k8s.io", "pids"]);
        let parents = NewParents::below(root.path());
        create(["cpu/test.slice", "pids/k8s.io/pod"]);
        drop(parents);
        let left = ["cpu/k8s.io", "cpu/test.slice", "pids/k8s.io/pod"].map(|name| path(name).exists());
        assert_eq!(left, [true, false, true]);
    }
}
