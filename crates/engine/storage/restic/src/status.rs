//! The attributes of an inode that a backup records, and by which it recognises a change.

use std::ffi::OsStr;
use std::fs::File;
use std::io;

use rustix::fs::{AtFlags, FileType, StatxFlags, makedev, statx};

/// Seconds and nanoseconds since the Unix epoch.
pub(crate) type Time = (i64, u32);

/// The result of `statx`, without the fields that change while the content does not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    /// The ID of the mount, or before Linux 5.8 that of the device.
    pub mount: u64,
    pub device: u64,
    pub inode: u64,
    pub mode: u32,
    pub links: u32,
    pub uid: u32,
    pub gid: u32,
    pub rdev: u64,
    pub size: u64,
    pub mtime: Time,
    pub ctime: Time,
}

impl Status {
    pub(crate) fn of(handle: &File) -> io::Result<Self> {
        Self::at(handle, OsStr::new(""))
    }

    /// Reads the status of an entry itself. A network file system asks its server.
    pub(crate) fn at(directory: &File, name: &OsStr) -> io::Result<Self> {
        const FLAGS: AtFlags = AtFlags::EMPTY_PATH
            .union(AtFlags::SYMLINK_NOFOLLOW)
            .union(AtFlags::NO_AUTOMOUNT)
            .union(AtFlags::STATX_FORCE_SYNC);
        const FIELDS: StatxFlags = StatxFlags::BASIC_STATS.union(StatxFlags::MNT_ID);
        let found = statx(directory, name, FLAGS, FIELDS)?;
        let device = makedev(found.stx_dev_major, found.stx_dev_minor);
        let has_mount = found.stx_mask & StatxFlags::MNT_ID.bits() != 0;
        Ok(Self {
            mount: if has_mount { found.stx_mnt_id } else { device },
            device,
            inode: found.stx_ino,
            mode: found.stx_mode.into(),
            links: found.stx_nlink,
            uid: found.stx_uid,
            gid: found.stx_gid,
            rdev: makedev(found.stx_rdev_major, found.stx_rdev_minor),
            size: found.stx_size,
            mtime: (found.stx_mtime.tv_sec, found.stx_mtime.tv_nsec),
            ctime: (found.stx_ctime.tv_sec, found.stx_ctime.tv_nsec),
        })
    }

    pub(crate) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.mode)
    }
}
