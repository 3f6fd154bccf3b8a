//! A machine's disk: ext4 on a loop device, which can fill up, freeze, hang, fail and lose unsynced writes.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use rustix::fs::{FallocateFlags, fallocate, major, minor};

use super::device::{self, DeviceFault};

/// Size of a disk. It has room for two copies of an unoptimised binary.
const SIZE_BYTES: u64 = 2 << 30;
const FILLER: &str = "filler";

/// A mounted disk. Its image is in `/run`, which is in memory, so that syncs do not wait for the host's disk.
#[derive(Clone)]
pub(crate) struct Disk {
    /// The mount point.
    pub root: PathBuf,
    image: PathBuf,
}

impl Disk {
    /// Creates an empty disk and mounts it at `root`.
    pub(crate) fn create(name: &str, root: PathBuf) -> anyhow::Result<Self> {
        let image = Path::new("/run").join(name).with_extension("ext4");
        File::create(&image)?.set_len(SIZE_BYTES)?;
        let format = ["-q", "-m0", "-Jsize=16", "-Elazy_itable_init=1,lazy_journal_init=1"];
        run(Command::new("mkfs.ext4").args(format).arg(&image))?;
        fs::create_dir_all(&root)?;
        let disk = Self { root, image };
        disk.mount().map(|()| disk)
    }

    fn mount(&self) -> anyhow::Result<()> {
        // `mount` may reuse the loop device of a file with the same name, even from another mount namespace.
        let file = self.image.with_extension(format!("{:x}", rand::random::<u64>()));
        device::mount(&self.image, &file)?;
        let options = ["-text4", "-oloop,noinit_itable,errors=remount-ro"];
        run(Command::new("mount").args(options).args([&file, &self.root]))?;
        // The loop device keeps the file open for as long as the disk is mounted.
        run(Command::new("umount").arg("--lazy").arg(file)).map(drop)
    }

    /// Sets or ends a fault of the device.
    pub(crate) fn set_fault(&self, fault: Option<DeviceFault>) -> anyhow::Result<()> {
        device::set_fault(&self.image, fault)
    }

    /// Freezes or thaws the file system.
    pub(crate) fn freeze(&self, is_frozen: bool) -> anyhow::Result<()> {
        run(Command::new("fsfreeze")
            .arg(if is_frozen { "-f" } else { "-u" })
            .arg(&self.root))
        .map(drop)
    }

    /// Makes ext4 find an error, after which it is read-only.
    pub(crate) fn report_error(&self) -> anyhow::Result<()> {
        let number = fs::metadata(&self.root)?.dev();
        let device = fs::read_link(format!("/sys/dev/block/{}:{}", major(number), minor(number)))?;
        let name = device.file_name().unwrap_or_default().to_string_lossy();
        ensure!(name.starts_with("loop"), "{} is not mounted", self.root.display());
        Ok(fs::write(format!("/sys/fs/ext4/{name}/trigger_fs_error"), "injected")?)
    }

    /// Discards all writes that were not synced. The disk then fails every call until [`Self::remount`].
    pub(crate) fn lose_power(&self) -> anyhow::Result<()> {
        super::os::shut_down(&File::open(&self.root)?).context("failed to shut down the file system")
    }

    /// Mounts the disk again, which replays its journal.
    pub(crate) fn remount(&self) -> anyhow::Result<()> {
        run(Command::new("umount").arg("--lazy").arg(&self.root))?;
        // The kernel may still hold the old file system, whose device must not reach the new image.
        let copy = self.image.with_extension("copy");
        run(Command::new("cp").arg("--sparse=always").args([&self.image, &copy]))?;
        fs::rename(copy, &self.image)?;
        self.mount()
    }

    /// Allocates all free space.
    pub(crate) fn fill(&self) -> anyhow::Result<()> {
        let file = File::create(self.root.join(FILLER))?;
        let (mut length, mut chunk) = (0, SIZE_BYTES);
        while chunk >= 4096 {
            match fallocate(&file, FallocateFlags::empty(), length, chunk) {
                Ok(()) => length += chunk,
                Err(rustix::io::Errno::NOSPC) => chunk /= 2,
                Err(error) => return Err(error).context("failed to fill the disk"),
            }
        }
        Ok(())
    }

    /// Undoes [`Self::fill`].
    pub(crate) fn free(&self) -> anyhow::Result<()> {
        Ok(fs::remove_file(self.root.join(FILLER))?)
    }

    /// Returns all regular files. Pods' mounts are in the machine's mount namespace, and are not included.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        let (mut files, mut directories) = (Vec::new(), vec![self.root.clone()]);
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() => directories.push(entry.path()),
                    Ok(kind) if kind.is_file() => files.push(entry.path()),
                    _ => {}
                }
            }
        }
        files
    }
}

/// Runs a short command, and returns its output. Fails with its error output.
pub(crate) fn run(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output().with_context(|| format!("failed to run {command:?}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?}: {}", stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
