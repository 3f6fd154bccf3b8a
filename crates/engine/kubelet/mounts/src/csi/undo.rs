//! Undoes volumes of drivers, from what is on disk. A file goes after the driver has undone what it names, and a volume
//! is unstaged when no pod's file names it any more.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::data::VolumeData;
use super::driver::Ability;
use super::mount::{Csi, text};
use super::v1::{NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest};
use crate::VolumeError;
use crate::blocking::blocking;
use crate::layout::{CSI, Layout};
use crate::mounting::is_mounted;
use crate::tree::remove_tree;

/// Folder of volumes that are devices, beside those of drivers.
const DEVICES: &str = "volumeDevices";

impl Csi {
    /// Undoes a volume of a pod. `dir` is its directory below that of the pod, or the link to its device.
    ///
    /// # Errors
    /// The driver isn't there, or refuses. Nothing is forgotten then.
    pub async fn tear_down(&self, pod_uid: &str, dir: &Path, is_device: bool) -> Result<(), VolumeError> {
        let spec_name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let data_dir = if is_device {
            self.layout.device_data(&spec_name)
        } else {
            dir.to_owned()
        };
        let Some(data) = VolumeData::load(&data_dir)? else {
            // Nothing was asked of a driver yet, or all is undone but for this.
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

    /// Unstages a volume, unless a pod uses it. `dir` is where the file is that says whose it is. The volume's lock is
    /// held.
    async fn unstage(&self, dir: &Path, data: &VolumeData) -> Result<(), VolumeError> {
        let (layout, name) = (self.layout.clone(), data.unique_name());
        let is_used = blocking(move || Ok(published(&layout).any(|other| other.unique_name() == name)));
        if is_used.await? {
            return Ok(());
        }
        let driver = self.drivers.get(&data.driver_name)?;
        let devices = self.layout.csi().join(DEVICES);
        let device = dir.strip_prefix(&devices).ok().and_then(|below| below.iter().next());
        let path = match device {
            Some(spec_name) => self.layout.device_staging(&spec_name.to_string_lossy()),
            None => self.layout.staging(&data.driver_name, &data.volume_handle),
        };
        if driver.can(Ability::StageUnstageVolume) {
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

    /// Unstages what an agent before this one left.
    pub async fn sweep(&self) {
        let layout = self.layout.clone();
        let Ok(staged) = blocking(move || Ok(staged(&layout))).await else {
            return;
        };
        for (dir, data) in staged {
            // Its driver comes later, or never.
            if self.drivers.get(&data.driver_name).is_err() {
                continue;
            }
            let _held = self.locks.lock(data.unique_name()).await;
            if let Err(error) = self.unstage(&dir, &data).await {
                tracing::warn!(volume = data.volume_handle, %error, "a volume that nobody uses is still staged");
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

/// Removes what a pod's directory has of a volume.
fn forget(dir: &Path, is_device: bool) -> Result<(), VolumeError> {
    if is_device { remove_file(dir) } else { remove_tree(dir) }
}

/// What is in a directory; nothing if it isn't there.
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

/// The volumes that pods have.
fn published(layout: &Layout) -> impl Iterator<Item = VolumeData> + use<> {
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
        data.collect::<Vec<_>>()
    })
}

/// The volumes that are staged, each with the directory of its file.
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
