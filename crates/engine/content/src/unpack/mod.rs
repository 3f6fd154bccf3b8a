//! Turns layers into lower directories for overlayfs.
//!
//! What a layer says of itself is believed in nothing: names stay below its folder ([`tree`]), sizes are bounded
//! ([`archive`], [`Limits`]), and the archive has to be the one that the image's configuration names. Otherwise one
//! image could pass its own layers off as those of another.

pub(crate) mod archive;
mod behind;
pub(crate) mod decode;
pub(crate) mod growing;
pub(crate) mod names;
mod os;
pub(crate) mod tree;

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use tokio_util::sync::CancellationToken;

use self::archive::{Kind, Member};
use self::growing::Growing;
use self::tree::Tree;
use crate::digest::{Digest, Hasher};
use crate::meter::Meter;

/// How many times larger than its blob a layer may be. Text packs ten times; zeros pack a thousand times.
const RATIO_MAX: u64 = 250;
/// What any layer may unpack to, however small its blob is.
const BYTES_ALLOWED: u64 = 1 << 30;

/// What a layer may take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Most bytes of its archive.
    pub(crate) bytes_max: u64,
    /// Most files, folders and so on.
    pub(crate) members_max: u64,
    /// Bytes that stay free on the disk.
    pub(crate) reserve_bytes: u64,
}

impl Limits {
    /// Most bytes that a blob of `packed` bytes may unpack to.
    fn bytes_for(&self, packed: u64) -> u64 {
        packed.saturating_mul(RATIO_MAX).max(BYTES_ALLOWED).min(self.bytes_max)
    }
}

/// One layer to be unpacked.
#[derive(Debug)]
pub(crate) struct Job {
    /// The blob.
    pub(crate) blob: PathBuf,
    /// Where it is read instead, while it arrives.
    pub(crate) growing: Option<Growing>,
    /// What the archive in it has to be.
    pub(crate) diff_id: Digest,
    /// Folders of the layers below, topmost first.
    pub(crate) below: Vec<PathBuf>,
    pub(crate) limits: Limits,
    pub(crate) userxattr: bool,
    pub(crate) meter: Meter,
}

/// Unpacks a layer into an empty folder, and gives the bytes and inodes that it takes. After an error the folder is to
/// be thrown away. Blocks; ends early when `stop` says so.
pub(crate) fn unpack(job: &Job, into: &Path, stop: &CancellationToken) -> io::Result<(u64, u64)> {
    let mut tree = Tree::new(into, &job.below, job.userxattr, job.limits.reserve_bytes)?;
    let packed = match &job.growing {
        Some(growing) => (Box::new(growing.follow(stop)) as Box<dyn Read>, growing.bytes),
        None => open(&job.blob, &job.meter)?,
    };
    let found = read(packed, job.limits, job.diff_id.hasher(), stop, |member, content| {
        tree.add(member, content)
    })?;
    if found != job.diff_id {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("it holds {found}, but its image says {}", job.diff_id),
        ));
    }
    tree.finish()
}

/// Unpacks the files of any archive into an empty folder, as files of this process.
pub(crate) fn extract(
    archive: &Path,
    meter: &Meter,
    into: &Path,
    limits: Limits,
    stop: &CancellationToken,
) -> io::Result<()> {
    let mut tree = Tree::new(into, &[], false, limits.reserve_bytes)?;
    let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    let hasher = Digest::of(b"").hasher();
    read(open(archive, meter)?, limits, hasher, stop, |member, content| {
        let mode = match member.kind {
            Kind::Folder => 0o700,
            Kind::File | Kind::HardLink(_) | Kind::Symlink(_) => 0o600,
            _ => return Ok(()),
        };
        let member = Member {
            mode,
            uid,
            gid,
            xattrs: Vec::new(),
            ..member.clone()
        };
        tree.add(&member, content)
    })
    .map(|_| ())
}

/// Something packed, and how many bytes it has.
type Packed<'a> = (Box<dyn Read + 'a>, u64);

fn open<'a>(path: &Path, meter: &'a Meter) -> io::Result<Packed<'a>> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    Ok((Box::new(meter.reading(file)?), bytes))
}

fn read(
    (packed, bytes): Packed<'_>,
    limits: Limits,
    hasher: Hasher,
    stop: &CancellationToken,
    mut each: impl FnMut(&Member, &mut dyn Read) -> io::Result<()>,
) -> io::Result<Digest> {
    let bytes_max = limits.bytes_for(bytes);
    let source = decode::unpacked(BufReader::with_capacity(128 << 10, packed))?;
    let mut members = 0;
    archive::read(source, hasher, bytes_max, stop, |member, content| {
        members += 1;
        match members > limits.members_max {
            true => Err(io::Error::other(format!(
                "it has more than {} files",
                limits.members_max
            ))),
            false => each(member, content),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_blobs_stay_small() {
        let limits = Limits {
            bytes_max: 10 << 30,
            members_max: 0,
            reserve_bytes: 0,
        };
        assert_eq!(limits.bytes_for(1), 1 << 30);
        assert_eq!(limits.bytes_for(8 << 20), 2000 << 20);
        assert_eq!(limits.bytes_for(u64::MAX), 10 << 30);
    }
}
