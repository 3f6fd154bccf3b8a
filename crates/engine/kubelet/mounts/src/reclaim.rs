//! Reclaiming of local-path PersistentVolumes.
//!
//! Data is removed only when the node sees the deletion of a PV that is `Released` and has the policy `Delete`. A PV
//! can also vanish through a restore, a recovery, or while the node is down. Its data is then kept and reported as
//! orphaned. The data of a PV with the annotation [`KEPT`] stays too, until the leader has it erased.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engenho_client::Client;
use foundation::finding::Finding;
use futures_util::future::{BoxFuture, select_all};
use k8s_openapi::api::core::v1::PersistentVolume;
use k8s_openapi::jiff::Timestamp;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::VolumeError;
use crate::blocking::blocking;
use crate::dir_watch::DirWatcher;
use crate::files::{Change, change};
use crate::layout::Layout;
use crate::local_path::records::{Record, Records, discover, is_absent};
use crate::local_path::set_up::missing_data;
use crate::local_path::space::request_of;
use crate::local_path::{KEPT, claim_of, directory_of, has_delete_policy, moved_to, remove_data};
use crate::mountinfo::{self, Mount};
use crate::mounting::{GROUP_MAY_ENTER, make_dir};
use crate::plan::is_provisioned_directory;
use crate::watch_manager::{ObjectWatch, State, WatchManager};

/// Maximum interval between checks of the volume directories.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);
/// The same while there are warnings, so that they end soon after the operator has acted.
const RESCAN_INTERVAL_WARNED: Duration = Duration::from_secs(10);
/// Time for the leader to take charge of a directory that is to be kept. It is no orphan meanwhile.
const HANDOVER_S: i64 = 30;
/// Maximum number of volumes that get a warning of their own.
const WARNINGS_MAX: usize = 20;

/// Action for a local-path directory.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ReclaimAction {
    /// Do nothing until something changes.
    Keep,
    /// Save this updated record.
    Save(Record),
    /// Remove the data and the record.
    Remove,
    /// Drop the record, because neither the PV nor the data exists.
    Forget,
}

/// `is_gone` is true if the directory is missing although its file system is mounted.
fn decide(record: &Record, volume: &State<PersistentVolume>, is_gone: bool, now: Timestamp) -> ReclaimAction {
    let updated = match volume {
        State::Unknown(_) => return ReclaimAction::Keep,
        State::Missing(Some(last)) if requests_removal(last, &record.path) && !is_superseded(last, record) => {
            return ReclaimAction::Remove;
        }
        State::Missing(_) if is_gone => return ReclaimAction::Forget,
        State::Present(volume) if is_gone && is_superseded(volume, record) => return ReclaimAction::Forget,
        State::Missing(_) => Record {
            is_deleted: false,
            missed_unix_s: record.missed_unix_s.or(Some(now.as_second())),
            ..record.clone()
        },
        State::Present(volume) => Record {
            is_deleted: has_delete_policy(volume)
                && has_directory(volume, &record.path)
                && !is_superseded(volume, record),
            missed_unix_s: None,
            claim: claim_of(volume).or_else(|| record.claim.clone()),
            request_bytes: request_of(volume),
            ..record.clone()
        },
    };
    if updated == *record {
        ReclaimAction::Keep
    } else {
        ReclaimAction::Save(updated)
    }
}

/// Returns whether a volume was moved since this node used it. The copy here may be newer than the restored backup, so it
/// is never removed with the PV.
fn is_superseded(volume: &PersistentVolume, record: &Record) -> bool {
    moved_to(volume).is_some_and(|host| record.moved_to.as_ref() != Some(host))
}

/// Returns whether the deletion of this PV is a request to remove the data in `path`.
fn requests_removal(volume: &PersistentVolume, path: &Path) -> bool {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    phase == Some("Released")
        && !is_kept(volume)
        && has_delete_policy(volume)
        && has_directory(volume, path)
        && is_provisioned_directory(volume, path)
}

fn is_kept(volume: &PersistentVolume) -> bool {
    let annotations = volume.metadata.annotations.as_ref();
    annotations.is_some_and(|all| all.contains_key(KEPT))
}

/// Returns whether the leader is about to take charge of the directory of the deleted PV `last`.
fn is_handed_over(last: &PersistentVolume, record: &Record, now: Timestamp) -> bool {
    let is_recent = |missed_s: i64| (0..HANDOVER_S).contains(&now.as_second().saturating_sub(missed_s));
    is_kept(last) && has_delete_policy(last) && record.missed_unix_s.is_none_or(is_recent)
}

/// Returns whether a PV is a local-path volume with this directory.
fn has_directory(volume: &PersistentVolume, path: &Path) -> bool {
    directory_of(volume) == Some(path)
}

