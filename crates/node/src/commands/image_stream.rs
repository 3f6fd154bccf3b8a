//! The temporary file through which `image import` passes a stream to the member.
//!
//! The file is in the data directory, because the member may have a private /tmp. It has no name while the stream is
//! copied, and loses its name once the member has opened it, so that a killed command leaves no data behind.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use engenho_cli::stream::{self, Stream};
use foundation::input::MIB;
use rustix::fs::{AtFlags, CWD, Mode, OFlags};
use tempfile::TempDir;

use crate::output::{CommandError, bytes};

/// The image store's own limits: the size of an archive, and the space that stays free.
const BYTES_MAX: u64 = 100 << 30;
const RESERVE_BYTES: u64 = 256 * MIB;
/// Number of bytes between two checks of the free space.
const STEP_BYTES: u64 = 8 * MIB;
const TAR_BLOCK_BYTES: u64 = 512;

const ARCHIVE_NAME: &str = "archive";
const USAGE: &str = "pipe an archive into the command: `docker save IMAGE | engenho image import -`";
const CHECK_WRITER: &str = "check that the command in front of the pipe has succeeded; nothing was imported";

/// The format of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Tar,
    /// gzip or zstd. The member detects a truncation.
    Compressed,
    Wasm,
    /// A compression that the image store lacks, named by the program that undoes it.
    Unsupported(&'static str),
    Unknown,
}

impl Format {
    /// Detects the format from the first block.
    fn of(start: &[u8]) -> Self {
        match start {
            _ if start.get(257..262) == Some(b"ustar".as_slice()) => Self::Tar,
            [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Self::Compressed,
            [0, b'a', b's', b'm', ..] => Self::Wasm,
            [0xfd, b'7', b'z', b'X', b'Z', ..] => Self::Unsupported("xz"),
            [b'B', b'Z', b'h', ..] => Self::Unsupported("bzip2"),
            _ => Self::Unknown,
        }
    }
}

/// A complete copy of a stream. It is removed when this is dropped.
pub(super) struct Spool {
    path: PathBuf,
    _dir: TempDir,
    /// Keeps other commands from taking the directory for a leftover.
    _lock: File,
}

impl Spool {
    /// Copies the stream at `source` into the data directory. `has_tag` tells whether the user names the image.
    pub(crate) fn fill(source: &Path, data_dir: &Path, has_tag: bool) -> Result<Self, CommandError> {
        let what = describe(source);
        let unreadable = |error: io::Error| {
            let message = format!("failed to read {what}: {error}");
            match error.kind() {
                io::ErrorKind::InvalidInput => CommandError::usage(message, USAGE),
                _ => CommandError::failed(message, USAGE),
            }
        };
        let mut stream = Stream::open(source).map_err(unreadable)?;
        let mut chunk = Vec::new();
        let mut first = stream.by_ref().take(TAR_BLOCK_BYTES);
        first.read_to_end(&mut chunk).map_err(unreadable)?;
        let format = Format::of(&chunk);
        let name = file_name(&what, format, chunk.is_empty(), has_tag)?;

        remove_leftovers(data_dir);
        let unwritable = || format!("failed to copy {what} into {}", data_dir.display());
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let (mut file, named) = match rustix::fs::open(data_dir, flags, Mode::RUSR | Mode::WUSR) {
            Ok(file) => (File::from(file), None),
            // Some file systems, such as NFS, have no unnamed files.
            Err(_) => {
                let spool = Self::create(data_dir, name).with_context(unwritable)?;
                let mut options = File::options();
                let file = options
                    .read(true)
                    .write(true)
                    .create_new(true)
                    .mode(0o600)
                    .open(&spool.path);
                (file.with_context(unwritable)?, Some(spool))
            }
        };
        let mut length = 0;
        while !chunk.is_empty() {
            length += chunk.len() as u64;
            check_space(&what, data_dir, length)?;
            file.write_all(&chunk).with_context(unwritable)?;
            chunk.clear();
            let mut step = stream.by_ref().take(STEP_BYTES);
            step.read_to_end(&mut chunk).map_err(unreadable)?;
        }
        if format == Format::Tar && !has_tar_end(&file, length) {
            let message = format!("{what} is truncated: it ends after {length} bytes, without the end of the archive");
            return Err(CommandError::failed(message, CHECK_WRITER));
        }
        if let Some(spool) = named {
            return Ok(spool);
        }
        let spool = Self::create(data_dir, name).with_context(unwritable)?;
        let open = format!("/proc/self/fd/{}", file.as_raw_fd());
        rustix::fs::linkat(CWD, open, CWD, &spool.path, AtFlags::SYMLINK_FOLLOW).with_context(unwritable)?;
        Ok(spool)
    }

