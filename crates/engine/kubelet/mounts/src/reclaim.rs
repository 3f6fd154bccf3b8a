//! Local-path PersistentVolumes: directories created for the first pod that uses them, and deleted when the PV is
//! deleted.
//!
//! One record file per volume holds its path and reclaim policy. If the PV's deletion is observed, the data is removed
//! at once. If the PV vanished while the kubelet was not watching, the data is kept for a day, because the policy may
//! have been changed to `Retain` in between.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::{BoxFuture, select_all};
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::VolumeError;
use crate::blocking::blocking;
use crate::clock::wait_until;
use crate::dir_watch::DirWatcher;
use crate::files::{Change, change};
use crate::layout::Layout;
use crate::mounting::{GROUP_MAY_ENTER, OPEN_TO_ALL, make_dir};
use crate::tree::{Ownership, apply_ownership, remove_tree};
use crate::watch_manager::{ObjectWatch, State, WatchManager};

const KEPT_UNSEEN: SignedDuration = SignedDuration::from_hours(24);
const RETRY_DELAY: SignedDuration = SignedDuration::from_mins(10);
/// Maximum interval between rescans of the record files.
const RESCAN_INTERVAL: SignedDuration = SignedDuration::from_mins(10);
const EXTENSION: &str = "json";
const DELETE: &str = "Delete";

/// On-disk record of a local-path volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    path: PathBuf,
    /// True if the reclaim policy is `Delete`.
    is_deleted: bool,
    /// Time at which the PV was first found missing, in seconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missed_unix_s: Option<i64>,
}

/// Action for a local-path directory.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ReclaimAction {
    /// Do nothing until something changes.
    Keep,
    /// Save this updated record.
    Save(Record),
    /// Check again at this time.
    Wait(Timestamp),
    Remove,
    /// Keep the data and drop the record.
    Forget,
}

impl Record {
    fn decide(&self, volume: &State<PersistentVolume>, now: Timestamp) -> ReclaimAction {
        let unless_same = |record: Self| {
            if record == *self {
                ReclaimAction::Keep
            } else {
                ReclaimAction::Save(record)
            }
        };
        match volume {
            State::Unknown(_) => ReclaimAction::Keep,
            State::Present(volume) => unless_same(Self {
                is_deleted: has_delete_policy(volume),
                missed_unix_s: None,
                ..self.clone()
            }),
            State::Missing(Some(last)) if has_delete_policy(last) => ReclaimAction::Remove,
            State::Missing(Some(_)) => ReclaimAction::Forget,
            State::Missing(None) if !self.is_deleted => ReclaimAction::Forget,
            State::Missing(None) => {
                let Some(missed) = self
                    .missed_unix_s
                    .and_then(|second| Timestamp::from_second(second).ok())
                else {
                    return ReclaimAction::Save(Self {
                        missed_unix_s: Some(now.as_second()),
                        ..self.clone()
                    });
                };
                match missed.saturating_add(KEPT_UNSEEN) {
                    Ok(end) if now < end => ReclaimAction::Wait(end),
                    _ => ReclaimAction::Remove,
                }
            }
        }
    }
}

/// Returns whether a PV's reclaim policy is `Delete`.
pub(crate) fn has_delete_policy(volume: &PersistentVolume) -> bool {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()) == Some(DELETE)
}

/// The record files of local-path volumes.
#[derive(Debug, Clone)]
pub(crate) struct LocalPaths {
    dir: PathBuf,
}

