//! The record of a join that could not reach its cluster. `engenho install` uses it to tell a member that waits for its
//! peers from one that has failed.

use std::path::Path;

use foundation::{file, input};

/// File in the data directory, with the PID in the first line and the reason in the second.
const FILE: &str = "join-wait";

/// Records that this process could not reach its cluster.
pub fn record(data_dir: &Path, reason: &str) {
    let text = format!("{}\n{reason}", std::process::id());
    if let Err(error) = file::replace_volatile(&data_dir.join(FILE), text, file::PRIVATE) {
        tracing::debug!(%error, "failed to record the join attempt");
    }
}

/// Returns the PID of the last process that could not reach the cluster, and its reason.
pub(crate) fn last(data_dir: &Path) -> Option<(u32, String)> {
    let text = input::read_to_string(data_dir.join(FILE), 64 * input::KIB).ok()?;
    let (pid, reason) = text.split_once('\n')?;
    Some((pid.parse().ok()?, reason.to_owned()))
}

/// Removes the record of a member that has joined.
pub fn clear(data_dir: &Path) {
    // Most members have none.
    let _ = std::fs::remove_file(data_dir.join(FILE));
}
