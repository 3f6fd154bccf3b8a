//! Reader of untrusted tar archives.
//!
//! The `tar` crate does the parsing. This module adds a limit on header size, an error for truncated files, and support
//! for extended attributes with arbitrary bytes, including newlines.

use std::cell::{Cell, RefCell};
use std::io::{self, Read};
use std::rc::Rc;

use tar::{Archive, EntryType, Header};
use tokio_util::sync::CancellationToken;

use crate::digest::{Digest, Hasher};

/// Maximum size of the headers before one entry: long names, attributes and sparse maps.
const HEADERS_BYTES_MAX: usize = 1 << 20;
const BLOCK_BYTES: usize = 512;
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

/// Calls `each` with every entry and its content, in order. `each` need not read all of the content.
///
/// Returns the digest of the whole stream, including any bytes after the end-of-archive marker. Fails if the stream is
/// longer than `bytes_max`.
pub(crate) fn read(
    source: impl Read,
    hasher: Hasher,
    bytes_max: u64,
    stop: &CancellationToken,
    mut each: impl FnMut(&TarEntry, &mut dyn Read) -> io::Result<()>,
) -> io::Result<Digest> {
    let meter = Rc::new(ReadState {
        hasher: RefCell::new(hasher),
        read: Cell::new(0),
        headers: RefCell::default(),
        bytes_max,
        stop: stop.clone(),
    });
    let mut archive = Archive::new(Metered {
        source,
        meter: meter.clone(),
    });
    let mut entries = archive.entries()?;
    loop {
        let start = meter.read.get();
        *meter.headers.borrow_mut() = Some(Vec::new());
        let entry = entries.next();
        let headers = meter.headers.borrow_mut().take().unwrap_or_default();
        let Some(entry) = entry else { break };
        let mut entry = entry?;
        let extensions = extensions(&headers, start, entry.raw_header_position())?;
        let size = entry.size();
        let tar_entry = parse_entry(&entry, extensions)?;
        let mut content = Counted {
            source: &mut entry,
            read: 0,
        };
        if let Some(tar_entry) = &tar_entry {
            each(tar_entry, &mut content)?;
        }
        io::copy(&mut content, &mut io::sink())?;
        if content.read < size {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("the archive ends in the middle of {:?}", lossy(&entry.path_bytes())),
            ));
        }
    }
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    let hasher = meter.hasher.borrow().clone();
    Ok(hasher.finish())
}

/// Formats a path for messages, truncated to 200 characters.
pub(crate) fn lossy(path: &[u8]) -> String {
    String::from_utf8_lossy(path).chars().take(200).collect()
}

fn invalid(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

/// Digest, count and headers of the bytes read so far. Shared with the reader, which the `Archive` owns.
struct ReadState {
    hasher: RefCell<Hasher>,
    read: Cell<u64>,
    /// The bytes read since the previous entry's content. `Some` only while the `Archive` parses the next entry.
    headers: RefCell<Option<Vec<u8>>>,
    bytes_max: u64,
    stop: CancellationToken,
}

struct Metered<R> {
    source: R,
    meter: Rc<ReadState>,
}

impl<R: Read> Read for Metered<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.meter.stop.is_cancelled() {
            return Err(io::Error::other("the operation was cancelled"));
        }
        let read = self.source.read(buffer)?;
        let new = &buffer[..read];
        self.meter.hasher.borrow_mut().update(new);
        let total = self.meter.read.get() + read as u64;
        self.meter.read.set(total);
        if total > self.meter.bytes_max {
            let limit = self.meter.bytes_max >> 20;
            return Err(invalid(format!(
                "the archive unpacks to more than the limit of {limit} MiB"
            )));
        }
        if let Some(headers) = &mut *self.meter.headers.borrow_mut() {
            if headers.len() + read > HEADERS_BYTES_MAX {
                return Err(invalid("the headers of a tar entry are larger than 1 MiB"));
            }
            headers.extend_from_slice(new);
        }
        Ok(read)
    }
}

struct Counted<'a> {
    source: &'a mut dyn Read,
    read: u64,
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read(buffer)?;
        self.read += read as u64;
        Ok(read)
    }
}

/// Keys and values of the PAX extended header that precedes an entry's own header.
type Extensions = Vec<(Vec<u8>, Vec<u8>)>;

/// Finds and parses the PAX extended header in `headers`. `start` is their offset in the archive, and `own` is the
/// offset of the entry's own header.
fn extensions(headers: &[u8], start: u64, own: u64) -> io::Result<Extensions> {
    let padding = (BLOCK_BYTES as u64 - start % BLOCK_BYTES as u64) % BLOCK_BYTES as u64;
    let end = usize::try_from(own.saturating_sub(start)).map_err(invalid)?;
    let mut at = padding as usize;
    while at < end {
        let Some(header) = headers.get(at..at + BLOCK_BYTES) else {
            break;
        };
        let header = Header::from_byte_slice(header);
        let size = usize::try_from(header.entry_size()?).map_err(invalid)?;
        at += BLOCK_BYTES;
        if header.entry_type() == EntryType::XHeader {
            let records = at.checked_add(size).and_then(|end| headers.get(at..end));
            return records
                .and_then(parse_extensions)
                .ok_or_else(|| invalid("malformed PAX extended header"));
        }
        at = at.saturating_add(size.next_multiple_of(BLOCK_BYTES));
    }
    Ok(Extensions::new())
}

