//! Salvage of the latest readable state of a damaged replica, without changing its files.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use openraft::EntryPayload;
use revoada_core::command::Command;
use revoada_core::consensus::Application;
use revoada_log::{Disk, OpenError, SnapshotStore};

use super::state_machine::StateMachine;
use super::state_snapshot::StateSnapshot;
use super::types::Entry;
use super::v1;

/// The result of a salvage.
pub struct Salvaged {
    /// The state before the first entry that cannot be read.
    pub state: StateSnapshot,
    /// The highest index in any of the replica's files. The entries after the snapshot, up to this index, are lost.
    pub last_index: u64,
    /// The application payloads of the lost entries that are still readable.
    pub lost_payloads: Vec<Bytes>,
}

/// Applies the entries after the newest intact snapshot, up to the first gap. Later entries depend on the missing ones. Blocks.
pub(crate) fn salvage(disk: &Arc<dyn Disk>, dir: &Path, app: Arc<dyn Application>) -> io::Result<Salvaged> {
    let snapshot_dir = dir.join("snapshots");
    let mut positions = SnapshotStore::positions(&**disk, &snapshot_dir).map_err(io::Error::other)?;
    let newest_snapshot = positions.last().copied();
    let snapshots = loop {
        match SnapshotStore::open_verified(Arc::clone(disk), &snapshot_dir, positions.pop()) {
            Err(OpenError::Damaged { .. }) => {}
            opened => break opened.map_err(io::Error::other)?,
        }
    };
    let machine = StateMachine::open(app, snapshots)?;
    let entries = revoada_log::read_intact_entries(&**disk, &dir.join("log"))?;
    let next_index = || machine.last_applied().map_or(0, |id| id.index + 1);
    let mut lost_payloads = Vec::new();
    for (index, raw) in entries.range(next_index()..) {
        let entry: Entry = v1::decode("log entry", raw)?;
        if *index == next_index() {
            machine.apply_entry(&entry)?;
        } else if let EntryPayload::Normal(command) = entry.payload
            && let Ok(Command::App { payload, .. }) = Command::decode(&command.0)
        {
            lost_payloads.push(payload);
        }
    }
    Ok(Salvaged {
        state: machine.capture(),
        last_index: entries.keys().next_back().copied().max(newest_snapshot).unwrap_or(0),
        lost_payloads,
    })
}
