//! System calls that rustix lacks.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

/// Starts to write the file's dirty pages. It consumes no writeback error: the next fsync reports those.
pub(crate) fn start_writeback(file: &File) {
    // SAFETY: the call takes no pointer, and the descriptor is open.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Returns the UUID of the Btrfs file system that holds `file`.
pub(crate) fn btrfs_uuid(file: &File) -> io::Result<u128> {
    /// The argument of `BTRFS_IOC_FS_INFO`.
    #[repr(C)]
    struct Info {
        devices: [u64; 2],
        uuid: [u8; 16],
        rest: [u8; 992],
    }
    const FS_INFO: Opcode = opcode::read::<Info>(0x94, 31);
    let mut info = Info {
        devices: [0; 2],
        uuid: [0; 16],
        rest: [0; 992],
    };
    // SAFETY: `Info` has the size and alignment of the kernel's structure, and any bytes are valid for it.
    unsafe { ioctl(file, Updater::<FS_INFO, Info>::new(&mut info)) }?;
    Ok(u128::from_be_bytes(info.uuid))
}
