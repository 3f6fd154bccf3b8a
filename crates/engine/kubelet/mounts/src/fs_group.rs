//! `fsGroup` of `local`, local-path and CSI volumes.
//!
//! It is applied only before the first use, as upstream. Later, it would undo the modes that a running program has set,
//! and PostgreSQL, for one, would not start again. It would also block on a stalled volume.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;

use crate::layout::{Layout, PodLayout};
use crate::local_path::set_up::has_started;
use crate::mounting::{GROUP_MAY_ENTER, is_mounted, make_dir};
use crate::tree::{Ownership, apply_ownership, remove_tree};
use crate::{VolumeError, stats};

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
    pub fn new(layout: &Layout, pod: &Pod, dir: &PodLayout, volume: &str, ownership: Ownership) -> Self {
        Self {
            layout: layout.clone(),
            volume: volume.to_owned(),
            ownership,
            mark: dir.fs_group_mark(volume, ownership.group),
            has_started: has_started(pod),
        }
    }

    /// Applies the group to the volume at `path`, unless a pod already uses it with that group. It blocks.
    pub fn apply_once(self, path: &Path) -> Result<(), VolumeError> {
        let has_mark = |uid: &String| {
            self.layout
                .pod(uid)
                .fs_group_mark(&self.volume, self.ownership.group)
                .exists()
        };
        if !self.has_started && !stats::pods_on_disk(self.layout.pods())?.iter().any(has_mark) {
            return self.apply(path);
        }
        self.set_mark();
        Ok(())
    }

    /// Returns the request, unless the pod already uses a mount at `target`. Call it before the volume is mounted.
    pub fn for_mount(self, target: &Path) -> Result<Option<Self>, VolumeError> {
        let has_mark = self.mark.exists();
        if (self.has_started || has_mark) && is_mounted(target)? {
            return Ok(None);
        }
        if has_mark {
            remove_tree(&self.mark)?;
        }
        Ok(Some(self))
    }

    /// Applies the group to the volume at `path`. It blocks.
    pub fn apply(self, path: &Path) -> Result<(), VolumeError> {
        apply_ownership(path, self.ownership)?;
        self.set_mark();
        Ok(())
    }

    fn set_mark(&self) {
        if let Err(error) = make_dir(&self.mark, GROUP_MAY_ENTER) {
            tracing::warn!(volume = self.volume, %error, "failed to record that fsGroup is applied");
        }
    }
}
