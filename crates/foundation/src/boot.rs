//! The identity of the running kernel's boot.

use std::{fs, io};

/// The kernel's file with the boot ID.
pub const ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// Returns a UUID that changes at each boot, without the file's line break.
pub fn id() -> io::Result<String> {
    fs::read_to_string(ID_PATH).map(|id| id.trim_end().to_owned())
}
