//! In-tree `iscsi` volumes, through the host's `iscsiadm`.
//!
//! A LUN is attached and mounted once for a node, and bind-mounted for each pod. Its record is written before the login,
//! and each pod that uses it has a mark, so that teardown works from the disk alone. A PersistentVolume first waits for the
//! attach/detach controller, which gives an exclusive one to one node at a time.

mod devices;
mod filesystem;
mod program;
mod record;
mod session;
mod volume;

use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::filesystem::Staged;
use self::record::Record;
pub(crate) use self::volume::IscsiVolume;
use crate::api::with_timeout;
use crate::blocking::blocking;
use crate::csi::StepError;
use crate::fs_group::FsGroup;
use crate::inner::Inner;
use crate::layout::{ISCSI, Layout};
use crate::mounting::{GROUP_MAY_ENTER, bind, ensure_mount_point, is_mounted, make_dir};
use crate::plan::{Owners, VolumePlan};
use crate::pod::SET_UP;
use crate::tree::remove_tree;
use crate::{VolumeError, pods, secret_references, stats};

/// Time that one attempt waits for the attach/detach controller.
const ATTACH_MAX: Duration = Duration::from_secs(60);
const ATTACH_POLL_INTERVAL: Duration = Duration::from_secs(1);
const WAIT_FOR_ATTACH: &str = "MountVolume.WaitForAttach";
const MOUNT_DEVICE: &str = "MountVolume.MountDevice";

/// Returns the unique names of the LUNs that this node may have attached. Blocks.
pub(crate) fn attached(layout: &Layout) -> Vec<String> {
    record::all(layout)
        .iter()
        .map(|record| record.lun.unique_name())
        .collect()
}

/// Sets up a volume for a pod, and returns its directory or its device. Idempotent.
pub(crate) async fn set_up(
    inner: &Inner,
    pod: &Pod,
    planned: &VolumePlan,
    volume: &IscsiVolume,
    stop: &CancellationToken,
) -> Result<PathBuf, StepError> {
    let failed = |step| move |error| StepError { step, error };
    let dir = inner.layout.pod(pods::uid(pod));
    let target = dir.volume(ISCSI, &planned.spec_name);
    if !is_mounted(&target).map_err(failed(SET_UP))? {
        let _wanted = inner.csi.in_use.want(&volume.lun.unique_name());
        let waiting = async {
            if planned.claim.is_some() {
                wait_for_controller(inner, &volume.lun.unique_name()).await?;
            }
            let chap = secret_references::read(&inner.client, volume.secret.as_ref(), "CHAP secret").await?;
            Ok::<_, VolumeError>((chap, inner.iscsi_targets.lock(volume.lun.iqn.clone()).await))
        };
        let waited = stop.run_until_cancelled(waiting).await;
        let (chap, _locked) = waited
            .unwrap_or(Err(VolumeError::Stopped))
            .map_err(failed(WAIT_FOR_ATTACH))?;
        let mark = dir.iscsi_marks().join(volume.lun.key());
        let attaching = async {
            let settings = session::interface_settings(&volume.lun).await?;
            let layout = inner.layout.clone();
            let own_mark = mark.clone();
            let lun = volume.lun.clone();
            let recorded = blocking(move || {
                // A pod that is refused gets no mark, which would keep the record that it waits to see go.
                let record = Record::ensure(&layout, lun)?;
                let had_mark = own_mark.exists();
                make_dir(&own_mark, GROUP_MAY_ENTER)?;
                Ok((record.lun, had_mark))
            });
            let (lun, had_mark) = recorded.await?;
            inner.csi.in_use.set_staged(&lun.unique_name(), true);
            let portals = session::log_in(&lun, &settings, volume, &chap).await?;
            Ok((devices::wait_for(&lun, &portals).await?, had_mark))
        };
        let device = stop.run_until_cancelled(attaching).await;
        let (device, had_mark) = device
            .unwrap_or(Err(VolumeError::Stopped))
            .map_err(failed(WAIT_FOR_ATTACH))?;
        if volume.is_device {
            return Ok(device);
        }
        let staging = record::staging(&inner.layout, &volume.lun);
        let staged = filesystem::mount(&device, &staging, volume, planned.is_read_only).await;
        if staged.map_err(failed(MOUNT_DEVICE))? == Staged::ReadOnlyForOthers {
            // Without its mark, this pod does not keep the read-only mount once the readers are gone. An older mark
            // may belong to another of its volumes.
            if !had_mark {
                blocking(move || remove_tree(&mark))
                    .await
                    .map_err(failed(MOUNT_DEVICE))?;
            }
            return Err(failed(MOUNT_DEVICE)(VolumeError::Invalid(format!(
                "{} is mounted read-only on this node: set readOnly on this volume, or delete the pods that use it",
                volume.lun.unique_name()
            ))));
        }
        let target = target.clone();
        let is_read_only = planned.is_read_only;
        let bound = blocking(move || ensure_mount_point(&target).and_then(|_| bind(&staging, &target, is_read_only)));
        bound.await.map_err(failed(SET_UP))?;
    }
    if let Some(ownership) = Owners::of(pod).ownership(false).filter(|_| !planned.is_read_only) {
        let group = FsGroup::new(&inner.layout, pod, &dir, &planned.spec_name, ownership);
        let applied = group.apply_once(&target, pod, &inner.events).await;
        applied.map_err(failed(SET_UP))?;
    }
    Ok(target)
}

