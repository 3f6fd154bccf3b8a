//! Checksummed backup copies of key files. Keys cannot be derived again, and the primary files have no checksum.

use std::io;
use std::path::{Path, PathBuf};

use foundation::input;

/// Returns the path of the copy of `file`.
pub fn path(file: &Path) -> PathBuf {
    file.with_added_extension("copy")
}

fn checksum(owner: &[u8], content: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("engenho 2026 key file copy v1");
    hasher.update(owner).update(content).finalize().into()
}

/// Returns the content of the copy of `file`, if it is intact and was written for `owner`.
pub fn read(file: &Path, owner: &[u8]) -> Option<Vec<u8>> {
    let raw = input::read(path(file), input::FILE_BYTES_MAX).ok()?;
    let (content, sum) = raw.split_last_chunk()?;
    (checksum(owner, content) == *sum).then(|| content.to_vec())
}

/// Writes `content` to `file` and to its copy. If `file` differed from its copy, the old content is saved as
/// `FILE.damaged`.
pub fn write(file: &Path, owner: &[u8], content: &[u8]) -> io::Result<()> {
    let intact = read(file, owner);
    if intact.as_deref() != Some(content) {
        crate::write_private(&path(file), &[content, &checksum(owner, content)].concat())?;
    }
    match input::read(file, input::FILE_BYTES_MAX) {
        Ok(old) if old == content => return Ok(()),
        Ok(old) if intact.as_ref() == Some(&old) => {}
        Ok(old) => {
            tracing::warn!(path = %file.display(), "restoring a damaged key file from its copy");
            crate::write_private(&file.with_added_extension("damaged"), &old)?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    crate::write_private(file, content)
}

/// Removes `file`, its copy and `FILE.damaged`.
pub fn remove(file: &Path) -> io::Result<()> {
    remove_if_there(&path(file))?;
    remove_damaged(file)?;
    remove_if_there(file)
}

/// Removes `FILE.damaged`.
pub fn remove_damaged(file: &Path) -> io::Result<()> {
    remove_if_there(&file.with_added_extension("damaged"))
}

fn remove_if_there(file: &Path) -> io::Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
