//! hostPath volumes and their type checks.

use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, OpenOptionsExt};
use std::path::Path;

use crate::VolumeError;

const DIR_MODE: u32 = 0o755;
const FILE_MODE: u32 = 0o644;

/// Creates the path if `type` (of the HostPathVolumeSource) asks for it, and checks the file type.
///
/// # Errors
/// The type check fails, with upstream's message, or the path cannot be created.
pub(crate) fn set_up(path: &Path, r#type: &str) -> Result<(), VolumeError> {
    let is_absent = || matches!(fs::metadata(path), Err(error) if error.kind() == ErrorKind::NotFound);
    match r#type {
        // Runtimes differ in how they create a missing path for the empty type, so create it here.
        "" | "DirectoryOrCreate" if is_absent() => {
            let made = fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(path);
            made.map_err(VolumeError::io("create", path))?;
        }
        "FileOrCreate" if is_absent() => {
            let made = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(false)
                .mode(FILE_MODE)
                .open(path);
            made.map_err(VolumeError::io("create", path))?;
        }
        _ => {}
    }
    if r#type.is_empty() {
        return Ok(());
    }
    let kind = fs::metadata(path).map(|metadata| metadata.file_type());
    let is = |test: fn(&fs::FileType) -> bool| kind.as_ref().is_ok_and(test);
    let (is_right, what) = match r#type {
        "Directory" | "DirectoryOrCreate" => (is(fs::FileType::is_dir), "a directory"),
        "File" | "FileOrCreate" => (is(fs::FileType::is_file), "a file"),
        "Socket" => (is(FileTypeExt::is_socket), "a socket file"),
        "CharDevice" => (is(FileTypeExt::is_char_device), "a character device"),
        "BlockDevice" => (is(FileTypeExt::is_block_device), "a block device"),
        other => return Err(VolumeError::Invalid(format!("{other} is an invalid volume type"))),
    };
    if is_right {
        return Ok(());
    }
    let path = path.display();
    // Upstream's message alone would mislead for a stale mount, or a share that root may not search.
    let cause = kind.err().filter(|error| error.kind() != ErrorKind::NotFound);
    let cause = cause.map(|error| format!(": {error}")).unwrap_or_default();
    Err(VolumeError::Invalid(format!(
        "hostPath type check failed: {path} is not {what}{cause}"
    )))
}
