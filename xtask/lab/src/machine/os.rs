//! The shutdown ioctl of ext4.

#![allow(unsafe_code, reason = "rustix has no safe wrapper of this ioctl")]

use std::fs::File;
use std::io;

use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

const EXT4_IOC_SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;

/// Stops the file system of `directory` without flushing its journal or its dirty pages, as a power cut does.
pub(crate) fn shut_down(directory: &File) -> io::Result<()> {
    // SAFETY: the ioctl reads one u32 from its argument, and writes nothing.
    Ok(unsafe {
        ioctl(
            directory,
            Setter::<EXT4_IOC_SHUTDOWN, u32>::new(EXT4_GOING_FLAGS_NOLOGFLUSH),
        )
    }?)
}
