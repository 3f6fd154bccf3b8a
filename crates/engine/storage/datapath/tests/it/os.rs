//! Removal of loop device nodes.

#![allow(unsafe_code)]

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::Path;

const LOOP_CTL_REMOVE: u16 = 0x4C81;

/// Removes the node that stays after a device was detached while mounted. The kernel refuses one that is in use.
pub(crate) fn remove_loop(device: &Path) {
    let number = device
        .to_str()
        .and_then(|path| path.strip_prefix("/dev/loop")?.parse::<libc::c_ulong>().ok());
    if let (Some(number), Ok(control)) = (number, File::open("/dev/loop-control")) {
        // SAFETY: The descriptor is open, and the request takes an integer.
        unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_REMOVE.into(), number) };
    }
}
