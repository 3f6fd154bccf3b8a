//! Teardown of a pod's volumes. It uses only the directories on disk and the mount table, so it works after a restart
//! and for orphaned pods.

use std::path::{Path, PathBuf};

use foundation::ordered::Order;

use crate::blocking::blocking;
use crate::csi::data::VolumeData;
use crate::inner::Inner;
use crate::kinds::nfs;
use crate::layout::{CSI, Layout, PodLayout};
use crate::mountinfo::{self, Mount};
use crate::tree::remove_tree;
use crate::{VolumeError, iscsi, mounting, stats};

/// One teardown step.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Unmount {
        path: PathBuf,
        is_remote: bool,
    },
    /// Unpublish a CSI volume, given its directory or its device symlink.
    Driver {
        path: PathBuf,
        is_device: bool,
    },
    Remove(PathBuf),
}

/// Returns the teardown steps in order. `volumes` and `devices` are the pod's CSI entries on disk.
fn steps(pod: &PodLayout, mounts: &[Mount], volumes: &[PathBuf], devices: &[PathBuf]) -> Vec<Step> {
    let unmount = |mount: &Mount| Step::Unmount {
        path: mount.point.clone(),
        is_remote: mount.fs_type.starts_with("nfs"),
    };
    let (sub_paths, all) = (pod.sub_paths(), pod.volumes());
    // subPath mounts go before their volumes.
    let mut steps: Vec<Step> = mountinfo::below(mounts, &sub_paths).map(unmount).collect();
    steps.push(Step::Remove(sub_paths));
    // A CSI driver unmounts its own volume, but not anything mounted below it later.
    let is_drivers = |mount: &&Mount| volumes.iter().any(|volume| mount.point.parent() == Some(volume));
    steps.extend(
        mountinfo::below(mounts, &all)
            .filter(|mount| !is_drivers(mount))
            .map(unmount),
    );
    let driver = |is_device| {
        move |path: &PathBuf| Step::Driver {
            path: path.clone(),
            is_device,
        }
    };
    steps.extend(volumes.iter().map(driver(false)));
    steps.extend(devices.iter().map(driver(true)));
    steps.extend([all, pod.devices(), pod.plugins()].map(Step::Remove));
    steps
}

/// Lists a directory in sorted order. A missing directory is empty.
pub(crate) fn entries(path: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.order();
    paths
}

/// Tears down all volumes of a pod.
///
/// # Errors
/// Returns the first error, after attempting the remaining unmounts. No directory that still contains a mount is
/// removed.
pub(crate) async fn tear_down(inner: &Inner, uid: &str) -> Result<(), VolumeError> {
    let pod = inner.layout.pod(uid);
    let found = pod.clone();
    let (steps, has_luns) = blocking(move || {
        let volumes = entries(&found.volumes().join(CSI));
        let devices = entries(&found.devices().join(CSI));
        let steps = steps(&found, &mountinfo::read()?, &volumes, &devices);
        Ok((steps, found.iscsi_marks().exists()))
    })
    .await?;
    run(inner, uid, steps).await?;
    if has_luns {
        Box::pin(iscsi::sweep(inner)).await;
    }
    Ok(())
}

/// Tears down a pod's subPath mounts and its volumes of one CSI driver.
pub(crate) async fn release_driver(inner: &Inner, uid: &str, driver: &str) -> Result<(), VolumeError> {
    let (layout, pod, driver) = (inner.layout.clone(), inner.layout.pod(uid), driver.to_owned());
    let steps = blocking(move || {
        let is_selected = |data: &VolumeData| data.driver_name == driver;
        let [volumes, devices] = [false, true].map(|is_device| csi_entries(&layout, &pod, is_device, is_selected));
        Ok(partial_steps(&pod, &mountinfo::read()?, &volumes, &devices))
    });
    run(inner, uid, steps.await?).await
}

/// Returns the [`steps`] that concern only subPaths and the given CSI entries.
fn partial_steps(pod: &PodLayout, mounts: &[Mount], volumes: &[PathBuf], devices: &[PathBuf]) -> Vec<Step> {
    let mut steps = steps(pod, mounts, volumes, devices);
    steps.retain(|step| match step {
        Step::Unmount { path, .. } | Step::Remove(path) => {
            path.starts_with(pod.sub_paths()) || volumes.iter().any(|volume| path.starts_with(volume))
        }
        Step::Driver { .. } => true,
    });
    steps
}

/// Returns the pods whose target path of a CSI volume is mounted. Blocking.
pub(crate) fn pods_with(inner: &Inner, driver: &str, handle: &str) -> Result<Vec<String>, VolumeError> {
    let (layout, mounts) = (&inner.layout, mountinfo::read()?);
    let is_selected = |data: &VolumeData| data.driver_name == driver && data.volume_handle == handle;
    let has = |uid: &str, is_device| {
        let entries = csi_entries(layout, &layout.pod(uid), is_device, is_selected);
        let mut targets = entries
            .iter()
            .map(|entry| inner.csi.target(uid, spec_name(entry), is_device));
        targets.any(|target| mountinfo::at(&mounts, &target).is_some())
    };
    let mut uids = stats::pods_on_disk(layout.pods())?;
    uids.retain(|uid| has(uid, false) || has(uid, true));
    Ok(uids)
}

