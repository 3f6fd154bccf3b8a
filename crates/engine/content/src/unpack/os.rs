//! What rustix cannot do with a file, see sync_file_range(2).

#![allow(unsafe_code, reason = "the call says why it is sound")]

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;

/// Has the kernel begin to write these bytes to the disk. It promises nothing about a power cut.
pub(super) fn start_writing(file: &File, range: Range<u64>) -> io::Result<()> {
    let offset = range.start.try_into().map_err(io::Error::other)?;
    let bytes = (range.end - range.start).try_into().map_err(io::Error::other)?;
    // SAFETY: it touches no memory of this process.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, libc::SYNC_FILE_RANGE_WRITE) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
