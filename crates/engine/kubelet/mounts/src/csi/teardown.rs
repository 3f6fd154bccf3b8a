//! CSI volume teardown from the state on disk: NodeUnpublishVolume and NodeUnstageVolume. A `vol_data.json` is removed
//! only after the driver call succeeds, and a volume is unstaged once no pod's file refers to it.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::data::VolumeData;
use super::driver::NodeCapability;
use super::mount::{Csi, text};
use super::v1::{NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest};
use crate::VolumeError;
use crate::blocking::blocking;
use crate::layout::{CSI, Layout};
use crate::mounting::is_mounted;
use crate::tree::remove_tree;

/// Directory of block volumes, next to the per-driver directories.
const DEVICES: &str = "volumeDevices";

impl Csi {
    /// Tears down a pod's volume. `dir` is its directory under the pod's, or its device symlink.
    ///
    /// # Errors
    /// The driver is not registered or returns an error. The state on disk is kept for a retry.
    pub(crate) async fn tear_down(&self, pod_uid: &str, dir: &Path, is_device: bool) -> Result<(), VolumeError> {
        let spec_name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let data_dir = if is_device {
            self.layout.device_data(&spec_name)
        } else {
            dir.to_owned()
        };
        let Some(data) = VolumeData::load(&data_dir)? else {
            // Either the driver was never called, or only this entry is left.
            return forget(dir, is_device);
        };
        let target = self.target(pod_uid, &spec_name, is_device);
        let driver = self.drivers.get(&data.driver_name)?;
        let unpublish = NodeUnpublishVolumeRequest {
            volume_id: data.volume_handle.clone(),
            target_path: text(&target)?,
        };
        driver.unpublish(unpublish).await?;
        if is_mounted(&target)? {
            return Err(VolumeError::Mounted {
                path: dir.to_owned(),
                mount: target,
            });
        }
        let _held = self.locks.lock(data.unique_name()).await;
        if is_device {
            remove_file(&target)?;
        }
        forget(dir, is_device)?;
        if data.is_ephemeral() {
            return Ok(());
        }
        let staging = self.layout.staging(&data.driver_name, &data.volume_handle);
        let staged = if is_device {
            &data_dir
        } else {
            staging.parent().unwrap_or(&staging)
        };
        self.unstage(staged, &data).await
    }

    /// Returns the UIDs of the pods that a volume is, or is being, published to.
    pub(super) async fn users(&self, data: &VolumeData) -> Result<Vec<String>, VolumeError> {
        let (layout, name) = (self.layout.clone(), data.unique_name());
        blocking(move || {
            let uses = published(&layout).filter(|(_, other)| other.unique_name() == name);
            Ok(uses.map(|(uid, _)| uid).collect())
        })
        .await
    }

    /// Unstages a volume unless a pod still uses it. `dir` holds its `vol_data.json`. The caller holds the volume's
    /// lock.
    async fn unstage(&self, dir: &Path, data: &VolumeData) -> Result<(), VolumeError> {
        if !self.users(data).await?.is_empty() {
            return Ok(());
        }
        let driver = self.drivers.get(&data.driver_name)?;
        let devices = self.layout.csi().join(DEVICES);
        let device = dir.strip_prefix(&devices).ok().and_then(|below| below.iter().next());
        let path = match device {
            Some(spec_name) => self.layout.device_staging(&spec_name.to_string_lossy()),
            None => self.layout.staging(&data.driver_name, &data.volume_handle),
        };
        if driver.can(NodeCapability::StageUnstageVolume) {
            let unstage = NodeUnstageVolumeRequest {
                volume_id: data.volume_handle.clone(),
                staging_target_path: text(&path)?,
            };
            driver.unstage(unstage).await?;
        }
        remove_tree(&path)?;
        remove_tree(dir)?;
        if let Some(spec_name) = device {
            remove_tree(&devices.join(spec_name))?;
            remove_tree(&devices.join("publish").join(spec_name))?;
        }
        self.in_use.set_staged(&data.unique_name(), false);
        Ok(())
    }

    /// Unstages the volumes that no pod uses, such as those left over from before a kubelet restart.
    pub(crate) async fn sweep(&self) {
        let layout = self.layout.clone();
        let Ok(staged) = blocking(move || Ok(staged(&layout))).await else {
            return;
        };
        for (dir, data) in staged {
            // The driver is not registered (yet).
            if self.drivers.get(&data.driver_name).is_err() {
                continue;
            }
            let _held = self.locks.lock(data.unique_name()).await;
            if let Err(error) = self.unstage(&dir, &data).await {
                tracing::warn!(volume = data.volume_handle, %error, "failed to unstage unused CSI volume");
            }
        }
    }
}

fn remove_file(path: &Path) -> Result<(), VolumeError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(VolumeError::io("remove", path)(error)),
        _ => Ok(()),
    }
}

/// Removes a volume's entry from its pod's directory.
fn forget(dir: &Path, is_device: bool) -> Result<(), VolumeError> {
    if is_device { remove_file(dir) } else { remove_tree(dir) }
}

/// Lists a directory. A missing directory is empty.
fn entries(path: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(path)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

fn is_named(path: &Path, names: &[&str]) -> bool {
    path.file_name()
        .is_some_and(|found| names.iter().any(|name| found == *name))
}

/// Returns the volumes that are published, each with the UID of its pod.
fn published(layout: &Layout) -> impl Iterator<Item = (String, VolumeData)> + use<> {
    let layout = layout.clone();
    entries(layout.pods()).flat_map(move |pod| {
        let volumes = entries(pod.join("volumes").join(CSI));
        let layout = layout.clone();
        let devices = entries(pod.join(DEVICES).join(CSI)).map(move |link| {
            let spec_name = link.file_name().unwrap_or_default().to_string_lossy().into_owned();
            layout.device_data(&spec_name)
        });
        let data = volumes
            .chain(devices)
            .filter_map(|dir| VolumeData::load(&dir).ok().flatten());
        let uid = pod.file_name().unwrap_or_default().to_string_lossy().into_owned();
        data.map(|data| (uid.clone(), data)).collect::<Vec<_>>()
    })
}

/// Returns the staged volumes, each with the directory of its `vol_data.json`.
pub(super) fn staged(layout: &Layout) -> Vec<(PathBuf, VolumeData)> {
    let drivers = entries(layout.csi()).filter(|path| !is_named(path, &[DEVICES]));
    let devices = entries(layout.csi().join(DEVICES)).filter(|path| !is_named(path, &["staging", "publish"]));
    let all: BTreeSet<PathBuf> = drivers
        .flat_map(entries)
        .chain(devices.map(|path| path.join("data")))
        .collect();
    let read = all.into_iter().filter_map(|dir| {
        let data = VolumeData::load(&dir).ok().flatten()?;
        Some((dir, data))
    });
    read.collect()
}