/// Waits until the Node lists a volume as in use, and then as attached. In that order, the controller cannot have given it
/// to another node meanwhile.
async fn wait_for_controller(inner: &Inner, name: &str) -> Result<(), VolumeError> {
    let nodes = inner.client.all::<Node>();
    let listed = async {
        inner.csi.in_use.is_reported(name).await;
        loop {
            let node = with_timeout(nodes.get(&inner.csi.node_name)).await?;
            let attached = node.status.and_then(|status| status.volumes_attached);
            if attached.iter().flatten().any(|volume| volume.name == name) {
                return Ok::<_, VolumeError>(());
            }
            sleep(ATTACH_POLL_INTERVAL).await;
        }
    };
    let late = |_| {
        VolumeError::Timeout(format!(
            "timed out waiting for {name} to be attached: another node may have it"
        ))
    };
    timeout(ATTACH_MAX, listed).await.map_err(late)?
}

/// Detaches the LUNs that no pod uses. One that fails stays in `volumesInUse` until a later sweep.
pub(crate) async fn sweep(inner: &Inner) {
    let layout = inner.layout.clone();
    for record in blocking(move || Ok(record::all(&layout))).await.unwrap_or_default() {
        if let Err(error) = detach_if_unused(inner, &record).await {
            tracing::warn!(volume = record.lun.unique_name(), %error, "failed to detach iSCSI volume");
        }
    }
}

/// Returns whether a pod has the mark of the LUN with this key. Blocks.
fn is_used(layout: &Layout, key: &str) -> Result<bool, VolumeError> {
    let has_mark = |uid: &String| layout.pod(uid).iscsi_marks().join(key).exists();
    Ok(stats::pods_on_disk(layout.pods())?.iter().any(has_mark))
}

async fn detach_if_unused(inner: &Inner, listed: &Record) -> Result<(), VolumeError> {
    // The set-up of a used LUN may hold the lock for hours, with a dead target or in fsck.
    let layout = inner.layout.clone();
    let key = listed.lun.key();
    if blocking(move || is_used(&layout, &key)).await? {
        return Ok(());
    }
    let _locked = inner.iscsi_targets.lock(listed.lun.iqn.clone()).await;
    let layout = inner.layout.clone();
    let key = listed.lun.key();
    let unmounted = blocking(move || {
        let mut others = record::all(&layout);
        let position = others.iter().position(|other| other.lun.key() == key);
        let is_used = is_used(&layout, &key)?;
        let Some(record) = position.filter(|_| !is_used).map(|position| others.remove(position)) else {
            return Ok(None);
        };
        filesystem::unmount(&record::staging(&layout, &record.lun))?;
        Ok(Some((record, others)))
    });
    let Some((record, others)) = unmounted.await? else {
        return Ok(());
    };
    if !record.is_device_borrowed {
        devices::remove(&record.lun).await?;
    }
    session::log_out(&record, &others).await?;
    let dir = inner.layout.iscsi().join(record.lun.key());
    blocking(move || remove_tree(&dir)).await?;
    inner.csi.in_use.set_staged(&record.lun.unique_name(), false);
    Ok(())
}
