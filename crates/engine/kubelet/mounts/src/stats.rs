//! How full volumes are.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::statvfs;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use crate::blocking::blocking;
use crate::csi::v1::{VolumeUsage, volume_usage::Unit};
use crate::inner::Inner;
use crate::kinds::empty_dir::{Medium, is_own_filesystem};
use crate::plan::Kind;
use crate::pod::Up;
use crate::pod_volumes::VolumeStats;
use crate::tree::usage_of;
use crate::{VolumeError, layout};

/// How a volume is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    /// Its files are counted; free space is that of the disk.
    Count,
    /// Its filesystem knows.
    Ask,
}

/// Whoever asks waits so long for a measurement.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// Measures a volume: one at a time, since counting takes long, and a server that is gone may never answer.
#[derive(Clone, Default)]
pub(crate) struct Meter {
    turn: Arc<tokio::sync::Mutex<()>>,
    last: Arc<parking_lot::Mutex<Option<VolumeStats>>>,
}

/// How full a volume is, or was when that was found out last; `None` if nobody can tell.
pub(crate) async fn of(inner: &Arc<Inner>, pod_uid: &str, up: &Up) -> Option<VolumeStats> {
    if let Ok(turn) = up.meter.turn.clone().try_lock_owned() {
        let (inner, pod_uid, up) = (inner.clone(), pod_uid.to_owned(), up.clone());
        let tasks = inner.tasks.clone();
        let work = async move {
            tokio::select! {
                () = inner.stop.cancelled() => {}
                () = renew(&inner, &pod_uid, &up, turn) => {}
            }
        };
        // It goes on for the next one who asks.
        drop(timeout(WAIT_MAX, tasks.spawn(work)).await);
    }
    up.meter.last.lock().clone()
}

async fn renew(inner: &Inner, pod_uid: &str, up: &Up, turn: OwnedMutexGuard<()>) {
    let planned = &up.planned;
    let measured = match &planned.kind {
        Kind::Csi(volume) => {
            let usage = inner.csi.usage(pod_uid, &planned.spec_name, volume).await;
            drop(turn);
            usage.map(|usage| (!usage.is_empty()).then(|| of_driver(&usage)))
        }
        _ => {
            let up = up.clone();
            blocking(move || {
                let _turn = turn;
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
        Err(error) => tracing::debug!(pod_uid, volume = planned.name, %error, "a volume cannot be measured"),
    }
}

/// Measures a volume that is no driver's; `None` if it isn't the pod's to measure.
fn measure(up: &Up) -> Result<Option<VolumeStats>, VolumeError> {
    let path = &up.host.path;
    let way = match &up.planned.kind {
        Kind::EmptyDir(Medium::Disk) => Way::Count,
        Kind::Files(files) if files.plugin == layout::CONFIG_MAP => Way::Count,
        Kind::EmptyDir(_) | Kind::Files(_) if is_own_filesystem(path) => Way::Ask,
        Kind::Local { .. } | Kind::LocalPath { .. } | Kind::Nfs(_) => Way::Ask,
        _ => return Ok(None),
    };
    let mut stats = of_filesystem(path)?;
    if way == Way::Count {
        let usage = usage_of(path)?;
        (stats.used_bytes, stats.inodes_used) = (Some(usage.bytes), Some(usage.inodes));
    }
    stats.is_ephemeral_storage = matches!(up.planned.kind, Kind::EmptyDir(Medium::Disk));
    Ok(Some(stats))
}

fn of_filesystem(path: &Path) -> Result<VolumeStats, VolumeError> {
    let found = statvfs(path).map_err(VolumeError::os("measure", path))?;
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

/// What a driver says.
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

/// The directories of pods, which are named after their uids.
pub(crate) fn pods_on_disk(pods: PathBuf) -> Result<Vec<String>, VolumeError> {
    let entries = match std::fs::read_dir(&pods) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(VolumeError::io("read", &pods))?,
    };
    let dirs = entries
        .flatten()
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let mut uids: Vec<String> = dirs.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    uids.sort();
    Ok(uids)
}
