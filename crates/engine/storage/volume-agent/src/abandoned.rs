//! Hung devices of a data path that was killed, and their release.
//!
//! A device is this member's if its label is that of the runtime directory, or if it is in the list that the member
//! keeps in its state directory. The list outlives a container, whose successor has another runtime directory.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_blockdev::Stalled;
use engenho_datapath::{COMMAND, KEEPER_COMMAND};
use foundation::versioned::Format;
use foundation::{file, input};
use serde::{Deserialize, Serialize};

use crate::Directories;

/// Time without a completed request after which a device without a data path counts as hung.
const PATIENCE: Duration = Duration::from_secs(3);
const FORMAT: Format = Format { version: 1 };

/// The devices that the member has attached. They mean nothing after a reboot.
#[derive(Serialize, Deserialize)]
struct Attached {
    /// The device and inode of the state directory. A copy of it does not own the devices.
    owner: (u64, u64),
    /// The argument of the data path's processes.
    run: PathBuf,
    labels: Vec<String>,
}

fn path(directories: &Directories) -> PathBuf {
    directories.state.join("devices.json")
}

fn owner(directories: &Directories) -> std::io::Result<(u64, u64)> {
    fs::metadata(&directories.state).map(|state| (state.dev(), state.ino()))
}

/// Stores the list of the member's current devices. Blocks.
pub(crate) fn remember(directories: &Directories) -> Result<()> {
    let attached = Attached {
        owner: owner(directories)?,
        run: std::path::absolute(&directories.run)?,
        labels: engenho_blockdev::labels(&directories.run)?,
    };
    let path = path(directories);
    file::replace_volatile(&path, FORMAT.encode(&attached)?, file::PRIVATE)
        .with_context(|| format!("failed to write {}", path.display()))
}

fn recall(directories: &Directories) -> Option<Attached> {
    let attached: Attached = FORMAT.read(&path(directories)).ok()??;
    (attached.owner == owner(directories).ok()?).then_some(attached)
}

/// Returns the member's devices whose I/O waits although no data path runs. Blocks for 3 s if there may be one.
///
/// # Errors
/// The loop devices or the processes cannot be inspected, as without root.
pub fn hung_devices(directories: &Directories) -> Result<Vec<Stalled>> {
    let mut labels = engenho_blockdev::labels(&directories.run)?;
    let mut runs = vec![std::path::absolute(&directories.run)?];
    if let Some(attached) = recall(directories) {
        labels.extend(attached.labels);
        labels.sort();
        labels.dedup();
        runs.push(attached.run);
    }
    if labels.is_empty() || has_data_path(&runs)? {
        return Ok(Vec::new());
    }
    let stalled = Stalled::find(&labels, PATIENCE)?;
    // A process has no command line while it replaces its program.
    Ok(if has_data_path(&runs)? { Vec::new() } else { stalled })
}

/// Fails the I/O of the [hung devices](hung_devices), so that their users can exit, and frees the devices of an earlier
/// container. Returns the volumes of the hung ones. Blocks.
pub(crate) fn release(directories: &Directories) -> Result<Vec<String>> {
    let abort = |device: Stalled| {
        device.abort()?;
        Ok(device.name)
    };
    let released: Result<Vec<String>> =
        hung_devices(directories).and_then(|hung| hung.into_iter().map(abort).collect());
    let released = released.context("failed to release the hung devices of volumes")?;
    unbind_orphans(directories)?;
    Ok(released)
}

/// Unbinds the devices that a killed container has left on the host. No data path would adopt them, because their
/// labels are those of its runtime directory. Blocks.
fn unbind_orphans(directories: &Directories) -> Result<()> {
    let Some(attached) = recall(directories) else {
        return Ok(());
    };
    let own = engenho_blockdev::labels(&directories.run)?;
    if has_data_path(&[attached.run, std::path::absolute(&directories.run)?])? {
        return Ok(());
    }
    for label in attached.labels.iter().filter(|label| !own.contains(label)) {
        engenho_blockdev::release_orphan(label).with_context(|| format!("failed to free the loop device {label}"))?;
    }
    Ok(())
}

/// The control socket cannot tell: a process that hangs in its exit has not released that either.
fn has_data_path(runs: &[PathBuf]) -> Result<bool> {
    let mut processes = fs::read_dir("/proc").context("failed to list processes")?.flatten();
    Ok(processes.any(|process| {
        let line = input::read(process.path().join("cmdline"), 64 * input::KIB).unwrap_or_default();
        runs.iter().any(|run| is_data_path(&line, run))
    }))
}

fn is_data_path(command_line: &[u8], run: &Path) -> bool {
    let mut words = command_line.split(|byte| *byte == 0).skip(1);
    let is_helper = |word: &[u8]| word == COMMAND.as_bytes() || word == KEEPER_COMMAND.as_bytes();
    words.next().is_some_and(is_helper) && words.next() == Some(run.as_os_str().as_encoded_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_helpers_of_the_same_directory_count() {
        let is_ours = |line: &str| is_data_path(line.replace(' ', "\0").as_bytes(), Path::new("/run/a"));
        assert!(is_ours("engenho volume-keeper /run/a ") && is_ours("engenho volume-data-path /run/a "));
        for line in ["", "engenho volume-keeper /run/ab ", "engenho up /run/a "] {
            assert!(!is_ours(line), "{line}");
        }
    }

    #[test]
    fn copy_of_the_state_directory_owns_no_devices() {
        FORMAT.assert_fixture::<Attached>(r#"{"version":1,"owner":[1,2],"run":"/run/a","labels":["l"]}"#);
        let root = tempfile::tempdir().unwrap();
        let [original, copy] = ["a", "b"].map(|name| Directories::new(&root.path().join(name)));
        for directories in [&original, &copy] {
            fs::create_dir_all(&directories.state).unwrap();
        }
        remember(&original).unwrap();
        fs::copy(path(&original), path(&copy)).unwrap();
        assert!(recall(&original).is_some() && recall(&copy).is_none());
    }
}
