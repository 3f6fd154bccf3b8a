//! The standard error of a helper, which the member logs if the helper fails.
//!
//! It is a file in memory with a fixed size. A pipe would break when the member exits, and a growing file has no bound.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

const BYTES_MAX: usize = 4096;

/// Creates the file. Writes beyond its size fail.
pub(super) fn create() -> io::Result<File> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let file = File::from(memfd_create(c"helper-stderr", flags)?);
    file.set_len(BYTES_MAX as u64)?;
    fcntl_add_seals(&file, SealFlags::GROW | SealFlags::SHRINK)?;
    Ok(file)
}

/// Returns what was written to the file.
pub(super) fn read(file: &File) -> String {
    let mut bytes = [0; BYTES_MAX];
    let length = file.read_at(&mut bytes, 0).unwrap_or(0);
    let text = String::from_utf8_lossy(&bytes[..length]);
    text.trim_end_matches('\0').trim().to_owned()
}
