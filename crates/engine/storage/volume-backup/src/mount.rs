//! Mount of the file system in an image. It has no mount point, so it ends with the process, even a killed one.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_blockdev::LoopFile;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_reconfigure, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen,
};

/// A write can fail with this much space left, because the page cache reserves whole folios.
const FULL_BYTES: u64 = 4 << 20;

/// A mounted image. Every method blocks, and so does dropping it.
pub(crate) struct MountedImage {
    mount: OwnedFd,
    context: OwnedFd,
    /// `None` if the image is a block device itself.
    _device: Option<LoopFile>,
    image: File,
}

impl MountedImage {
    /// Mounts an image with options such as `ro`. The replay of its journal writes to it in any case.
    pub(crate) fn new(path: &Path, fs_type: &str, options: &[&str]) -> Result<Self> {
        Self::open(path, true, fs_type, options)
    }

    /// Mounts an image without ever writing to it. That fails if its journal needs a replay.
    pub(crate) fn read_only(path: &Path, fs_type: &str) -> Result<Self> {
        Self::open(path, false, fs_type, &["ro"])
    }

    fn open(path: &Path, may_write: bool, fs_type: &str, options: &[&str]) -> Result<Self> {
        let mount = || -> io::Result<Self> {
            let image = File::options().read(true).write(may_write).open(path)?;
            let is_device = image.metadata()?.file_type().is_block_device();
            let device = (!is_device).then(|| LoopFile::attach(&image)).transpose()?;
            let context = fsopen(fs_type, FsOpenFlags::FSOPEN_CLOEXEC)?;
            fsconfig_set_string(&context, "source", device.as_ref().map_or(path, LoopFile::path))?;
            // A snapshot has the UUID of its volume, which may be mounted too.
            for option in options.iter().copied().chain((fs_type == "xfs").then_some("nouuid")) {
                fsconfig_set_flag(&context, option)?;
            }
            fsconfig_create(&context)?;
            let attributes = MountAttrFlags::MOUNT_ATTR_NODEV | MountAttrFlags::MOUNT_ATTR_NOSUID;
            let mount = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?;
            Ok(Self {
                mount,
                context,
                _device: device,
                image,
            })
        };
        mount().with_context(|| format!("failed to mount {} as {fs_type}: check `dmesg`", path.display()))
    }

    /// Returns a path to the root directory, for this process only.
    pub(crate) fn root(&self) -> PathBuf {
        format!("/proc/self/fd/{}/.", self.mount.as_raw_fd()).into()
    }

    /// Returns whether the file system has no inode or hardly any space left.
    pub(crate) fn is_full(&self) -> bool {
        rustix::fs::fstatvfs(&self.mount)
            .is_ok_and(|free| free.f_ffree == 0 || free.f_bavail * free.f_frsize < FULL_BYTES)
    }

    /// Leaves a clean file system on the disk. Unlike dropping, it reports errors.
    pub(crate) fn finish(self) -> io::Result<()> {
        rustix::fs::syncfs(File::open(self.root())?)?;
        fsconfig_set_flag(&self.context, "ro")?;
        fsconfig_reconfigure(&self.context)?;
        self.image.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn block_device_is_mounted_without_a_second_one() {
        if File::options().write(true).open("/dev/loop-control").is_err() {
            return println!("skipped: needs root and loop devices");
        }
        let image = tempfile::NamedTempFile::new().unwrap();
        image.as_file().set_len(16 << 20).unwrap();
        engenho_volume_agent::mkfs("ext4", image.path()).unwrap();
        let device = LoopFile::attach(image.as_file()).unwrap();
        let mounted = MountedImage::new(device.path(), "ext4", &["ro"]).unwrap();
        let folder = fs::metadata(mounted.root().join("lost+found")).unwrap();
        assert_eq!(folder.dev(), fs::metadata(device.path()).unwrap().rdev());
    }
}
