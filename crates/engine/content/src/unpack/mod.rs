//! Unpacking of layers into overlayfs lower directories.
//!
//! A layer is untrusted input: paths are confined to its directory ([`tree`]), sizes are bounded ([`archive`],
//! [`Limits`]), and the archive must match the diff ID in the image config. Without the last check, one image could
//! substitute its layers for those of another.

pub(crate) mod archive;
pub(crate) mod decode;
pub(crate) mod growing;
mod header;
pub(crate) mod names;
mod os;
mod sparse;
pub(crate) mod tree;
mod writeback;

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use tokio_util::sync::CancellationToken;

use self::archive::{EntryKind, TarEntry};
use self::growing::GrowingBlob;
use self::tree::LayerWriter;
use crate::digest::{Digest, Hasher};
use crate::meter::ProgressMeter;
use crate::program::{HashingReader, WASM_FILE, WASM_MAGIC};

/// Maximum compression ratio of a layer. Text compresses about 10:1, and zeros about 1000:1.
const RATIO_MAX: u64 = 250;
/// Uncompressed size that is allowed regardless of the compression ratio.
const BYTES_ALLOWED: u64 = 1 << 30;

/// Resource limits for unpacking one layer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Maximum size of the uncompressed archive.
    pub(crate) bytes_max: u64,
    /// Maximum number of tar entries.
    pub(crate) entries_max: u64,
    /// Disk space that must remain free.
    pub(crate) reserve_bytes: u64,
}

impl Limits {
    /// Returns the maximum uncompressed size for a blob of `packed` bytes.
    fn bytes_for(&self, packed: u64) -> u64 {
        packed.saturating_mul(RATIO_MAX).max(BYTES_ALLOWED).min(self.bytes_max)
    }
}

/// The inputs for unpacking one layer.
#[derive(Debug)]
pub(crate) struct UnpackJob {
    /// Path of the blob.
    pub(crate) blob: PathBuf,
    /// The running download, which is read instead of `blob` if set.
    pub(crate) growing: Option<GrowingBlob>,
    /// Expected digest of the uncompressed archive.
    pub(crate) diff_id: Digest,
    /// Directories of the lower layers, topmost first.
    pub(crate) below: Vec<PathBuf>,
    pub(crate) limits: Limits,
    pub(crate) userxattr: bool,
    pub(crate) meter: ProgressMeter,
}

/// Unpacks a layer into an empty directory, and returns the bytes and inodes that it uses. After an error, the caller
/// must discard the directory. Blocks until done or until `stop` is cancelled.
pub(crate) fn unpack(job: &UnpackJob, into: &Path, stop: &CancellationToken) -> io::Result<(u64, u64)> {
    let mut tree = LayerWriter::new(into, &job.below, job.userxattr, job.limits.reserve_bytes)?;
    read_layer(job, stop, &mut |entry, content| tree.add(entry, content))?;
    tree.finish()
}

/// Checks a layer's format, size, paths and diff ID without writing it. Links are checked only by [`unpack`].
pub(crate) fn verify(job: &UnpackJob, stop: &CancellationToken) -> io::Result<()> {
    read_layer(job, stop, &mut |entry, content| {
        tree::checked_path(entry)
            .map_err(|error| io::Error::new(error.kind(), format!("{:?}: {error}", archive::lossy(&entry.path))))?;
        io::copy(content, &mut io::sink()).map(drop)
    })
}

fn read_layer(
    job: &UnpackJob,
    stop: &CancellationToken,
    each: &mut dyn FnMut(&TarEntry, &mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    let (mut blob, bytes) = match &job.growing {
        Some(growing) => (Box::new(growing.follow(stop)) as Box<dyn Read>, growing.bytes),
        None => open(&job.blob, &job.meter)?,
    };
    let mut start = Vec::new();
    (&mut blob).take(4).read_to_end(&mut start)?;
    let found = if start == WASM_MAGIC {
        let entry = TarEntry {
            path: WASM_FILE.into(),
            kind: EntryKind::File,
            mode: 0o555,
            uid: 0,
            gid: 0,
            mtime: (0, 0),
            xattrs: Vec::new(),
            is_sparse: false,
        };
        let mut module = HashingReader(start.chain(blob).take(job.limits.bytes_max), job.diff_id.hasher());
        each(&entry, &mut module)?;
        module.1.finish()
    } else {
        read(
            (Box::new(start.chain(blob)), bytes),
            job.limits,
            job.diff_id.hasher(),
            stop,
            each,
        )?
        .digest
    };
    if found != job.diff_id {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "diff ID mismatch: the layer has {found}, but the image config expects {}",
                job.diff_id
            ),
        ));
    }
    Ok(())
}

/// Extracts a tar archive into an empty directory. The files are owned by this process's user.
pub(crate) fn extract(
    archive: &Path,
    meter: &ProgressMeter,
    into: &Path,
    limits: Limits,
    stop: &CancellationToken,
) -> io::Result<()> {
    let mut tree = LayerWriter::new(into, &[], false, limits.reserve_bytes)?;
    let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let hasher = Digest::of(b"").hasher();
    let stream = read(open(archive, meter)?, limits, hasher, stop, |entry, content| {
        let mode = match entry.kind {
            EntryKind::Directory => 0o700,
            EntryKind::File | EntryKind::HardLink(_) | EntryKind::Symlink(_) => 0o600,
            _ => return Ok(()),
        };
        let entry = TarEntry {
            mode,
            uid,
            gid,
            xattrs: Vec::new(),
            ..entry.clone()
        };
        tree.add(&entry, content)
    })?;
    match stream.has_second_archive {
        true => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "it has more than one archive; import one at a time, or save all images together with `docker save IMAGE IMAGE`",
        )),
        false => Ok(()),
    }
}

/// A possibly compressed stream and its size in bytes.
type Packed<'a> = (Box<dyn Read + 'a>, u64);

fn open<'a>(path: &Path, meter: &'a ProgressMeter) -> io::Result<Packed<'a>> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    Ok((Box::new(meter.reading(file)?), bytes))
}

fn read(
    (packed, bytes): Packed<'_>,
    limits: Limits,
    hasher: Hasher,
    stop: &CancellationToken,
    mut each: impl FnMut(&TarEntry, &mut dyn Read) -> io::Result<()>,
) -> io::Result<archive::Stream> {
    let bytes_max = limits.bytes_for(bytes);
    let source = decode::unpacked(BufReader::with_capacity(128 << 10, packed))?;
    let mut entries = 0;
    archive::read(source, hasher, bytes_max, limits.bytes_max, stop, |entry, content| {
        entries += 1;
        match entries > limits.entries_max {
            true => Err(io::Error::other(format!(
                "the archive has more than {} files",
                limits.entries_max
            ))),
            false => each(entry, content),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_limit_scales_with_blob_size() {
        let limits = Limits {
            bytes_max: 10 << 30,
            entries_max: 0,
            reserve_bytes: 0,
        };
        assert_eq!(limits.bytes_for(1), 1 << 30);
        assert_eq!(limits.bytes_for(8 << 20), 2000 << 20);
        assert_eq!(limits.bytes_for(u64::MAX), 10 << 30);
    }
}
