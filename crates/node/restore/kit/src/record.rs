//! The replicated state of a restore: one record, and one key for each part that is not restored.

use std::path::Path;

use anyhow::{Result, ensure};
use engenho_apiserver::storage::Storage;
use engenho_backup::pending::{claim_key, key_prefix};
use engenho_points::ImagePart;
use engenho_store::{Compare, KeyRange, KeyValue, Op, RangeRequest, Store, Txn};
use engenho_volume_backup::{ClaimName, Epoch};
use foundation::versioned::Format;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const FORMAT: Format = Format { version: 1 };

/// The cluster's last restore.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// See [`crate::pending::Pending::started_ms`].
    pub started_ms: u64,
    /// The time at which no part was left.
    pub finished_ms: Option<u64>,
    pub point_ms: u64,
    pub total: Amount,
    /// The keys of the Jobs and CronJobs that are suspended.
    pub held: Vec<String>,
    /// The epoch that the restore began. A later one does not take the repository over on this record's evidence.
    pub epoch: Epoch,
    pub repository_id: String,
    /// The time of the original cluster's newest backup that is known.
    pub last_write_ms: u64,
    pub take_over: TakeOver,
}

/// The size of a set of parts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Amount {
    pub claims: u64,
    pub images: u64,
    pub bytes: u64,
}

/// The state of the take-over of the repository from the original cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum TakeOver {
    /// The original has not yet been silent for long enough.
    #[default]
    Waiting,
    /// The original has written after the restore, so only a person may take the repository over.
    OriginalRuns,
    /// It is done, or is not needed.
    Settled,
}

/// A claim or an image that is not restored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Part {
    pub subject: Subject,
    pub bytes: u64,
    pub state: State,
    /// True once the claim was found without data. Any data that it has then is that of a restore.
    pub was_missing: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Subject {
    Claim {
        claim: ClaimName,
        uid: String,
        /// ID of the restic snapshot.
        backup: String,
    },
    Image(ImagePart),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum State {
    Queued,
    /// This member works on it.
    Running(String),
    /// It needs another machine, which is described here.
    Waiting(String),
    /// The last attempt has failed with this error.
    Failed(String),
    /// The claim had data before the restore. This state is final.
    Skipped,
}

impl Part {
    pub(crate) fn key(&self) -> String {
        match &self.subject {
            Subject::Claim { claim, .. } => claim_key(&claim.to_string()),
            Subject::Image(image) => format!("{}image/{}/{}", parts_prefix(), image.platform, image.id),
        }
    }

    pub(crate) fn is_image(&self) -> bool {
        matches!(self.subject, Subject::Image(_))
    }

    /// Returns its kind and its name.
    pub(crate) fn title(&self) -> (&'static str, String) {
        match &self.subject {
            Subject::Claim { claim, .. } => ("claim", claim.to_string()),
            Subject::Image(image) => ("image", image.name().to_owned()),
        }
    }

    /// Returns whether it is expected to end without a person or another machine.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self.state, State::Queued | State::Running(_))
    }
}

impl Amount {
    pub(crate) fn of<'a>(parts: impl IntoIterator<Item = &'a Part>) -> Self {
        parts.into_iter().fold(Self::default(), |sum, part| Self {
            claims: sum.claims + u64::from(!part.is_image()),
            images: sum.images + u64::from(part.is_image()),
            bytes: sum.bytes.saturating_add(part.bytes),
        })
    }
}

/// A value, and the revision at which it was read.
pub(crate) struct Read<T> {
    pub value: T,
    pub revision: u64,
}

pub(crate) fn record_key() -> String {
    key_prefix() + "record"
}

pub(crate) fn parts_prefix() -> String {
    key_prefix() + "parts/"
}

fn decode<T: DeserializeOwned>(stored: &KeyValue) -> Result<Read<T>> {
    let key = String::from_utf8_lossy(&stored.key);
    Ok(Read {
        value: FORMAT.decode(Path::new(&*key), &stored.value)?,
        revision: stored.mod_revision,
    })
}

pub(crate) fn read<T: DeserializeOwned>(store: &Store, key: &str) -> Result<Option<Read<T>>> {
    store.get(key.as_bytes()).as_ref().map(decode).transpose()
}

/// Returns the time of the restore that began `epoch`, until it has taken over the repository with this ID.
pub fn backups_paused_since_ms(store: &Store, epoch: &Epoch, repository_id: &str) -> Option<u64> {
    let record = read::<Record>(store, &record_key()).ok()??.value;
    let is_paused =
        record.take_over != TakeOver::Settled && record.epoch == *epoch && record.repository_id == repository_id;
    is_paused.then_some(record.started_ms.max(record.point_ms))
}

pub(crate) fn parts(store: &Store) -> Result<Vec<Read<Part>>> {
    let stored = store.range(&RangeRequest::new(KeyRange::prefix(parts_prefix())))?;
    stored.kvs.iter().map(decode).collect()
}

pub(crate) fn put(key: String, value: &impl Serialize) -> Result<Op> {
    Ok(Op::put(key, FORMAT.encode(value)?))
}

/// Commits an operation on a key that must still be at `revision`. Returns false if it is not. The local replica has
/// the result afterwards.
pub(crate) async fn change(storage: &Storage, key: &str, revision: u64, op: Op) -> Result<bool> {
    let txn = Txn {
        compares: vec![Compare::mod_revision(key.to_owned(), revision)],
        success: vec![op],
        failure: Vec::new(),
    };
    let has_succeeded = storage.txn(txn, None).await?;
    storage.linearize().await?;
    Ok(has_succeeded)
}

/// Like [`change`], and fails after a conflict.
pub(crate) async fn require_change(storage: &Storage, key: &str, revision: u64, op: Op) -> Result<()> {
    ensure!(change(storage, key, revision, op).await?, "{key} has changed meanwhile");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_record_and_part_are_read_in_full() {
        FORMAT.assert_fixture::<Record>(include_str!("../fixtures/record-1.json"));
        FORMAT.assert_fixture::<Part>(include_str!("../fixtures/part-1.json"));
    }
}
