//! Messages of a backup session, as lines of JSON on a Unix socket of the member.
//!
//! The client sends a [`Request`], receives a [`Grant`], and then sends [`Progress`] and receives an [`Answer`] until it
//! has a [`Verdict`]. The member's messages are each wrapped in a `Result`, and an error ends the session.
//! A session lasts no longer than its connection, so the post hooks also run
//! when the client is killed.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use engenho_restic::Pause;
use engenho_volume_api::backups::LastBackup;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::catalog::Source;
use crate::identity::Identity;
use crate::{ClaimName, Verification};

/// The socket's name in the data directory.
pub(crate) const SOCKET_NAME: &str = "volume-backup.sock";
pub(crate) const LINE_BYTES_MAX: u64 = 1 << 20;
/// Time that a session waits for another one in the same namespace.
pub(crate) const QUEUE_DEADLINE: Duration = Duration::from_secs(3600);

/// The error for a message of another release.
pub(crate) const UNDECODABLE: &str = "failed to decode a message: use the same version of engenho as the member";

/// The client's first message.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Request {
    /// Asks for the claims that this node backs up, or whether this is one. The reply ends the session.
    List(Option<ClaimName>),
    Begin {
        claim: ClaimName,
        is_scheduled: bool,
    },
    /// Asks which repository the members expect at a location. This and the following are no sessions either.
    Expect(String),
    /// Names the repository that is about to be written. The reply is whether it is that of the member's schedule.
    Use(Identity),
    Checked(Findings),
    /// Asks for the member as a [`Writer`](crate::holder::Writer).
    Writer,
    /// Asks for the repository of the member's schedule, if it has one.
    Repository,
    /// Names backups that were deleted, and the newest that their volumes have left. The reply is the member's name.
    Forgotten {
        ids: Vec<String>,
        remaining: BTreeMap<String, LastBackup>,
    },
    /// Asks whether a session would wait for another one in this namespace.
    IsBusy(String),
    /// Asks for the IDs of the backups that any member has found damaged.
    Damaged,
    /// Opens a repository through a control member. The reply is the room of a backup, and frames of the relay follow.
    Relay(Box<crate::relay::Purpose>),
}

/// The result of reading a repository back.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Findings {
    pub location: String,
    /// `None` if that is not known.
    pub is_intact: Option<bool>,
    /// Each with the id of its cluster.
    pub verified: Vec<(String, Verification)>,
    /// IDs of the backups that do not restore.
    pub damaged: Vec<String>,
    /// The newest other backup of their volumes, by the name of the PersistentVolume.
    #[serde(default)]
    pub remaining: BTreeMap<String, LastBackup>,
}

/// The pre hooks have run, and `data` may be read.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub source: Source,
    /// A client that cannot pause pods does not know this name.
    #[serde(rename = "content")]
    pub data: Data,
    /// Time for which the pods of a directory may be paused.
    pub pause_max: Duration,
}

/// The data of a volume.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Data {
    /// A directory that pods may be writing to.
    Directory(PathBuf),
    /// A temporary snapshot. That of a raw block volume has no `fs_type`.
    Image { path: PathBuf, fs_type: Option<String> },
}

/// The result of the transfer.
pub(crate) type Outcome = Result<LastBackup, String>;

/// The client's messages after the grant.
#[derive(Serialize, Deserialize)]
pub(crate) enum Progress {
    Pause,
    Resume,
    #[serde(untagged)]
    Done(Outcome),
}

/// The member's reply to each [`Progress`].
#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    /// With the time after which the pods go on.
    Paused(Duration),
    Resumed(Pause),
    #[serde(untagged)]
    Done(Verdict),
}

/// Returns the way out for a local-path claim that cannot be read at one moment.
pub(crate) fn move_to_sized(claim: &ClaimName) -> String {
    format!("move the claim to a class with snapshots (`engenho volume move {claim} --storage-class sized`)")
}

/// The backup is valid. Without this message, the client deletes it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Verdict {
    /// Failures of hooks with `on-error: Continue`.
    pub warnings: Vec<String>,
    /// The failure of another hook.
    pub error: Option<String>,
}

pub(crate) fn encode(message: &impl Serialize) -> Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

pub(crate) fn decode<T: DeserializeOwned>(line: &str) -> Result<T> {
    ensure!(line.ends_with('\n'), "the backup was interrupted: run it again");
    serde_json::from_str(line).context(UNDECODABLE)
}

/// Returns [`Source::generation`] of a directory: its birth time, or else its inode. Blocks.
pub(crate) fn generation(directory: &Path) -> Result<String> {
    let metadata = std::fs::symlink_metadata(directory)
        .with_context(|| format!("failed to read {}: check that its disk is mounted", directory.display()))?;
    let born = metadata
        .created()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let born = born.filter(|born| !born.is_zero());
    Ok(born
        .map_or(u128::from(metadata.ino()), |born| born.as_nanos())
        .to_string())
}
