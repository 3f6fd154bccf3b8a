//! Detection of a data directory that is a copy, such as one from a file backup.
//!
//! A stamp file records its own creation time, which no copy keeps. Nothing shows whether the copy is the latest, and
//! moving a stopped member is safe, so a copy is only reported. A snapshot of the disk or file system is not detected.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::UNIX_EPOCH;

use foundation::input;

/// Name of the stamp in the data directory.
pub const STAMP_FILE: &str = "copy-stamp";

/// Returns a warning if the stamp was copied. A missing or damaged stamp shows nothing.
pub fn warning(data_dir: &Path) -> Option<String> {
    let path = data_dir.join(STAMP_FILE);
    let raw = input::read(&path, 64).ok()?;
    let recorded: u128 = str::from_utf8(&raw).ok()?.strip_suffix('\n')?.parse().ok()?;
    (recorded != identity(&fs::metadata(path).ok()?)).then(|| {
        format!(
            "this member started from a copy of its data directory, which is safe only if the original never ran after \
             it was copied; otherwise the cluster may have lost writes and revocations: keep the other voters running, \
             check `engenho chain log` and your latest changes, and back up with `engenho snapshot save` instead \
             (a restart clears this warning about {})",
            data_dir.display()
        )
    })
}

/// Replaces the stamp. Call it at each start and stop, because a tool such as rsync restores only the files that differ.
pub fn stamp(data_dir: &Path) {
    let write = || -> io::Result<()> {
        let path = data_dir.join(STAMP_FILE);
        // If this fails, so does the creation.
        let _ = fs::remove_file(&path);
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        let line = format!("{}\n", identity(&file.metadata()?));
        file.write_all(line.as_bytes())
    };
    if let Err(error) = write() {
        tracing::warn!(%error, "failed to write {STAMP_FILE}, so a copy of the data directory may go unnoticed");
    }
}

/// Returns a file's creation time. The inode number is the fallback, because it is often reused.
fn identity(file: &Metadata) -> u128 {
    let created = file
        .created()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    created.map_or(file.ino().into(), |time| time.as_nanos())
}
