//! Rounds, in which every claim gets one backup for a recovery point.
//!
//! The leader calls [`Points::begin`], has the planner order the backups, and hands their outcomes to [`Points::finish`].
//! The [`Status`] is an annotation of the namespace `kube-system`, and each claim's part is stored in its
//! PersistentVolume, so a new leader goes on where the last one stopped.

mod driver;
pub(super) mod plan;

use anyhow::Result;
use engenho_client::{Client, Patch};
use engenho_volume_api::backups::LastBackup;
use futures_util::future::BoxFuture;
use k8s_openapi::api::core::v1::Namespace;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub(super) use self::driver::Driver;
use super::summary::NAMESPACE;
use crate::{ClaimName, api};

/// Key of the annotation whose value is a [`Status`] as JSON.
pub(super) const ANNOTATION: &str = "engenho.io/backup-round";
/// Key of the annotation with the number of the latest round that was asked for.
const REQUEST: &str = "engenho.io/backup-request";

/// The writer of recovery points. Its futures are dropped when the leader's term ends, and at the time limit of a backup.
pub trait Points: Send + Sync {
    /// Returns the time of the cluster's restore, while that pauses backups.
    fn paused_since_ms(&self) -> BoxFuture<'static, Option<u64>>;
    /// Opens or creates the repository, saves the cluster's state, and returns the repository's ID. A new leader repeats
    /// this for an unfinished round.
    fn begin(&self, round: Round) -> BoxFuture<'static, Result<String>>;
    /// Writes the point of the round that this process has begun last, applies retention, and returns the point's ID.
    /// `may_prune` is true once a day.
    fn finish(&self, round: Round, claims: Vec<ClaimOutcome>, may_prune: bool) -> BoxFuture<'static, Result<String>>;
}

/// The identity of a round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Round {
    /// It counts from 1.
    pub number: u64,
    /// Time of the latest call of [`Points::begin`], in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// True if a command waits for it.
    pub is_requested: bool,
}

/// The state of the rounds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// The destination of the latest round.
    pub location: String,
    /// ID of the repository there; empty until a round has opened it.
    pub repository_id: String,
    /// The unfinished round.
    pub running: Option<Running>,
    /// The latest round that has ended.
    pub last: Option<Ended>,
    /// Number of the latest rounds that have all failed.
    pub failures: u32,
    /// Start of the latest round that was allowed to prune.
    pub pruned_ms: u64,
}

/// An unfinished round.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Running {
    /// The round.
    pub round: Round,
    /// Its first start, under any leader. Claims know it by this, because numbers repeat if the annotation is lost.
    pub since_ms: u64,
    /// True once the cluster's state has been saved, so that claims are backed up.
    pub is_open: bool,
    /// Number of claims whose outcome is known.
    pub done: usize,
    /// Number of claims.
    pub total: usize,
}

/// A round that has ended.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Ended {
    /// The round.
    pub round: Round,
    /// Its end.
    pub time_ms: u64,
    /// ID of its recovery point.
    pub point: Option<String>,
    /// The reason why it has none.
    pub error: Option<String>,
}

/// The result of a round for one claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClaimOutcome {
    /// The claim.
    pub claim: ClaimName,
    /// UID of the claim.
    pub claim_uid: String,
    /// Name of its PersistentVolume; empty if it has none.
    pub volume: String,
    /// The node that made the backup, or has the volume; empty if there is none.
    pub node: String,
    /// The backup of this round. With `lack`, it is the last earlier one, which may since have been deleted.
    pub backup: Option<LastBackup>,
    /// The reason why this round has made none.
    pub lack: Option<Lack>,
}

/// The reason why a round has not backed up a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lack {
    /// Its kind.
    pub reason: Reason,
    /// A clause for administrators.
    pub message: String,
}

/// The kind of a [`Lack`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reason {
    /// No node with a current copy could make a backup.
    NodeDown,
    /// The attempts have failed.
    Failed,
    /// The round reached its time limit first.
    TimedOut,
    /// The volume is not of a built-in provisioner.
    Unsupported,
    /// The claim has lost its PersistentVolume.
    Lost,
    /// The import of its volume has not finished.
    Importing,
    /// The claim was deleted during the round.
    Deleted,
    /// The claim or its PersistentVolume has opted out.
    OptedOut,
    /// The claim has no data yet.
    NeverUsed,
}

impl Reason {
    /// Returns whether it makes a recovery point incomplete.
    pub fn is_fault(self) -> bool {
        !matches!(self, Self::OptedOut | Self::NeverUsed)
    }
}

impl Status {
    /// Reads the annotation of the namespace `kube-system`. A missing or invalid one is empty.
    pub fn of(namespace: &Namespace) -> Self {
        let text = namespace.annotations().get(ANNOTATION);
        text.and_then(|text| serde_json::from_str(text).ok())
            .unwrap_or_default()
    }

    /// Returns whether the round with this number, which was asked for, has yet to end.
    fn owes(&self, requested: u64) -> bool {
        requested > self.last.as_ref().map_or(0, |last| last.round.number) && requested <= self.next_number()
    }

    /// Returns the number of the next round to start.
    fn next_number(&self) -> u64 {
        let running = self.running.as_ref().map(|running| running.round.number);
        let last = self.last.as_ref().map(|last| last.round.number);
        running.max(last).unwrap_or_default().saturating_add(1)
    }
}

/// Reads the state of the rounds.
pub async fn status(client: &Client) -> Result<Status> {
    let namespaces = client.all::<Namespace>();
    let namespace = api::call("read the state of backups", namespaces.get(NAMESPACE)).await?;
    Ok(Status::of(&namespace))
}

/// Asks for a round that starts after this call, and returns its number. [`Status::last`] then reaches or passes that.
pub async fn request(client: &Client) -> Result<u64> {
    let number = status(client).await?.next_number();
    let patch = json!({"metadata": {"annotations": {REQUEST: number.to_string()}}});
    let namespaces = client.all::<Namespace>();
    api::call("request a backup", namespaces.patch(NAMESPACE, Patch::Merge(&patch))).await?;
    Ok(number)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn annotation_is_read_in_full() {
        let fixture = include_str!("../../../fixtures/round-1.json");
        let mut namespace = Namespace::default();
        namespace.annotations_mut().insert(ANNOTATION.into(), fixture.into());
        assert_eq!(json!(Status::of(&namespace)), fixture.parse::<Value>().unwrap());
    }
}