    fn create(data_dir: &Path, name: &str) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix(stream::SPOOL_PREFIX)
            .tempdir_in(data_dir.canonicalize()?)?;
        let lock = File::open(dir.path())?;
        lock.lock()?;
        Ok(Self {
            path: dir.path().join(name),
            _dir: dir,
            _lock: lock,
        })
    }

    /// Returns the absolute path of the file.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// Returns the name of an input for messages.
pub(super) fn describe(source: &Path) -> String {
    match stream::is_stdin(source) {
        true => "standard input".to_owned(),
        false => source.display().to_string(),
    }
}

/// Returns the name from which the member infers the format, or refuses the stream before it takes any space.
fn file_name(what: &str, format: Format, is_empty: bool, has_tag: bool) -> Result<&'static str, CommandError> {
    match format {
        Format::Tar | Format::Compressed => Ok(ARCHIVE_NAME),
        Format::Wasm if has_tag => Ok("module.wasm"),
        Format::Wasm => Err(CommandError::usage(
            format!("the WebAssembly module in {what} has no name"),
            "pass --tag",
        )),
        Format::Unsupported(program) => Err(CommandError::failed(
            format!("{what} is compressed with {program}, but only gzip and zstd are supported"),
            format!("pipe it through `{program} -d`"),
        )),
        Format::Unknown if is_empty => Err(CommandError::failed(format!("{what} is empty"), CHECK_WRITER)),
        Format::Unknown => Err(CommandError::failed(
            format!("{what} is truncated, or is not an image archive"),
            USAGE,
        )),
    }
}

/// Fails unless the disk can hold a stream of `length` bytes once more, as the import needs.
fn check_space(what: &str, data_dir: &Path, length: u64) -> Result<(), CommandError> {
    if length > BYTES_MAX {
        let message = format!("{what} has more than {}", bytes(BYTES_MAX));
        return Err(CommandError::failed(message, "import fewer images at a time"));
    }
    let disk = rustix::fs::statvfs(data_dir).context("failed to read the free disk space")?;
    match disk.f_bavail.saturating_mul(disk.f_frsize) < length + RESERVE_BYTES {
        true => Err(CommandError::failed(
            format!(
                "{} has too little space to import {what}, which has at least {}",
                data_dir.display(),
                bytes(length)
            ),
            "free some disk space, for example with `engenho image rm`; nothing was imported",
        )),
        false => Ok(()),
    }
}

/// Returns whether a tar archive ends with its two empty blocks.
fn has_tar_end(file: &File, length: u64) -> bool {
    let mut end = [1; 2 * TAR_BLOCK_BYTES as usize];
    let start = length.checked_sub(end.len() as u64);
    length.is_multiple_of(TAR_BLOCK_BYTES)
        && start.is_some_and(|start| file.read_exact_at(&mut end, start).is_ok())
        && end.iter().all(|byte| *byte == 0)
}

/// Removes the directories of commands that were killed. One that stays is tried again by the next command.
fn remove_leftovers(data_dir: &Path) {
    for entry in fs::read_dir(data_dir).into_iter().flatten().flatten() {
        let path = entry.path();
        // An empty directory may be one that another command has not locked yet.
        let has_file = || fs::read_dir(&path).is_ok_and(|mut files| files.next().is_some());
        if entry.file_name().to_string_lossy().starts_with(stream::SPOOL_PREFIX)
            && has_file()
            && File::open(&path).is_ok_and(|dir| dir.try_lock().is_ok())
        {
            let _ = fs::remove_dir_all(&path);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn archive() -> Vec<u8> {
        let (mut builder, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_ustar());
        header.set_size(700);
        builder
            .append_data(&mut header, "manifest.json", &[b'x'; 700][..])
            .unwrap();
        builder.into_inner().unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn only_a_whole_archive_is_copied_and_nothing_stays(missing in prop_oneof![Just(0), Just(512), 1..=2560_usize]) {
            let (whole, dir, source) = (archive(), tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
            fs::write(source.path(), &whole[..whole.len() - missing]).unwrap();
            let leftover = dir.path().join(".stream-killed");
            if missing == 0 {
                fs::create_dir(&leftover).unwrap();
                fs::write(leftover.join(ARCHIVE_NAME), "x").unwrap();
            }
            let copy = Spool::fill(source.path(), dir.path(), false).map(|spool| fs::read(spool.path()).unwrap());
            prop_assert_eq!(copy.ok(), (missing == 0).then_some(whole));
            prop_assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        }
    }
}
