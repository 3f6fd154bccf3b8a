//! Reader of untrusted tar archives.
//!
//! An archive must mean what it means to Go's `archive/tar`. The `tar` crate rejects blank numbers, and differs on where
//! entries end and which name wins, so it only writes archives.

use std::io::{self, Read};

use tokio_util::sync::CancellationToken;

use super::header::{
    BLOCK_BYTES, Block, Extensions, GID, LINK, MODE, MTIME, SIZE, TYPE, UID, decimal, extension, invalid, number,
    parse_extensions, text, time,
};
use super::sparse::SparseMap;
use crate::digest::{Digest, Hasher};

/// Maximum size of a long name or a PAX extended header.
const HEADER_BYTES_MAX: u64 = 1 << 20;
const XATTR: &[u8] = b"SCHILY.xattr.";

/// The metadata of one tar entry.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TarEntry {
    /// The raw, unvalidated path.
    pub(crate) path: Vec<u8>,
    pub(crate) kind: EntryKind,
    /// Permission bits, including setuid, setgid and sticky.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Unix time in seconds and nanoseconds.
    pub(crate) mtime: (i64, u32),
    /// Names and values of extended attributes.
    pub(crate) xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// True for a file whose holes the archive omits. They are read as zeros.
    pub(crate) is_sparse: bool,
}

/// The file type of a tar entry.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum EntryKind {
    File,
    Directory,
    Symlink(Vec<u8>),
    HardLink(Vec<u8>),
    Fifo,
    CharDevice(u32, u32),
    BlockDevice(u32, u32),
}

/// What [`read`] found in the whole stream, including any bytes after the end-of-archive marker.
#[derive(Debug)]
pub(crate) struct Stream {
    pub digest: Digest,
    /// Another archive follows the marker. Its entries were not read.
    pub has_second_archive: bool,
}

/// Calls `each` with every entry and its content, in order. `each` need not read all of the content.
///
/// Fails if the stream is longer than `bytes_max`, or if the holes of its sparse files exceed `holes_max` bytes in total.
pub(crate) fn read(
    source: impl Read,
    hasher: Hasher,
    bytes_max: u64,
    holes_max: u64,
    stop: &CancellationToken,
    mut each: impl FnMut(&TarEntry, &mut dyn Read) -> io::Result<()>,
) -> io::Result<Stream> {
    let mut source = Metered {
        source,
        hasher,
        read: 0,
        doubtful: 0,
        bytes_max,
        stop,
    };
    let mut holes = 0_u64;
    while let Some(headers) = Headers::read(&mut source)? {
        let (mut entry, mut size) = headers.entry()?;
        if entry.kind != EntryKind::File && headers.own.0[TYPE] != b'0' {
            source.doubtful = std::mem::take(&mut size);
        }
        let mut sparse = match headers.own.0[TYPE] {
            b'S' => Some(SparseMap::of_gnu(&headers.own, &mut source)?),
            _ => None,
        };
        let mut content = (&mut source).take(size);
        if sparse.is_none() && entry.kind == EntryKind::File {
            sparse = SparseMap::of_pax(&headers.extensions, &mut content)?;
        }
        if let Some(map) = sparse {
            if let Some(name) = extension(&headers.extensions, "GNU.sparse.name") {
                entry.path = name.to_vec();
            }
            entry.is_sparse = true;
            let stored = content.limit();
            holes = holes.saturating_add(map.size.saturating_sub(stored));
            check_size(holes, holes_max)?;
            each(&entry, &mut map.expand(&mut content, stored, stop)?)?;
        } else {
            each(&entry, &mut content)?;
        }
        io::copy(&mut content, &mut io::sink())?;
        if content.limit() > 0 {
            return Err(truncated(&format!("{:?}", lossy(&entry.path))));
        }
    }
    let has_second_archive = source.skip_padding()?.is_some_and(|block| block.is_intact());
    io::copy(&mut source, &mut io::sink())?;
    Ok(Stream {
        digest: source.hasher.finish(),
        has_second_archive,
    })
}

