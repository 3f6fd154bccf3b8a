//! Detection of a data directory that is a copy, such as one from a file backup or a VM snapshot.
//!
//! A stamp file records its own creation time, which no copy of the file keeps, and the VM generation ID, which a
//! hypervisor changes when it restores or clones a machine. Neither shows whether the copy is the latest.

use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use foundation::cached_stat::Version;
use foundation::file::{PRIVATE, Staged};

/// Name of the stamp in the data directory.
pub const STAMP_FILE: &str = "copy-stamp";

/// QEMU's firmware file with the VM generation ID. Linux does not expose the ID of other hypervisors.
const GENERATION_FILE: &str = "/sys/firmware/qemu_fw_cfg/by_name/etc/vmgenid_guid/raw";

/// Offset of the 16 bytes of the ID in that file.
const GENERATION_OFFSET: usize = 40;

/// The stamp of a data directory, and the machine's generation at one moment.
pub struct Stamp {
    path: PathBuf,
    generation: Option<u128>,
}

impl Stamp {
    /// Reads the machine's generation.
    pub fn of(data_dir: &Path) -> Self {
        Self {
            path: data_dir.join(STAMP_FILE),
            generation: read_generation(Path::new(GENERATION_FILE)),
        }
    }

    /// Returns all that [`Self::is_copy`] depends on, if that is known without waiting for the disk.
    pub fn inputs(&self) -> Option<(Version, Option<u128>)> {
        Some((Version::of(&self.path)?, self.generation))
    }

    /// Returns whether the stamp was copied, or is of another generation. A missing or damaged stamp shows nothing.
    pub fn is_copy(&self) -> bool {
        let compare = || {
            let mut file = File::open(&self.path).ok()?;
            let mut text = String::new();
            Read::take(&mut file, 128).read_to_string(&mut text).ok()?;
            let (created, generation) = parse(&text)?;
            let is_restored = generation.zip(self.generation).is_some_and(|(then, now)| then != now);
            Some(is_restored || created != identity(&file.metadata().ok()?))
        };
        self.path.is_file() && compare() == Some(true)
    }

    /// Replaces the stamp. Call it whenever the data has changed, because a tool such as rsync restores only the files
    /// that differ.
    pub fn renew(&self) {
        let write = || -> io::Result<()> {
            let mut staged = Staged::create(&self.path, PRIVATE)?;
            let created = identity(&staged.as_file().metadata()?);
            let generation = self.generation.map(|id| format!("{id}\n")).unwrap_or_default();
            staged.write_all(format!("{created}\n{generation}").as_bytes())?;
            staged.commit()
        };
        if let Err(error) = write() {
            tracing::debug!(%error, "failed to write {STAMP_FILE}");
            // A stamp that shows a copy would do so at every start.
            if self.is_copy() {
                let _ = fs::remove_file(&self.path);
            }
        }
    }
}

/// Parses a line with the file's identity, and an optional one with the generation.
fn parse(text: &str) -> Option<(u128, Option<u128>)> {
    let text = text.strip_suffix('\n')?;
    match text.split_once('\n') {
        Some((created, generation)) => Some((created.parse().ok()?, Some(generation.parse().ok()?))),
        None => Some((text.parse().ok()?, None)),
    }
}

fn read_generation(path: &Path) -> Option<u128> {
    // Each byte can cost an exit from the VM, so the rest of the file is not read.
    let mut raw = [0; GENERATION_OFFSET + 16];
    File::open(path).ok()?.read_exact(&mut raw).ok()?;
    raw.last_chunk().copied().map(u128::from_le_bytes).filter(|id| *id != 0)
}

/// Returns a file's creation time. The inode number is the fallback, because it is often reused.
fn identity(file: &Metadata) -> u128 {
    let created = file
        .created()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    created.map_or(file.ino().into(), |time| time.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_generation_or_file_is_a_copy() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join(STAMP_FILE);
        let firmware = root.path().join("raw");
        let in_generation = |id: u8| {
            fs::write(&firmware, [&[9; GENERATION_OFFSET][..], &[id; 16], &[7; 8]].concat()).unwrap();
            Stamp {
                path: path.clone(),
                generation: read_generation(&firmware),
            }
        };
        assert!(!in_generation(1).is_copy());
        in_generation(1).renew();
        assert!(!in_generation(1).is_copy());
        assert!(in_generation(2).is_copy());
        assert!(!in_generation(0).is_copy(), "a machine without an ID");
        in_generation(2).renew();
        assert!(!in_generation(2).is_copy());
        // The format of 0.4.0.
        fs::write(&path, "1799216369000000000\n").unwrap();
        assert!(in_generation(2).is_copy());
    }

    #[test]
    fn truncated_stamp_never_shows_other_values() {
        let text = "1799216369000000000\n340282366920938463463374607431768211455\n";
        assert_eq!(parse(text), Some((1_799_216_369_000_000_000, Some(u128::MAX))));
        for end in 0..text.len() {
            let expected = (end == 20).then_some((1_799_216_369_000_000_000, None));
            assert_eq!(parse(&text[..end]), expected);
        }
    }
}