/// Records are `LENGTH KEY=VALUE\n`, the length being that of the whole record. See `pax` in POSIX.
fn parse_extensions(mut records: &[u8]) -> Option<Extensions> {
    let mut extensions = Extensions::new();
    // Some writers pad with zeros.
    while !records.is_empty() && records[0] != 0 {
        let space = records.iter().position(|byte| *byte == b' ')?;
        let length: usize = std::str::from_utf8(&records[..space]).ok()?.parse().ok()?;
        let (record, rest) = records.split_at_checked(length)?;
        let record = record.get(space + 1..)?.strip_suffix(b"\n")?;
        let equals = record.iter().position(|byte| *byte == b'=')?;
        extensions.push((record[..equals].to_vec(), record[equals + 1..].to_vec()));
        records = rest;
    }
    Some(extensions)
}

/// Parses an entry's headers. Returns `None` for a PAX global header.
fn parse_entry<R: Read>(entry: &tar::Entry<'_, R>, extensions: Extensions) -> io::Result<Option<TarEntry>> {
    let header = entry.header();
    let (mut path, mut link) = (
        entry.path_bytes().into_owned(),
        entry.link_name_bytes().map(|link| link.into_owned()),
    );
    let (mut uid, mut gid) = (header.uid()?, header.gid()?);
    let mut mtime = (i64::try_from(header.mtime().unwrap_or(0)).map_err(invalid)?, 0);
    let mut xattrs = Vec::new();
    for (key, value) in extensions {
        match key.as_slice() {
            // An empty value unsets a global value, and global headers are ignored.
            _ if value.is_empty() => {}
            b"path" => path = value,
            b"linkpath" => link = Some(value),
            b"uid" => uid = number(&value)?,
            b"gid" => gid = number(&value)?,
            b"mtime" => mtime = time(&value).ok_or_else(|| invalid("malformed mtime in PAX extended header"))?,
            b"GNU.sparse.major" | b"GNU.sparse.map" => {
                return Err(invalid("sparse files in PAX format are not supported"));
            }
            key => {
                if let Some(name) = key.strip_prefix(XATTR) {
                    xattrs.push((name.to_vec(), value));
                }
            }
        }
    }
    let target = || link.ok_or_else(|| invalid("link entry has no target"));
    let device =
        || -> io::Result<(u32, u32)> { Ok((header.device_major()?.unwrap_or(0), header.device_minor()?.unwrap_or(0))) };
    let kind = match header.entry_type() {
        // Old tar formats mark a directory with a trailing slash.
        EntryType::Regular if path.ends_with(b"/") => EntryKind::Directory,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => EntryKind::File,
        EntryType::Directory => EntryKind::Directory,
        EntryType::Symlink => EntryKind::Symlink(target()?),
        EntryType::Link => EntryKind::HardLink(target()?),
        EntryType::Fifo => EntryKind::Fifo,
        EntryType::Char => device().map(|(major, minor)| EntryKind::CharDevice(major, minor))?,
        EntryType::Block => device().map(|(major, minor)| EntryKind::BlockDevice(major, minor))?,
        EntryType::XGlobalHeader => return Ok(None),
        other => {
            return Err(invalid(format!(
                "tar entry {:?} has unknown type {:?}",
                lossy(&path),
                char::from(other.as_byte())
            )));
        }
    };
    let id = |id: u64| match u32::try_from(id) {
        Ok(id) if id != u32::MAX => Ok(id),
        _ => Err(invalid(format!(
            "tar entry {:?} has invalid UID or GID {id}",
            lossy(&path)
        ))),
    };
    let (uid, gid) = (id(uid)?, id(gid)?);
    Ok(Some(TarEntry {
        kind,
        mode: header.mode()? & 0o7777,
        uid,
        gid,
        mtime,
        xattrs,
        path,
    }))
}

fn number(value: &[u8]) -> io::Result<u64> {
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| invalid("malformed number in PAX extended header"))
}

/// Parses a PAX timestamp: seconds with an optional fraction, negative before 1970.
fn time(value: &[u8]) -> Option<(i64, u32)> {
    let text = std::str::from_utf8(value).ok()?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let secs: i64 = whole.parse().ok()?;
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let nanos: u32 = format!("{fraction:0<9.9}").parse().ok()?;
    match whole.starts_with('-') && nanos > 0 {
        true => Some((secs.checked_sub(1)?, 1_000_000_000 - nanos)),
        false => Some((secs, nanos)),
    }
}

#[cfg(test)]
#[path = "archive_tests.rs"]
mod tests;
