//! `fsGroup` of `local`, local-path and CSI volumes.
//!
//! It is applied only before the first use, as upstream. Later, it would undo the modes that a running program has set,
//! and PostgreSQL, for one, would not start again. It would also block on a stalled volume.

use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::mpsc;

use crate::blocking::{blocking, reporting};
use crate::layout::{Layout, PodLayout};
use crate::local_path::set_up::has_started;
use crate::mounting::{GROUP_MAY_ENTER, is_mounted, make_dir};
use crate::tree::{Ownership, Refusals, apply_ownership, remove_tree};
use crate::{VolumeError, VolumeEvent, stats};

/// One pod's request for the ownership of a volume.
pub(crate) struct FsGroup {
    layout: Layout,
    volume: String,
    ownership: Ownership,
    mark: PathBuf,
    /// Stands in for the mark, which an older release or a full disk leaves missing.
    has_started: bool,
}

impl FsGroup {
    pub(crate) fn new(layout: &Layout, pod: &Pod, dir: &PodLayout, volume: &str, ownership: Ownership) -> Self {
        Self {
            layout: layout.clone(),
            volume: volume.to_owned(),
            ownership,
            mark: dir.fs_group_mark(volume, ownership.group),
            has_started: has_started(pod),
        }
    }

    /// Applies the group to the volume at `path`, unless a pod already uses it with that group.
    pub(crate) async fn apply_once(
        self,
        path: &Path,
        pod: &Pod,
        events: &mpsc::Sender<VolumeEvent>,
    ) -> Result<(), VolumeError> {
        let unused = blocking(move || {
            let has_mark = |uid: &String| {
                self.layout
                    .pod(uid)
                    .fs_group_mark(&self.volume, self.ownership.group)
                    .exists()
            };
            if !self.has_started && !stats::pods_on_disk(self.layout.pods())?.iter().any(has_mark) {
                return Ok(Some(self));
            }
            self.set_mark();
            Ok(None)
        });
        match unused.await? {
            Some(request) => request.apply(path, pod, events).await,
            None => Ok(()),
        }
    }

    /// Returns the request, unless the pod already uses a mount at `target`. Call it before the volume is mounted.
    pub(crate) fn for_mount(self, target: &Path) -> Result<Option<Self>, VolumeError> {
        let has_mark = self.mark.exists();
        if (self.has_started || has_mark) && is_mounted(target)? {
            return Ok(None);
        }
        if has_mark {
            remove_tree(&self.mark)?;
        }
        Ok(Some(self))
    }

    /// Applies the group to the volume at `path`. The pod gets an Event if that is slow, or if the volume refuses.
    pub(crate) async fn apply(
        self,
        path: &Path,
        pod: &Pod,
        events: &mpsc::Sender<VolumeEvent>,
    ) -> Result<(), VolumeError> {
        let warn = |reason, message| VolumeEvent::warning(pod, reason, message).record(events);
        let (path, volume, group) = (path.to_owned(), self.volume.clone(), self.ownership.group);
        let applying = blocking(move || {
            let refusals = apply_ownership(&path, self.ownership)?;
            self.set_mark();
            Ok(refusals)
        });
        let report = || {
            let message = format!(
                "Setting volume ownership for {volume} is taking longer than expected: the volume has many files, or its \
                 server does not answer. Consider fsGroupChangePolicy: OnRootMismatch"
            );
            warn("VolumePermissionChangeInProgress", message);
        };
        if let Some(Refusals { count, cause }) = reporting(applying, report).await? {
            let cause = io::Error::from(cause);
            let message = format!(
                "Volume {volume} refused {count} of the changes for fsGroup {group}: {cause}. This is normal for NFS \
                 with root_squash. The pod starts; if it cannot use its files, set their owner on the server"
            );
            warn("FSGroupNotApplied", message);
        }
        Ok(())
    }

    fn set_mark(&self) {
        if let Err(error) = make_dir(&self.mark, GROUP_MAY_ENTER) {
            tracing::warn!(volume = self.volume, %error, "failed to record that fsGroup is applied");
        }
    }
}

/// Applies `fsGroup` to an emptyDir or a file volume, and logs refusals. It blocks.
pub(crate) fn apply_to_own(path: &Path, ownership: Ownership) -> Result<(), VolumeError> {
    if let Some(Refusals { count, cause }) = apply_ownership(path, ownership)? {
        tracing::warn!(path = %path.display(), count, %cause, "failed to apply fsGroup to some files");
    }
    Ok(())
}
