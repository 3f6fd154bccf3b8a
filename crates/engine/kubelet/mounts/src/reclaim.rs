//! Directories of this machine that are PersistentVolumes: made when the first pod needs one, removed when the volume is
//! gone from the cluster.
//!
//! A file for each says where it is and whether its data is to be kept. A volume that was seen to be deleted is removed at
//! once. One that went while this agent did not look is kept for a day: somebody may have asked to keep it meanwhile.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::future::select_all;
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::VolumeError;
use crate::blocking::blocking;
use crate::changes::DirChanges;
use crate::clock::wait_until;
use crate::files::{Change, change};
use crate::layout::Layout;
use crate::mounting::{GROUP_MAY_ENTER, OPEN_TO_ALL, make_dir};
use crate::tree::{Ownership, apply_ownership, remove_tree};
use crate::watched::{Held, State, Watched};

const KEPT_UNSEEN: SignedDuration = SignedDuration::from_hours(24);
const AGAIN: SignedDuration = SignedDuration::from_mins(10);
/// The files are read again at least so often.
const LOOK_EVERY: SignedDuration = SignedDuration::from_mins(10);
const EXTENSION: &str = "json";
const DELETE: &str = "Delete";

/// One directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    path: PathBuf,
    /// Whether the data goes with the volume.
    is_deleted: bool,
    /// When the volume was missed first, seconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missed_unix_s: Option<i64>,
}

/// What is to be done with a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    /// Nothing, until something changes.
    Keep,
    /// Remember this.
    Note(Record),
    /// Look again then.
    Wait(Timestamp),
    Remove,
    /// It is somebody else's from now on.
    Forget,
}

impl Record {
    fn judge(&self, volume: &State<PersistentVolume>, now: Timestamp) -> Verdict {
        let unless_same = |record: Self| {
            if record == *self {
                Verdict::Keep
            } else {
                Verdict::Note(record)
            }
        };
        match volume {
            State::Unknown(_) => Verdict::Keep,
            State::Here(volume) => unless_same(Self {
                is_deleted: goes(volume),
                missed_unix_s: None,
                ..self.clone()
            }),
            State::Missing(Some(last)) if goes(last) => Verdict::Remove,
            State::Missing(Some(_)) => Verdict::Forget,
            State::Missing(None) if !self.is_deleted => Verdict::Forget,
            State::Missing(None) => {
                let Some(missed) = self
                    .missed_unix_s
                    .and_then(|second| Timestamp::from_second(second).ok())
                else {
                    return Verdict::Note(Self {
                        missed_unix_s: Some(now.as_second()),
                        ..self.clone()
                    });
                };
                match missed.saturating_add(KEPT_UNSEEN) {
                    Ok(end) if now < end => Verdict::Wait(end),
                    _ => Verdict::Remove,
                }
            }
        }
    }
}

/// Whether a volume's data is to go with it.
pub(crate) fn goes(volume: &PersistentVolume) -> bool {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()) == Some(DELETE)
}

/// The files that say what is where.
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

    /// Makes the directory of a volume, after it was noted that it is to be removed some day.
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
            let record = record.inspect_err(|error| tracing::warn!(path = %path.display(), %error, "cannot be read"));
            Some((name, record.ok()?))
        });
        read.collect()
    }

    /// Answers when to look again, if not only after a change.
    async fn carry_out(&self, name: &str, record: &Record, verdict: Verdict) -> Result<Option<Timestamp>, VolumeError> {
        match verdict {
            Verdict::Keep => return Ok(None),
            Verdict::Wait(until) => return Ok(Some(until)),
            Verdict::Note(record) => {
                self.save(name, &record)?;
                return Ok(Some(Timestamp::now()));
            }
            Verdict::Forget => {
                tracing::info!(volume = name, path = %record.path.display(), "the data of a volume that is gone is kept");
            }
            Verdict::Remove => {
                if record.path.file_name() != Some(name.as_ref()) {
                    let path = record.path.display();
                    return Err(VolumeError::Invalid(format!(
                        "{path} is not the directory of volume {name}"
                    )));
                }
                let path = record.path.clone();
                blocking(move || remove_tree(&path)).await?;
                tracing::info!(volume = name, path = %record.path.display(), "removed the data of a volume that is gone");
            }
        }
        let file = self.file(name);
        fs::remove_file(&file).map_err(VolumeError::io("remove", &file))?;
        Ok(None)
    }
}

/// Removes the directories of PersistentVolumes that are gone from the cluster, until `stop` is cancelled. `dir` is that of
/// [`VolumesOptions`](crate::VolumesOptions).
///
/// The client has to be one that may watch PersistentVolumes: a node may read one only as long as a pod of its uses it.
///
/// # Errors
/// The directory can't be made.
pub async fn reclaim(dir: &Path, client: kube::Client, stop: CancellationToken) -> Result<(), VolumeError> {
    let paths = LocalPaths::new(&Layout::new(dir.to_owned()));
    make_dir(&paths.dir, GROUP_MAY_ENTER)?;
    let (added, tasks) = (DirChanges::of(&paths.dir), TaskTracker::new());
    let volumes = Watched::new(client, stop.clone(), tasks.clone());
    let mut held: BTreeMap<String, Arc<Held<PersistentVolume>>> = BTreeMap::new();
    while !stop.is_cancelled() {
        let records = paths.records();
        held.retain(|name, _| records.contains_key(name));
        let mut changes: Vec<Change> = Vec::new();
        let mut next = Timestamp::now().saturating_add(LOOK_EVERY).ok();
        for (name, record) in &records {
            let volume = held.entry(name.clone()).or_insert_with(|| volumes.hold("", name));
            changes.push(change(volume.changes()));
            let now = Timestamp::now();
            let verdict = record.judge(&volume.changes().borrow(), now);
            let again = match paths.carry_out(name, record, verdict).await {
                Ok(again) => again,
                Err(error) => {
                    tracing::warn!(volume = name, %error, "a directory that is to go stays for now");
                    now.saturating_add(AGAIN).ok()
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
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn data_goes_only_if_that_is_sure() {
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
            (record(true, None), State::Unknown(None), Verdict::Keep),
            (record(true, None), State::Here(volume("Delete")), Verdict::Keep),
            (
                record(true, None),
                State::Here(volume("Retain")),
                Verdict::Note(record(false, None)),
            ),
            (
                record(true, Some(5)),
                State::Here(volume("Delete")),
                Verdict::Note(record(true, None)),
            ),
            (
                record(false, None),
                State::Missing(Some(volume("Delete"))),
                Verdict::Remove,
            ),
            (
                record(true, None),
                State::Missing(Some(volume("Retain"))),
                Verdict::Forget,
            ),
            (record(false, None), State::Missing(None), Verdict::Forget),
            (
                record(true, None),
                State::Missing(None),
                Verdict::Note(record(true, Some(10 * day))),
            ),
            (record(true, Some(missed)), State::Missing(None), Verdict::Wait(until)),
            (record(true, Some(9 * day)), State::Missing(None), Verdict::Remove),
        ];
        for (record, state, expected) in cases {
            assert_eq!(record.judge(&state, now), expected, "{record:?} {state:?}");
        }
    }
}