/// Reconciles one volume, and returns the warning for the operator, if any.
fn reconcile(
    records: &Records,
    name: &str,
    volume: &State<PersistentVolume>,
    mounts: &[Mount],
) -> Result<Option<Finding>, VolumeError> {
    let Some(record) = records.get(name) else {
        return Ok(None);
    };
    let (path, is_missing) = (record.path.display(), is_absent(&record.path));
    let is_gone = is_missing && record.unmounted(mounts).is_none();
    match decide(&record, volume, is_gone, Timestamp::now()) {
        ReclaimAction::Keep => {}
        ReclaimAction::Save(updated) => records.replace(name, Some(&record), &updated)?,
        ReclaimAction::Forget => return records.remove(name).map(|()| None),
        ReclaimAction::Remove => {
            remove_data(name, &record.path)?;
            tracing::info!(volume = name, %path, "removed data of deleted local-path PersistentVolume");
            return records.purge(name).map(|()| None);
        }
    }
    Ok(match volume {
        State::Present(volume) if is_superseded(volume, &record) => moved_to(volume).map(|host| {
            Finding::notice(
                "VolumeRestored",
                format!("local-path volume {name} was restored on {host}"),
                format!("move {path} away if this is another node"),
            )
        }),
        State::Present(volume) if is_missing && has_directory(volume, &record.path) => {
            Some(missing_data(name, &record.path))
        }
        State::Missing(Some(last)) if is_handed_over(last, &record, Timestamp::now()) => None,
        State::Missing(_) if !is_missing && !records.kept_file(name).exists() => {
            let claim = record.claim.as_ref().map(|claim| format!(" of claim {claim}"));
            let message = format!(
                "local-path volume {name}{} has no PersistentVolume, and its data is kept in {path}",
                claim.unwrap_or_default()
            );
            let remedy = format!("bind it again, or run `engenho volume delete {name}`");
            Some(Finding::warning("VolumeOrphaned", message, remedy))
        }
        _ => None,
    })
}

fn failure(message: String) -> Finding {
    Finding::warning("VolumeReclaimFailed", message, "check its disk")
}

fn reconcile_all(
    records: &Records,
    volumes: &[(String, State<PersistentVolume>)],
) -> Result<Vec<Finding>, VolumeError> {
    let mounts = mountinfo::read()?;
    let warnings = volumes.iter().filter_map(|(name, volume)| {
        reconcile(records, name, volume, &mounts)
            .unwrap_or_else(|error| Some(failure(format!("failed to reclaim local-path volume {name}: {error}"))))
    });
    let mut warnings: Vec<Finding> = warnings.collect();
    if warnings.len() > WARNINGS_MAX {
        let more = warnings.split_off(WARNINGS_MAX).len();
        let message = format!("{more} more local-path volumes need attention");
        warnings.push(Finding::notice("Omitted", message, "run `engenho volume list`"));
    }
    Ok(warnings)
}

/// Records the volume directories that have no record, and returns the names of all volumes. Those on a network file
/// system are left out: they may be another cluster's, and must not be offered for deletion as orphans.
fn scan(records: &Records, roots: &[PathBuf], mounts: &[Mount]) -> BTreeSet<String> {
    let known = records.all();
    let found = discover(&known, roots, mounts);
    for (name, record) in &found {
        if let Err(error) = records.replace(name, None, record) {
            tracing::warn!(volume = name, %error, "failed to record local-path volume");
        }
    }
    known.into_keys().chain(found.into_keys()).collect()
}

