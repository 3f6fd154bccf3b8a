//! On-disk record of a testbed. It is written before anything is created, so that a later run can clean up after a
//! crashed one.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

/// Directory of the records. A reboot clears it, along with the testbeds themselves.
const FOLDER: &str = "/run/engenho-ground";

/// Description of a testbed, from which all its names are derived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TestbedRecord {
    pub(super) name: String,
    pub(super) hosts: u8,
    /// The uplink of each host. Empty if all are on the bridge.
    #[serde(default)]
    pub(super) uplinks: Vec<super::Uplink>,
    /// Parent of the hosts' data directories.
    pub(super) root: PathBuf,
    /// The process that removes the testbed; `None` if it is persistent.
    pub(super) owner: Option<Owner>,
}

/// A process identity that is safe against PID reuse.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    pid: u32,
    /// Start time, in clock ticks since boot.
    started: u64,
}

impl Owner {
    /// Returns the identity of this process.
    pub(super) fn current() -> anyhow::Result<Self> {
        let pid = std::process::id();
        let started = started(pid).context("failed to read this process's start time from /proc")?;
        Ok(Self { pid, started })
    }

    fn is_alive(self) -> bool {
        started(self.pid) == Some(self.started)
    }
}

fn started(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The start time is field 22. Count from the state (field 3), because the command name may contain spaces.
    let (_, rest) = stat.rsplit_once(") ")?;
    rest.split(' ').nth(19)?.parse().ok()
}

impl TestbedRecord {
    fn path(name: &str) -> PathBuf {
        Path::new(FOLDER).join(format!("{name}.json"))
    }

    pub(super) fn write(&self) -> anyhow::Result<()> {
        let path = Self::path(&self.name);
        let written = fs::create_dir_all(FOLDER).and_then(|()| fs::write(&path, serde_json::to_vec(self)?));
        written.with_context(|| format!("failed to write {}", path.display()))
    }

    /// Removes the record. Succeeds if another run has already removed it.
    pub(super) fn remove(&self) -> anyhow::Result<()> {
        let path = Self::path(&self.name);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(error).with_context(|| format!("failed to remove {}", path.display()))
            }
            _ => Ok(()),
        }
    }

    /// Returns the records of all testbeds on this machine.
    pub(super) fn all() -> Vec<Self> {
        let files = fs::read_dir(FOLDER).into_iter().flatten().flatten();
        // Skip unreadable records, which are still being written.
        let read = |path: PathBuf| serde_json::from_slice(&fs::read(path).ok()?).ok();
        let mut all: Vec<Self> = files.filter_map(|file| read(file.path())).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    /// Returns true if the owner has exited without removing the testbed.
    pub(super) fn is_orphaned(&self) -> bool {
        self.owner.is_some_and(|owner| !owner.is_alive())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reused_pid_is_not_mistaken_for_the_owner() {
        let owner = Owner::current().unwrap();
        assert!(owner.is_alive());
        let earlier = Owner {
            started: owner.started - 1,
            ..owner
        };
        assert!(!earlier.is_alive());
    }
}
