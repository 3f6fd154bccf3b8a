//! Formatting, checking and mounting of a LUN's file system.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::mount::MountFlags;

use super::program;
use super::volume::IscsiVolume;
use crate::blocking::blocking;
use crate::mounting::{ensure_mount_point, is_mounted, mount_new, split_options, unmount_path};
use crate::{VolumeError, mkfs_flags};

/// A LUN counts as new if it begins with this many zeros. File systems, partition tables and LUKS all start within them.
const BLANK_BYTES: usize = 1 << 20;
/// Time limit of mkfs and fsck.
const PROGRAM_MAX: Duration = Duration::from_secs(4 * 3600);
/// The exit codes of fsck after a repair, and those that give no verdict, such as that of a version that is too old.
const FSCK_TOLERATED: [i32; 5] = [1, 2, 3, 8, 12];

/// The outcome of [`mount`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Staged {
    Ready,
    /// The caller wants to write, but the file system is already mounted read-only.
    ReadOnlyForOthers,
}

/// Mounts a device at `target`, unless something is mounted there. Only a blank device is formatted. Upstream formats
/// whatever blkid does not recognise, including a file system with a damaged superblock.
pub(super) async fn mount(
    device: &Path,
    target: &Path,
    volume: &IscsiVolume,
    is_read_only: bool,
) -> Result<Staged, VolumeError> {
    let path = device.to_owned();
    let point = target.to_owned();
    let inspected = blocking(move || match ensure_mount_point(&point)? {
        true => Ok(None),
        false => is_blank(&path).map(Some),
    });
    let (mut flags, rest) = split_options(volume.options.iter().map(String::as_str));
    flags.set(MountFlags::RDONLY, is_read_only || flags.contains(MountFlags::RDONLY));
    let Some(is_new) = inspected.await? else {
        let point = target.to_owned();
        let mounted = blocking(move || statvfs(&point).map_err(VolumeError::os("inspect", &point))).await?;
        let is_denied = mounted.f_flag.contains(StatVfsMountFlags::RDONLY) && !flags.contains(MountFlags::RDONLY);
        return Ok(if is_denied {
            Staged::ReadOnlyForOthers
        } else {
            Staged::Ready
        });
    };
    let source = device.to_string_lossy().into_owned();
    let fs_type = volume.fs_type.clone();
    match (is_new, flags.contains(MountFlags::RDONLY)) {
        (true, true) => {
            return Err(VolumeError::Invalid(format!(
                "{source} is read-only and has no file system"
            )));
        }
        (true, false) => format(&source, &fs_type).await?,
        (false, true) => {}
        (false, false) => drop(program::run("fsck", &["-a", &source], &FSCK_TOLERATED, PROGRAM_MAX).await?),
    }
    let target = target.to_owned();
    let options = rest.join(",");
    blocking(move || {
        mount_new(&source, &target, &fs_type, flags, &options).map_err(|error| {
            VolumeError::Invalid(format!(
                "{error}: check that {source} holds {fs_type}, and the mount options; only a blank LUN is formatted"
            ))
        })
    })
    .await?;
    Ok(Staged::Ready)
}

fn is_blank(device: &Path) -> Result<bool, VolumeError> {
    let mut start = vec![0; BLANK_BYTES];
    let read = File::open(device).and_then(|mut device| device.read_exact(&mut start));
    read.map_err(VolumeError::io("read", device))?;
    Ok(start.iter().all(|byte| *byte == 0))
}

async fn format(device: &str, fs_type: &str) -> Result<(), VolumeError> {
    let name = format!("mkfs.{fs_type}");
    let defaults = match mkfs_flags::dry_run(fs_type) {
        Some(flags) => program::run(&name, &[flags, &[device]].concat(), &[], PROGRAM_MAX).await?,
        None => String::new(),
    };
    let mut args: Vec<&str> = mkfs_flags::portable(fs_type, defaults.as_bytes());
    args.push(device);
    program::run(&name, &args, &[], PROGRAM_MAX).await.map(drop)
}

/// Syncs and unmounts a file system. The unmount alone writes nothing while a container that mounts the host's `/` still
/// has a copy of the mount. Blocks.
pub(super) fn unmount(target: &Path) -> Result<(), VolumeError> {
    if is_mounted(target)?
        && let Err(error) = File::open(target).and_then(|root| Ok(rustix::fs::syncfs(root)?))
    {
        tracing::warn!(path = %target.display(), %error, "failed to sync iSCSI volume");
    }
    unmount_path(target)
}