impl LocalPaths {
    pub fn new(layout: &Layout) -> Self {
        Self {
            dir: layout.local_paths(),
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.{EXTENSION}"))
    }

    fn save(&self, name: &str, record: &Record) -> Result<(), VolumeError> {
        let (file, new) = (self.file(name), self.dir.join(format!(".{name}.new")));
        let text = serde_json::to_vec(record).map_err(|error| VolumeError::Invalid(error.to_string()))?;
        fs::write(&new, text).map_err(VolumeError::io("write", &new))?;
        fs::rename(&new, &file).map_err(VolumeError::io("write", &file))
    }

    /// Creates a volume's directory, after writing the record that allows it to be reclaimed.
    pub fn set_up(
        &self,
        name: &str,
        path: &Path,
        is_deleted: bool,
        ownership: Option<Ownership>,
    ) -> Result<(), VolumeError> {
        if !self.file(name).exists() {
            make_dir(&self.dir, GROUP_MAY_ENTER)?;
            let record = Record {
                path: path.to_owned(),
                is_deleted,
                missed_unix_s: None,
            };
            self.save(name, &record)?;
        }
        make_dir(path, OPEN_TO_ALL)?;
        ownership.map_or(Ok(()), |ownership| apply_ownership(path, ownership))
    }

    fn records(&self) -> BTreeMap<String, Record> {
        let entries = fs::read_dir(&self.dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        let files = entries.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
        let read = files.filter_map(|path| {
            let name = path.file_stem()?.to_str()?.to_owned();
            let record = serde_json::from_slice(&fs::read(&path).ok()?);
            let record = record.inspect_err(
                |error| tracing::warn!(path = %path.display(), %error, "failed to parse local-path volume record"),
            );
            Some((name, record.ok()?))
        });
        read.collect()
    }

    /// Executes an action, and returns the time of the next scheduled check, if any.
    async fn carry_out(
        &self,
        name: &str,
        record: &Record,
        verdict: ReclaimAction,
    ) -> Result<Option<Timestamp>, VolumeError> {
        match verdict {
            ReclaimAction::Keep => return Ok(None),
            ReclaimAction::Wait(until) => return Ok(Some(until)),
            ReclaimAction::Save(record) => {
                self.save(name, &record)?;
                return Ok(Some(Timestamp::now()));
            }
            ReclaimAction::Forget => {
                tracing::info!(
                    volume = name,
                    path = %record.path.display(),
                    "retaining data of deleted local-path PersistentVolume"
                );
            }
            ReclaimAction::Remove => {
                if record.path.file_name() != Some(name.as_ref()) {
                    let path = record.path.display();
                    return Err(VolumeError::Invalid(format!(
                        "refusing to remove {path}: it is not the directory of volume {name}"
                    )));
                }
                let path = record.path.clone();
                blocking(move || remove_tree(&path)).await?;
                tracing::info!(
                    volume = name,
                    path = %record.path.display(),
                    "removed data of deleted local-path PersistentVolume"
                );
            }
        }
        let file = self.file(name);
        fs::remove_file(&file).map_err(VolumeError::io("remove", &file))?;
        Ok(None)
    }
}

/// Deletes the directories of removed local-path PersistentVolumes, until `stop` is cancelled. `dir` is the kubelet
/// root, as in [`VolumesOptions`](crate::VolumesOptions).
///
/// The client must be allowed to watch PersistentVolumes. A node's own credentials can read a PV only while one of its
/// pods uses it.
///
/// # Errors
/// The record directory cannot be created.
pub fn reclaim(dir: &Path, client: kube::Client, stop: CancellationToken) -> BoxFuture<'_, Result<(), VolumeError>> {
    Box::pin(async move {
        let paths = LocalPaths::new(&Layout::new(dir.to_owned()));
        make_dir(&paths.dir, GROUP_MAY_ENTER)?;
        let (added, tasks) = (DirWatcher::of(&paths.dir), TaskTracker::new());
        let volumes = WatchManager::new(client, stop.clone(), tasks.clone());
        let mut held: BTreeMap<String, Arc<ObjectWatch<PersistentVolume>>> = BTreeMap::new();
        while !stop.is_cancelled() {
            let records = paths.records();
            held.retain(|name, _| records.contains_key(name));
            let mut changes: Vec<Change> = Vec::new();
            let mut next = Timestamp::now().saturating_add(RESCAN_INTERVAL).ok();
            for (name, record) in &records {
                let volume = held.entry(name.clone()).or_insert_with(|| volumes.hold("", name));
                changes.push(change(volume.changes()));
                let now = Timestamp::now();
                let verdict = record.decide(&volume.changes().borrow(), now);
                let again = match paths.carry_out(name, record, verdict).await {
                    Ok(again) => again,
                    Err(error) => {
                        tracing::warn!(
                            volume = name,
                            %error,
                            "failed to reclaim local-path PersistentVolume; will retry"
                        );
                        now.saturating_add(RETRY_DELAY).ok()
                    }
                };
                next = next.into_iter().chain(again).min();
            }
            changes.push(Box::pin(std::future::pending()));
            tokio::select! {
                () = stop.cancelled() => {}
                () = added.next() => {}
                _ = select_all(changes) => {}
                () = wait_until(next) => {}
            }
        }
        drop(held);
        tasks.close();
        tasks.wait().await;
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn data_is_removed_only_when_the_policy_is_certainly_delete() {
        let volume = |policy: &str| -> Arc<PersistentVolume> {
            let spec = json!({"persistentVolumeReclaimPolicy": policy});
            Arc::new(serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap())
        };
        let record = |is_deleted, missed_unix_s| Record {
            path: "/v/pvc-1".into(),
            is_deleted,
            missed_unix_s,
        };
        let day = 24 * 3600;
        let now = Timestamp::from_second(10 * day).unwrap();
        let missed = 9 * day + 1;
        let until = Timestamp::from_second(missed + day).unwrap();
        let cases = [
            (record(true, None), State::Unknown(None), ReclaimAction::Keep),
            (
                record(true, None),
                State::Present(volume("Delete")),
                ReclaimAction::Keep,
            ),
            (
                record(true, None),
                State::Present(volume("Retain")),
                ReclaimAction::Save(record(false, None)),
            ),
            (
                record(true, Some(5)),
                State::Present(volume("Delete")),
                ReclaimAction::Save(record(true, None)),
            ),
            (
                record(false, None),
                State::Missing(Some(volume("Delete"))),
                ReclaimAction::Remove,
            ),
            (
                record(true, None),
                State::Missing(Some(volume("Retain"))),
                ReclaimAction::Forget,
            ),
            (record(false, None), State::Missing(None), ReclaimAction::Forget),
            (
                record(true, None),
                State::Missing(None),
                ReclaimAction::Save(record(true, Some(10 * day))),
            ),
            (
                record(true, Some(missed)),
                State::Missing(None),
                ReclaimAction::Wait(until),
            ),
            (record(true, Some(9 * day)), State::Missing(None), ReclaimAction::Remove),
        ];
        for (record, state, expected) in cases {
            assert_eq!(record.decide(&state, now), expected, "{record:?} {state:?}");
        }
    }
}
