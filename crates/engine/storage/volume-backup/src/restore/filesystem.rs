//! Creation of an image whose file system has room for given files, and the check of the host's free space.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_volume_api::{SIZE_BYTES_MAX, quantity};
use foundation::file;
use foundation::human::bytes;
use foundation::task::Thread;

use crate::mount::MountedImage;
use crate::tree::Usage;

const MIB: u64 = 1 << 20;
/// mkfs.ext4 creates one inode for this many bytes.
const BYTES_PER_INODE: u64 = 16 << 10;
/// Btrfs and ZFS can compress, so they may hold more than their free space.
const COMPRESSING: [u32; 2] = [0x9123_683e, 0x2fc1_2fc1];
const COMPRESSION_RATIO_MAX: u64 = 4;
const WRITEBACK_PAUSE: Duration = Duration::from_millis(100);

/// The file system to create.
pub(super) struct Layout<'a> {
    pub fs_type: &'a str,
    pub size_bytes: u64,
    /// The size to which the image may be enlarged if the files do not fit.
    pub size_bytes_max: u64,
    /// An estimate for the files. It saves attempts, and never causes a failure.
    pub usage: Usage,
    /// The way out if the files do not fit.
    pub advice: &'a str,
}

/// Returns a size that holds the files of any volume of `size_bytes`. A file system that has grown keeps the small
/// journal of its first size, and can have more inodes than a new one.
pub(super) fn size_for_any_history(size_bytes: u64) -> u64 {
    (size_bytes + size_bytes / 8 + 256 * MIB)
        .next_multiple_of(MIB)
        .min(SIZE_BYTES_MAX)
}

/// Creates an image at `path`, and has `write` fill its empty root directory, perhaps several times. Blocks.
pub(super) fn create(path: &Path, layout: &Layout<'_>, write: &dyn Fn(&Path) -> Result<()>) -> Result<()> {
    let mut size_bytes = layout.size_bytes;
    let mut step_bytes = layout.size_bytes / 32 + 16 * MIB;
    loop {
        let mounted = format(path, layout.fs_type, size_bytes)?;
        let may_grow = size_bytes < layout.size_bytes_max;
        let mut lack_bytes = lack(&mounted, layout.usage)?;
        if lack_bytes == 0 || !may_grow {
            let writeback = Writeback::start(path)?;
            let written = write(&mounted.root());
            drop(writeback);
            let Err(error) = written else {
                let finished = mounted.finish();
                return finished.context("failed to write the image: check the free space of the data directory");
            };
            if !mounted.is_full() {
                return Err(error);
            }
            lack_bytes += step_bytes;
            step_bytes *= 2;
        }
        // The additional space has overheads too.
        let needed_bytes = (size_bytes + lack_bytes + lack_bytes / 16 + 4 * MIB).next_multiple_of(MIB);
        if !may_grow {
            bail!(
                "its {} MiB have too little space or too few inodes, and the files need about {}: {}",
                size_bytes / MIB,
                quantity(needed_bytes).0,
                layout.advice
            );
        }
        size_bytes = needed_bytes.min(layout.size_bytes_max);
    }
}

/// A thread that keeps syncing an image until this is dropped. The loop device only fills the host's page cache, so the
/// disk would otherwise begin its work when all files are written.
struct Writeback {
    _stop: SyncSender<()>,
}

impl Writeback {
    fn start(path: &Path) -> io::Result<Self> {
        // Linux reports a write error to each open file, so this one takes none from the final sync.
        let image = File::open(path)?;
        let (stop, stopped) = mpsc::sync_channel(0);
        Thread::isolated("image writeback").spawn(move || {
            while stopped.recv_timeout(WRITEBACK_PAUSE) == Err(RecvTimeoutError::Timeout) && image.sync_data().is_ok() {
            }
        })?;
        Ok(Self { _stop: stop })
    }
}

fn format(path: &Path, fs_type: &str, size_bytes: u64) -> Result<MountedImage> {
    file::replace(path, "", file::PRIVATE)?;
    File::options().write(true).open(path)?.set_len(size_bytes)?;
    engenho_volume_agent::mkfs(fs_type, path)?;
    let mounted = MountedImage::new(path, fs_type, &[])?;
    if_found(fs::remove_dir(mounted.root().join("lost+found")))?;
    Ok(mounted)
}

/// Returns the number of bytes by which an empty file system is too small.
fn lack(mounted: &MountedImage, usage: Usage) -> Result<u64> {
    let free = rustix::fs::statvfs(mounted.root())?;
    let for_inodes = usage
        .inodes
        .saturating_sub(free.f_ffree)
        .saturating_mul(BYTES_PER_INODE);
    let for_data = usage.bytes.saturating_sub(free.f_bavail * free.f_frsize);
    Ok(for_data.max(for_inodes).min(SIZE_BYTES_MAX))
}

/// Fails unless the file system of `directory` can take `needed_bytes`, and still has `reserve_bytes`. Blocks.
pub(super) fn require_space(directory: &Path, needed_bytes: u64, reserve_bytes: u64) -> Result<()> {
    let status = rustix::fs::statfs(directory)?;
    let free_bytes = (status.f_bavail.saturating_mul(status.f_frsize as u64)).saturating_sub(reserve_bytes);
    let may_compress = COMPRESSING.contains(&(status.f_type as u32));
    ensure!(
        free_bytes >= needed_bytes / if may_compress { COMPRESSION_RATIO_MAX } else { 1 },
        "the data needs {}, but the disk of {} has {} left: free some space, erase what `engenho volume deleted` \
         lists, or use another node",
        bytes(needed_bytes),
        directory.display(),
        bytes(free_bytes)
    );
    Ok(())
}

/// Ignores the error for a missing file.
pub(super) fn if_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn image_is_enlarged_only_for_files_that_do_not_fit() {
        if File::options().write(true).open("/dev/loop-control").is_err() {
            return println!("skipped: needs root and loop devices");
        }
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("image");
        // A new ext4 of 16 MiB has 1,024 inodes, and room for about 10 MiB.
        for (files, file_bytes, is_known, attempts, is_enlarged) in [
            (1, 8 * MIB, true, 1, false),
            (1, 14 * MIB, true, 1, true),
            (1, 14 * MIB, false, 2, true),
            (1500, 0, true, 1, true),
            (1500, 0, false, 2, true),
        ] {
            let usage = Usage {
                bytes: files * file_bytes,
                inodes: files,
            };
            let layout = Layout {
                fs_type: "ext4",
                size_bytes: 16 * MIB,
                size_bytes_max: size_for_any_history(16 * MIB),
                usage: if is_known { usage } else { Usage::default() },
                advice: "",
            };
            let count = Cell::new(0);
            let write = |root: &Path| {
                count.set(count.get() + 1);
                let content = vec![1; file_bytes as usize];
                Ok((0..files).try_for_each(|index| fs::write(root.join(index.to_string()), &content))?)
            };
            create(&path, &layout, &write).unwrap();
            let size_bytes = path.metadata().unwrap().len();
            assert_eq!(
                (count.get(), size_bytes > 16 * MIB),
                (attempts, is_enlarged),
                "{usage:?}"
            );
            assert!(size_bytes < 48 * MIB, "{size_bytes}");
        }
    }

    #[test]
    fn lack_of_space_is_found_before_anything_is_written() {
        let home = tempfile::tempdir().unwrap();
        require_space(home.path(), 1, 0).unwrap();
        assert!(require_space(home.path(), 1 << 60, 0).is_err() && require_space(home.path(), MIB, 1 << 60).is_err());
    }
}