/// Returns whether any pod has a volume of a CSI driver.
pub(crate) fn uses_driver(layout: &Layout, driver: &str) -> Result<bool, VolumeError> {
    let is_selected = |data: &VolumeData| data.driver_name == driver;
    let has = |uid: &str, is_device| !csi_entries(layout, &layout.pod(uid), is_device, is_selected).is_empty();
    let uids = stats::pods_on_disk(layout.pods())?;
    Ok(uids.iter().any(|uid| has(uid, false) || has(uid, true)))
}

/// Returns a pod's CSI directories, or its device symlinks, by their `vol_data.json`.
fn csi_entries(
    layout: &Layout,
    pod: &PodLayout,
    is_device: bool,
    is_selected: impl Fn(&VolumeData) -> bool,
) -> Vec<PathBuf> {
    let parent = if is_device { pod.devices() } else { pod.volumes() };
    let mut found = entries(&parent.join(CSI));
    found.retain(|entry| {
        let dir = if is_device {
            layout.device_data(spec_name(entry))
        } else {
            entry.clone()
        };
        matches!(VolumeData::load(&dir), Ok(Some(data)) if is_selected(&data))
    });
    found
}

fn spec_name(entry: &Path) -> &str {
    entry.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

async fn run(inner: &Inner, uid: &str, steps: Vec<Step>) -> Result<(), VolumeError> {
    let mut first = None;
    for step in steps {
        let done = match step {
            // After an error the directories may still hold volume data.
            Step::Remove(_) if first.is_some() => Ok(()),
            Step::Remove(path) => blocking(move || remove_tree(&path)).await,
            Step::Unmount { path, is_remote: true } => nfs::tear_down(&path).await,
            Step::Unmount { path, .. } => blocking(move || mounting::unmount_path(&path)).await,
            Step::Driver { path, is_device } => inner.csi.tear_down(uid, &path, is_device).await,
        };
        if let Err(error) = done {
            tracing::debug!(pod = uid, %error, "volume teardown step failed");
            first.get_or_insert(error);
        }
    }
    first.map_or(Ok(()), Err)
}

/// Unmounts everything under the kubelet root, so that the directory can be removed when a node is reset. Does not call
/// CSI drivers and does not touch user data. A file system that is mounted at the root itself stays mounted.
///
/// # Errors
/// Returns the first unmount error, after attempting all mounts.
pub fn reset(root: &Path) -> Result<(), VolumeError> {
    // mountinfo lists canonical paths.
    let root = match root.canonicalize() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        found => found.map_err(VolumeError::io("access", root))?,
    };
    let mounts = mountinfo::read()?;
    let below = mountinfo::below(&mounts, &root).filter(|mount| mount.point != root);
    let undone = below.map(|mount| mounting::unmount_path(&mount.point));
    // Attempt every unmount before returning the first error.
    undone.fold(Ok(()), Result::and)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_mounts_are_unmounted_first() {
        let pod = Layout::new("/k".into()).pod("u");
        let mount = |point: &str, fs_type: &str| Mount {
            point: point.into(),
            fs_type: fs_type.into(),
            ..Mount::default()
        };
        let mounts = [
            mount("/", "ext4"),
            mount("/k/pods/u/volumes/kubernetes.io~nfs/n", "nfs4"),
            mount("/k/pods/u/volumes/kubernetes.io~csi/c/mount", "ext4"),
            mount("/k/pods/u/volumes/kubernetes.io~csi/c/mount/in/it", "tmpfs"),
            mount("/k/pods/u/volume-subpaths/n/a/0", "nfs4"),
            mount("/k/pods/other/volumes/kubernetes.io~nfs/n", "nfs4"),
        ];
        let volume = PathBuf::from("/k/pods/u/volumes/kubernetes.io~csi/c");
        let partial = partial_steps(&pod, &mounts, std::slice::from_ref(&volume), &[]);
        let steps = steps(&pod, &mounts, std::slice::from_ref(&volume), &[]);
        let unmount = |path: &str, is_remote| Step::Unmount {
            path: path.into(),
            is_remote,
        };
        let remove = |path: &str| Step::Remove(path.into());
        let expected = [
            unmount("/k/pods/u/volume-subpaths/n/a/0", true),
            remove("/k/pods/u/volume-subpaths"),
            unmount("/k/pods/u/volumes/kubernetes.io~csi/c/mount/in/it", false),
            unmount("/k/pods/u/volumes/kubernetes.io~nfs/n", true),
            Step::Driver {
                path: volume,
                is_device: false,
            },
            remove("/k/pods/u/volumes"),
            remove("/k/pods/u/volumeDevices"),
            remove("/k/pods/u/plugins"),
        ];
        assert_eq!(steps, expected);
        assert_eq!(partial, [0, 1, 2, 4].map(|index| expected[index].clone()));
    }
}
