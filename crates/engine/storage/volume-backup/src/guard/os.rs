//! The `FITHAW` ioctl.

#![allow(unsafe_code, reason = "the call has a SAFETY comment")]

use std::ffi::c_int;
use std::fs::File;

use rustix::ioctl::{NoArg, Opcode, ioctl, opcode};

const FITHAW: Opcode = opcode::read_write::<c_int>(b'X', 120);

/// Thaws the file system of a directory. Fails if it is not frozen.
pub(super) fn thaw(directory: &File) -> rustix::io::Result<()> {
    // SAFETY: the kernel handles FITHAW for every file, and ignores its argument.
    unsafe { ioctl(directory, NoArg::<FITHAW>::new()) }
}