/// Formats a path for messages, truncated to 200 characters.
pub(crate) fn lossy(path: &[u8]) -> String {
    String::from_utf8_lossy(path).chars().take(200).collect()
}

fn truncated(part: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::UnexpectedEof,
        format!("the archive ends in the middle of {part}"),
    )
}

fn check_size(bytes: u64, bytes_max: u64) -> io::Result<()> {
    let limit = bytes_max >> 20;
    match bytes > bytes_max {
        true => Err(invalid(format!(
            "the archive unpacks to more than the limit of {limit} MiB"
        ))),
        false => Ok(()),
    }
}

/// Hashes, counts and limits the bytes of an archive.
struct Metered<'a, R> {
    source: R,
    hasher: Hasher,
    read: u64,
    /// The size that the last entry stated if it was no file. Most writers store no content for it, but POSIX allows
    /// some, so it is skipped unless a header follows at once.
    doubtful: u64,
    bytes_max: u64,
    stop: &'a CancellationToken,
}

impl<R: Read> Metered<'_, R> {
    /// Discards `count` bytes, and returns false if the stream ends before that.
    fn discard(&mut self, count: u64) -> io::Result<bool> {
        Ok(io::copy(&mut self.by_ref().take(count), &mut io::sink())? == count)
    }

    /// Reads `count` bytes, or fewer at the end of the stream.
    fn up_to(&mut self, count: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(count as usize);
        self.by_ref().take(count).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Returns the first whole block that is not all zeros.
    fn skip_padding(&mut self) -> io::Result<Option<Block>> {
        while let Ok(bytes) = <[u8; BLOCK_BYTES]>::try_from(self.up_to(BLOCK_BYTES as u64)?) {
            if bytes != [0; BLOCK_BYTES] {
                return Ok(Some(Block(bytes)));
            }
        }
        Ok(None)
    }

    /// Reads the next header block. An archive may end without its last padding and its end marker.
    fn block(&mut self) -> io::Result<Option<Block>> {
        self.up_to(self.read.next_multiple_of(BLOCK_BYTES as u64) - self.read)?;
        let bytes = self.up_to(BLOCK_BYTES as u64)?;
        let (is_end, doubtful) = (bytes.iter().all(|byte| *byte == 0), std::mem::take(&mut self.doubtful));
        let rest = doubtful.saturating_sub(bytes.len() as u64);
        match <[u8; BLOCK_BYTES]>::try_from(bytes).ok().map(Block) {
            Some(block) if block.is_intact() => Ok(Some(block)),
            _ if doubtful > 0 => match self.discard(rest)? || is_end {
                true => self.block(),
                false => Err(truncated("an entry")),
            },
            _ if is_end => Ok(None),
            Some(_) => Err(invalid(
                "not a tar archive, or a corrupt one: the cksum field of a header is wrong",
            )),
            None => Err(truncated("a header")),
        }
    }
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.stop.is_cancelled() {
            return Err(io::Error::other("the operation was cancelled"));
        }
        let read = self.source.read(buffer)?;
        self.hasher.update(&buffer[..read]);
        self.read += read as u64;
        check_size(self.read, self.bytes_max).map(|()| read)
    }
}

/// An entry's own header, and those before it that amend it.
struct Headers {
    own: Block,
    extensions: Extensions,
    long_path: Vec<u8>,
    long_link: Vec<u8>,
}