/// Deletes the directories of removed local-path PersistentVolumes, until `stop` is cancelled. `dir` is the kubelet
/// root, as in [`VolumesSetup`](crate::VolumesSetup).
///
/// The client must be allowed to watch PersistentVolumes. A node's own credentials can read a PV only while one of its
/// pods uses it.
///
/// `report` gets the current warnings about orphaned and missing data. `roots` are directories to search for volumes
/// that have no record.
///
/// # Errors
/// The record directory cannot be created.
pub fn run_reclaimer(
    dir: &Path,
    roots: Vec<PathBuf>,
    client: Client,
    report: Box<dyn Fn(Vec<Finding>) + Send + Sync>,
    stop: CancellationToken,
) -> BoxFuture<'_, Result<(), VolumeError>> {
    Box::pin(async move {
        let records = Records::new(&Layout::new(dir.to_owned()));
        make_dir(&records.dir, GROUP_MAY_ENTER)?;
        let (added, tasks) = (DirWatcher::of(&records.dir), TaskTracker::new());
        let manager = WatchManager::new(client, stop.clone(), tasks.clone());
        let mut held: BTreeMap<String, Arc<ObjectWatch<PersistentVolume>>> = BTreeMap::new();
        while !stop.is_cancelled() {
            let (scanned, roots) = (records.clone(), roots.clone());
            let names = blocking(move || {
                // Without the mount table nothing is searched. The next step reports the error.
                Ok(match mountinfo::read() {
                    Ok(mounts) => scan(&scanned, &roots, &mounts),
                    Err(_) => scanned.all().into_keys().collect(),
                })
            });
            let names = names.await?;
            held.retain(|name, _| names.contains(name));
            for name in names {
                held.entry(name).or_insert_with_key(|name| manager.hold("", name));
            }
            let mut changes: Vec<Change> = held.values().map(|watch| change(watch.changes())).collect();
            let state = |watch: &ObjectWatch<PersistentVolume>| watch.changes().borrow().clone();
            let volumes: Vec<_> = held.iter().map(|(name, watch)| (name.clone(), state(watch))).collect();
            let records = records.clone();
            // An unreachable NFS server blocks this, and must not keep the kubelet from stopping.
            let checking = blocking(move || reconcile_all(&records, &volumes));
            let Some(warnings) = stop.run_until_cancelled(checking).await else {
                break;
            };
            let warnings =
                warnings.unwrap_or_else(|error| vec![failure(format!("failed to check local-path volumes: {error}"))]);
            let interval = if warnings.is_empty() {
                RESCAN_INTERVAL
            } else {
                RESCAN_INTERVAL_WARNED
            };
            report(warnings);
            changes.push(Box::pin(std::future::pending()));
            tokio::select! {
                () = stop.cancelled() => {}
                () = added.next() => {}
                _ = select_all(changes) => {}
                () = tokio::time::sleep(interval) => {}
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
    fn unrecorded_directory_on_a_network_file_system_is_not_adopted() {
        let dir = tempfile::tempdir().unwrap();
        let share = dir.path().canonicalize().unwrap().join("share");
        std::fs::create_dir_all(share.join("pvc-00000000-0000-0000-0000-000000000000")).unwrap();
        let records = Records {
            dir: dir.path().join("records"),
        };
        for (fs_type, adopted) in [("nfs4", 0), ("ext4", 1)] {
            let mount = Mount {
                point: share.clone(),
                fs_type: fs_type.into(),
                ..Mount::default()
            };
            assert_eq!(scan(&records, std::slice::from_ref(&share), &[mount]).len(), adopted);
            assert_eq!(records.all().len(), adopted);
        }
    }

    #[test]
    fn data_is_removed_only_with_a_released_volume_whose_policy_is_delete() {
        use ReclaimAction::{Forget, Keep, Remove, Save};
        let at = |path: &str, policy: &str, phase: &str| -> Arc<PersistentVolume> {
            let annotations = json!({"pv.kubernetes.io/provisioned-by": "engenho.io/local-path"});
            let volume = json!({"metadata": {"name": "pvc-1", "annotations": annotations}, "status": {"phase": phase},
                "spec": {"persistentVolumeReclaimPolicy": policy, "hostPath": {"path": path}}});
            Arc::new(serde_json::from_value(volume).unwrap())
        };
        let present = |policy| State::Present(at("/v/pvc-1", policy, "Bound"));
        let deleted = |policy, phase| State::Missing(Some(at("/v/pvc-1", policy, phase)));
        let elsewhere = State::Missing(Some(at("/w/pvc-1", "Delete", "Released")));
        let record = |is_deleted, missed_unix_s| Record {
            path: "/v/pvc-1".into(),
            is_deleted,
            missed_unix_s,
            ..Record::default()
        };
        let now = Timestamp::from_second(1 << 30).unwrap();
        let orphaned = || Save(record(false, Some(1 << 30)));
        let mut moved = Arc::unwrap_or_clone(at("/v/pvc-1", "Delete", "Released"));
        let annotations = moved.metadata.annotations.get_or_insert_default();
        annotations.insert("engenho.io/local-path-moved-to".into(), "n2".into());
        let mut adopted = Arc::unwrap_or_clone(at("/v/pvc-1", "Delete", "Released"));
        adopted.metadata.annotations = Some([(crate::local_path::ADOPTED.into(), "/v/pvc-1".into())].into());
        assert!(has_directory(&adopted, Path::new("/v/pvc-1")));
        let mut kept = Arc::unwrap_or_clone(at("/v/pvc-1", "Delete", "Released"));
        kept.metadata
            .annotations
            .get_or_insert_default()
            .insert(KEPT.into(), "true".into());
        let cases = [
            (record(true, None), State::Missing(Some(Arc::new(kept))), orphaned()),
            (record(true, None), State::Missing(Some(Arc::new(adopted))), orphaned()),
            (record(true, None), State::Unknown(None), Keep),
            (record(true, None), present("Delete"), Keep),
            (record(true, None), present("Retain"), Save(record(false, None))),
            (record(false, Some(5)), present("Delete"), Save(record(true, None))),
            (record(false, None), deleted("Delete", "Released"), Remove),
            (record(true, None), deleted("Delete", "Bound"), orphaned()),
            (record(true, None), deleted("Retain", "Released"), orphaned()),
            (record(true, None), State::Missing(Some(Arc::new(moved))), orphaned()),
            (record(true, None), elsewhere, orphaned()),
            (record(true, None), State::Missing(None), orphaned()),
            (
                record(true, Some(5)),
                State::Missing(None),
                Save(record(false, Some(5))),
            ),
            (record(false, Some(5)), State::Missing(None), Keep),
        ];
        for (record, state, expected) in cases {
            assert_eq!(decide(&record, &state, false, now), expected, "{record:?} {state:?}");
        }
        assert_eq!(decide(&record(true, None), &State::Missing(None), true, now), Forget);
        assert_eq!(decide(&record(true, None), &present("Delete"), true, now), Keep);
    }
}
