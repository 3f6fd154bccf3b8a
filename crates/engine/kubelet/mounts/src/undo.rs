//! Undoes the volumes of a pod, from what is on disk and mounted: so it works after a restart, and for pods that nobody
//! remembers.

use std::path::{Path, PathBuf};

use crate::blocking::blocking;
use crate::inner::Inner;
use crate::kinds::nfs;
use crate::layout::{CSI, PodLayout};
use crate::mountinfo::{self, Mount};
use crate::tree::remove_tree;
use crate::{VolumeError, mounting};

/// One thing to do.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Unmount {
        path: PathBuf,
        is_remote: bool,
    },
    /// Have the driver undo a volume, by its directory or the link to its device.
    Driver {
        path: PathBuf,
        is_device: bool,
    },
    Remove(PathBuf),
}

/// What undoes all, in this order. `volumes` and `devices` are those of the pod on disk.
fn steps(pod: &PodLayout, mounts: &[Mount], volumes: &[PathBuf], devices: &[PathBuf]) -> Vec<Step> {
    let unmount = |mount: &Mount| Step::Unmount {
        path: mount.point.clone(),
        is_remote: mount.fs_type.starts_with("nfs"),
    };
    let (sub_paths, all) = (pod.sub_paths(), pod.volumes());
    // What containers see of volumes goes before the volumes.
    let mut steps: Vec<Step> = mountinfo::below(mounts, &sub_paths).map(unmount).collect();
    steps.push(Step::Remove(sub_paths));
    // A driver unmounts its own volume, but not what was mounted on it later.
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

/// What is in a directory, in order; nothing if it isn't there.
fn entries(path: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Undoes all volumes of a pod.
///
/// # Errors
/// The first one. What could be done is done, and nothing was removed below which anything is mounted.
pub(crate) async fn undo(inner: &Inner, uid: &str) -> Result<(), VolumeError> {
    let pod = inner.layout.pod(uid);
    let found = pod.clone();
    let steps = blocking(move || {
        let volumes = entries(&found.volumes().join(CSI));
        let devices = entries(&found.devices().join(CSI));
        Ok(steps(&found, &mountinfo::read()?, &volumes, &devices))
    })
    .await?;
    let mut first = None;
    for step in steps {
        let done = match step {
            // What is left after an error may be somebody's data.
            Step::Remove(_) if first.is_some() => Ok(()),
            Step::Remove(path) => blocking(move || remove_tree(&path)).await,
            Step::Unmount { path, is_remote: true } => nfs::undo(&path).await,
            Step::Unmount { path, .. } => blocking(move || mounting::undo(&path)).await,
            Step::Driver { path, is_device } => inner.csi.tear_down(uid, &path, is_device).await,
        };
        if let Err(error) = done {
            tracing::debug!(pod = uid, %error, "undoing volumes");
            first.get_or_insert(error);
        }
    }
    first.map_or(Ok(()), Err)
}

/// Unmounts everything below the agent's root directory, so that it can be removed. For a machine that is to be as before:
/// storage drivers are not asked, and nothing that users stored is touched.
///
/// # Errors
/// The first mount that the kernel keeps, once all others are gone.
pub fn reset(root: &Path) -> Result<(), VolumeError> {
    let mounts = mountinfo::read()?;
    let undone = mountinfo::below(&mounts, root).map(|mount| mounting::undo(&mount.point));
    // All are tried before the first error counts.
    undone.fold(Ok(()), Result::and)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Layout;

    #[test]
    fn what_lies_on_top_goes_first() {
        let pod = Layout::new("/k".into()).pod("u");
        let mount = |point: &str, fs_type: &str| Mount {
            point: point.into(),
            fs_type: fs_type.into(),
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
    }
}
