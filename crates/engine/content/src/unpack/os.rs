//! sync_file_range(2), which rustix does not provide.

#![allow(unsafe_code, reason = "the call has a SAFETY comment")]

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd as _;

/// Starts writeback of a byte range. This gives no durability guarantee.
pub(super) fn start_writing(file: &File, range: Range<u64>) -> io::Result<()> {
    let offset = range.start.try_into().map_err(io::Error::other)?;
    let bytes = (range.end - range.start).try_into().map_err(io::Error::other)?;
    // SAFETY: the call accesses no memory of this process.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), offset, bytes, libc::SYNC_FILE_RANGE_WRITE) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
