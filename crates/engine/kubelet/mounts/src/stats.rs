//! Volume usage stats: statvfs, directory scans and NodeGetVolumeStats.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use foundation::ordered::Order;
use foundation::task;
use rustix::fs::{CWD, fstatvfs, statvfs};
use rustix::mount::{OpenTreeFlags, open_tree};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use crate::blocking::blocking;
use crate::csi::v1::{VolumeUsage, volume_usage::Unit};
use crate::inner::Inner;
use crate::kinds::empty_dir::{Medium, is_own_filesystem};
use crate::plan::Kind;
use crate::pod::ReadyVolume;
use crate::pod_volumes::VolumeStats;
use crate::tree::usage_of;
use crate::{VolumeError, layout};

/// Method of measuring a volume's usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Method {
    /// Walk the files, like `du`; free space is that of the underlying filesystem.
    Walk,
    /// Use `statvfs`.
    Statvfs,
}

/// Maximum time that a caller waits for a measurement.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Cached usage of a volume. Only one measurement runs at a time, because a scan is slow and a dead NFS server may
/// never respond.
#[derive(Clone, Default)]
pub(crate) struct UsageCache {
    measuring: Arc<tokio::sync::Mutex<()>>,
    last: Arc<parking_lot::Mutex<Option<VolumeStats>>>,
}

/// Returns a volume's current usage, or the last known one if measuring is slow. `None` if there is no measurement.
pub(crate) async fn of(inner: &Arc<Inner>, pod_uid: &str, up: &ReadyVolume) -> Option<VolumeStats> {
    if let Ok(measuring) = up.meter.measuring.clone().try_lock_owned() {
        let (inner, pod_uid, up) = (inner.clone(), pod_uid.to_owned(), up.clone());
        let tasks = inner.tasks.clone();
        let work = async move {
            tokio::select! {
                () = inner.stop.cancelled() => {}
                () = renew(&inner, &pod_uid, &up, measuring) => {}
            }
        };
        let measurement = task::isolated("volume usage measurement", work).spawn_tracked(&tasks);
        // On timeout the measurement continues, and serves the next caller.
        drop(timeout(WAIT_MAX, measurement).await);
    }
    up.meter.last.lock().clone()
}

async fn renew(inner: &Inner, pod_uid: &str, up: &ReadyVolume, measuring: OwnedMutexGuard<()>) {
    let planned = &up.planned;
    let measured = match &planned.kind {
        Kind::Csi(volume) => {
            let usage = inner.csi.usage(pod_uid, &planned.spec_name, volume).await;
            drop(measuring);
            usage.map(|usage| (!usage.is_empty()).then(|| of_driver(&usage)))
        }
        _ => {
            let up = up.clone();
            blocking(move || {
                let _guard = measuring;
                measure(&up)
            })
            .await
        }
    };
    match measured {
        Ok(stats) => {
            *up.meter.last.lock() = stats.map(|stats| VolumeStats {
                name: planned.name.clone(),
                claim: planned.claim.clone(),
                ..stats
            });
        }
        Err(error) => {
            tracing::debug!(pod_uid, volume = planned.name, %error, "failed to measure volume usage");
            // As upstream, a stale or broken volume has no stats.
            *up.meter.last.lock() = None;
        }
    }
}

/// Measures a non-CSI volume. Returns `None` for types without per-pod usage, such as hostPath.
fn measure(up: &ReadyVolume) -> Result<Option<VolumeStats>, VolumeError> {
    let path = &up.host.path;
    let method = match &up.planned.kind {
        Kind::EmptyDir(Medium::Disk) => Method::Walk,
        Kind::Files(files) if files.plugin == layout::CONFIG_MAP => Method::Walk,
        Kind::EmptyDir(_) | Kind::Files(_) if is_own_filesystem(path) => Method::Statvfs,
        Kind::Local { .. } | Kind::LocalPath(_) | Kind::Nfs(_) => Method::Statvfs,
        Kind::Iscsi(volume) if !volume.is_device => Method::Statvfs,
        _ => return Ok(None),
    };
    let mut stats = of_filesystem(
        path,
        matches!(up.planned.kind, Kind::Local { .. } | Kind::Nfs(_) | Kind::Iscsi(_)),
    )?;
    if method == Method::Walk {
        let usage = usage_of(path)?;
        (stats.used_bytes, stats.inodes_used) = (Some(usage.bytes), Some(usage.inodes));
    }
    stats.is_ephemeral_storage = matches!(up.planned.kind, Kind::EmptyDir(Medium::Disk));
    Ok(Some(stats))
}

/// A mount that `may_hang` is measured through a copy, because a blocked call would keep it busy and its pod terminating.
fn of_filesystem(path: &Path, may_hang: bool) -> Result<VolumeStats, VolumeError> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let found = match may_hang.then(|| open_tree(CWD, path, flags)) {
        Some(Ok(copy)) => fstatvfs(copy),
        _ => statvfs(path),
    };
    let found = found.map_err(VolumeError::os("measure", path))?;
    let bytes = |blocks: u64| Some(blocks.saturating_mul(found.f_frsize));
    Ok(VolumeStats {
        capacity_bytes: bytes(found.f_blocks),
        available_bytes: bytes(found.f_bavail),
        used_bytes: bytes(found.f_blocks.saturating_sub(found.f_bfree)),
        inodes: Some(found.f_files),
        inodes_free: Some(found.f_ffree),
        inodes_used: Some(found.f_files.saturating_sub(found.f_ffree)),
        ..VolumeStats::default()
    })
}

/// Converts a NodeGetVolumeStats response.
fn of_driver(usage: &[VolumeUsage]) -> VolumeStats {
    let mut stats = VolumeStats::default();
    let amount = |number: i64| u64::try_from(number).ok();
    for usage in usage {
        match usage.unit() {
            Unit::Bytes => {
                stats.capacity_bytes = amount(usage.total);
                stats.available_bytes = amount(usage.available);
                stats.used_bytes = amount(usage.used);
            }
            Unit::Inodes => {
                stats.inodes = amount(usage.total);
                stats.inodes_free = amount(usage.available);
                stats.inodes_used = amount(usage.used);
            }
            Unit::Unknown => {}
        }
    }
    stats
}

/// Lists the pod directories, whose names are pod UIDs.
pub(crate) fn pods_on_disk(pods: PathBuf) -> Result<Vec<String>, VolumeError> {
    let entries = match std::fs::read_dir(&pods) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(VolumeError::io("read", &pods))?,
    };
    let dirs = entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let mut uids: Vec<String> = dirs.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    uids.order();
    Ok(uids)
}
