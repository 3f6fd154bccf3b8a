//! Offline inspection of a replica's Raft log.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use openraft::EntryPayload;
use revoada_log::{Disk, Log, LogOptions, WriterMode};

use super::signed;

/// One entry of a durable log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// Log index.
    pub index: u64,
    /// Term of the leader that appended the entry.
    pub term: u64,
    /// The entry's encoded [`revoada_core::command::Command`], if it has one.
    pub command: Option<Bytes>,
    /// The whole entry as stored, without the signature that a witness keeps.
    pub raw: Bytes,
}

/// A replica's durable log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogContent {
    /// Index up to which the log was purged.
    pub purged: u64,
    /// The remaining entries, in order.
    pub entries: Vec<LogEntry>,
}

/// Reads the log of the closed replica in `dir` (`raft/epoch-N` in a member's data directory). A torn tail is
/// truncated, as at startup; corruption before the tail is an error.
pub fn read_log(disk: Arc<dyn Disk>, dir: &Path) -> std::io::Result<LogContent> {
    let options = LogOptions {
        writer: WriterMode::Inline,
        ..LogOptions::default()
    };
    let log = Log::open(disk, &dir.join("log"), options).map_err(std::io::Error::other)?;
    let purged = log.purged().map_or(0, |(index, _)| index);
    let mut entries = Vec::new();
    if let (Some(first), Some(last)) = (log.first_index(), log.last_index()) {
        for (index, raw) in log.read(first..last + 1, usize::MAX)? {
            let (entry, signature) = signed::split(&raw)?;
            let raw = raw.slice(..raw.len() - signature.len());
            let command = match entry.payload {
                EntryPayload::Normal(payload) => Some(payload.0),
                EntryPayload::Blank | EntryPayload::Membership(_) => None,
            };
            entries.push(LogEntry {
                index,
                term: **entry.log_id.committed_leader_id(),
                command,
                raw,
            });
        }
    }
    Ok(LogContent { purged, entries })
}
