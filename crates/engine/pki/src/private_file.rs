//! Atomic writes of files that only their owner can read (mode 0600).

use std::io;
use std::path::Path;

use foundation::file;

/// Atomically writes `content` to `path` with mode 0600. A temporary file is written, synced and renamed over the
/// target, so a crash leaves either the old or the new content. Follows symbolic links. The directory must exist.
pub fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    file::replace(&file::resolve(path)?, content, file::PRIVATE)
}