impl Headers {
    /// Reads up to the content of the next entry. Of several headers of one type, the last counts.
    fn read(source: &mut Metered<'_, impl Read>) -> io::Result<Option<Headers>> {
        let (mut extensions, mut long_path, mut long_link) = (Extensions::new(), Vec::new(), Vec::new());
        while let Some(own) = source.block()? {
            if !b"xgLK".contains(&own.0[TYPE]) {
                return Ok(Some(Headers {
                    own,
                    extensions,
                    long_path,
                    long_link,
                }));
            }
            let size: u64 = number(&own.0[SIZE])?;
            // A global header is an entry of its own, which containerd ignores.
            if own.0[TYPE] == b'g' {
                if !source.discard(size)? {
                    return Err(truncated("a header"));
                }
                (extensions, long_path, long_link) = (Vec::new(), Vec::new(), Vec::new());
                continue;
            }
            if size > HEADER_BYTES_MAX {
                return Err(invalid("the headers of a tar entry are larger than 1 MiB"));
            }
            let content = source.up_to(size)?;
            if content.len() as u64 != size {
                return Err(truncated("a header"));
            }
            match own.0[TYPE] {
                b'x' => {
                    extensions = parse_extensions(&content).ok_or_else(|| invalid("malformed PAX extended header"))?
                }
                b'L' => long_path = text(&content).to_vec(),
                _ => long_link = text(&content).to_vec(),
            }
        }
        Ok(None)
    }

    /// Returns the entry, and the stated size of its content in the archive.
    fn entry(&self) -> io::Result<(TarEntry, u64)> {
        let (own, extensions) = (&self.own.0, &self.extensions);
        let name = |long: &[u8], key: &str, short: &[u8]| match long.is_empty() {
            true => extension(extensions, key).unwrap_or(short).to_vec(),
            false => long.to_vec(),
        };
        let numeric = |key: &str, field: &[u8]| match extension(extensions, key) {
            Some(value) => decimal::<i64>(value),
            None => number::<i64>(field),
        };
        let path = name(&self.long_path, "path", &self.own.path());
        let link = name(&self.long_link, "linkpath", text(&own[LINK]));
        let size = numeric("size", &own[SIZE])?;
        let has = |fault: String| invalid(format!("tar entry {:?} has {fault}", lossy(&path)));
        let kind = match own[TYPE] {
            // Old tar formats mark a directory with a trailing slash.
            0 | b'0' if path.ends_with(b"/") => EntryKind::Directory,
            0 | b'0' | b'7' | b'S' => EntryKind::File,
            b'1' | b'2' if link.is_empty() => return Err(has("no link target".to_owned())),
            b'1' => EntryKind::HardLink(link),
            b'2' => EntryKind::Symlink(link),
            b'3' => self
                .own
                .device()
                .map(|(major, minor)| EntryKind::CharDevice(major, minor))?,
            b'4' => self
                .own
                .device()
                .map(|(major, minor)| EntryKind::BlockDevice(major, minor))?,
            b'5' => EntryKind::Directory,
            b'6' => EntryKind::Fifo,
            other => return Err(has(format!("unknown type {:?}", char::from(other)))),
        };
        let size = match kind {
            EntryKind::File => u64::try_from(size).map_err(|_| has("a negative size".to_owned()))?,
            _ => u64::try_from(size).unwrap_or(0),
        };
        let id = |id: i64| match id {
            // To chown this means no change, which leaves the file to root.
            -1 | 0xffff_ffff => Ok(0),
            _ => u32::try_from(id).map_err(|_| has(format!("invalid UID or GID {id}"))),
        };
        let (uid, gid) = (id(numeric("uid", &own[UID])?)?, id(numeric("gid", &own[GID])?)?);
        let mtime = match extension(extensions, "mtime") {
            Some(value) => time(value).ok_or_else(|| invalid("malformed mtime in PAX extended header"))?,
            None => (number::<i64>(&own[MTIME]).unwrap_or(0), 0),
        };
        let xattrs = extensions
            .iter()
            .filter_map(|(key, value)| Some((key.strip_prefix(XATTR)?.to_vec(), value.clone())))
            .filter(|(name, value)| !value.is_empty() || name.starts_with(b"user."))
            .collect();
        let mode = (number::<i64>(&own[MODE])? & 0o7777) as u32;
        Ok((
            TarEntry {
                path,
                kind,
                mode,
                uid,
                gid,
                mtime,
                xattrs,
                is_sparse: false,
            },
            size,
        ))
    }
}

#[cfg(test)]
#[path = "archive_tests.rs"]
mod tests;
