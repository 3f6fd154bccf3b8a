//! The format of a segment file, which holds the kept changes of a range of revisions.
//!
//! A file is [`MAGIC`], a start frame, and then blocks and commit frames. A frame is its length and CRC-32C (both u32,
//! little-endian), and a [`Frame`] in postcard. A block's frame is followed by its index and by its values, so a scan
//! reads neither unless it needs them. Whatever follows the last commit frame is a torn write.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The start of a file, with the format's version.
const MAGIC: &[u8; 8] = b"enghist1";
/// Maximum size of a frame, and of a block's index or values.
const PART_BYTES_MAX: usize = 256 << 20;
/// The zstd level of values. Higher ones cost write throughput.
const COMPRESSION: i32 = -1;

/// The holder of a share of the quota: the changes or the Events of one namespace.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub is_event: bool,
    /// Empty for cluster-scoped objects.
    pub namespace: String,
}

/// The effect of a write on its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Op {
    Create,
    Update,
    Remove,
}

/// A change without its values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Row {
    pub revision: u64,
    pub unix_ms: u64,
    /// `None` if the log entry had no attribution. The time is then that of an earlier change.
    pub user: Option<Arc<str>>,
    pub key: String,
    pub op: Op,
    /// Revision of the replaced version.
    pub before_revision: u64,
    /// True if a value is encrypted.
    pub is_encrypted: bool,
}

/// The stored values before and after a change. A creation has neither, and an Event only the second.
pub(crate) type Values = [Bytes; 2];

/// The end of missing changes: the history is complete after `revision`, and from `since_ms` on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Mark {
    pub revision: u64,
    pub since_ms: u64,
}

/// The first frame.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Start {
    /// The segment has the changes after this.
    pub after: Mark,
    /// The log's uptime at the segment's creation.
    pub uptime_s: i64,
    /// For each namespace whose changes were evicted, the last of them.
    pub evicted: BTreeMap<String, Mark>,
}

/// The frame that makes the blocks before it valid.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Commit {
    /// The last revision, and the time after the last change. The next segment starts with this.
    pub through: Mark,
    /// The log's uptime at the last block.
    pub changed_s: i64,
    /// The log's uptime.
    pub uptime_s: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Part {
    bytes: u32,
    crc: u32,
}

impl Part {
    fn of(content: &[u8]) -> Self {
        Self {
            bytes: content.len() as u32,
            crc: crc32c::crc32c(content),
        }
    }
}

/// The frame of a block, which has changes of one owner in the order of their revisions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub owner: Owner,
    /// The last change.
    pub last: Mark,
    /// The highest time of a change.
    pub latest_ms: u64,
    index: Part,
    values: Part,
}

#[derive(Serialize, Deserialize)]
enum Frame {
    Start(Start),
    Block(Head),
    Commit(Commit),
}

fn damaged(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the history is damaged: {reason}"))
}

/// Returns whether an error means that a file's content is lost.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    matches!(error.kind(), InvalidData | NotFound | UnexpectedEof)
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    // Only a sequence of unknown length fails to encode.
    postcard::to_stdvec(value).unwrap_or_default()
}

fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(|error| damaged(&error.to_string()))
}

fn put_frame(out: &mut Vec<u8>, frame: &Frame) {
    let frame = encode(frame);
    let Part { bytes, crc } = Part::of(&frame);
    out.extend_from_slice(&bytes.to_le_bytes());
    out.extend_from_slice(&crc.to_le_bytes());
    out.extend_from_slice(&frame);
}

/// A block in memory, still compressed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    pub head: Head,
    index: Bytes,
    values: Bytes,
}

impl Block {
    /// Packs changes of one owner. Returns `None` if there are none.
    pub(crate) fn pack(owner: Owner, changes: Vec<(Row, Values)>) -> io::Result<Option<Self>> {
        let (rows, values): (Vec<Row>, Vec<Values>) = changes.into_iter().unzip();
        let Some(last) = rows.last() else {
            return Ok(None);
        };
        let index = encode(&rows);
        let values = zstd::bulk::compress(&encode(&values), COMPRESSION)?;
        let head = Head {
            owner,
            last: Mark {
                revision: last.revision,
                since_ms: last.unix_ms.saturating_add(1),
            },
            latest_ms: rows.iter().map(|row| row.unix_ms).max().unwrap_or_default(),
            index: Part::of(&index),
            values: Part::of(&values),
        };
        Ok(Some(Self {
            head,
            index: index.into(),
            values: values.into(),
        }))
    }

    pub(crate) fn rows(&self) -> io::Result<Vec<Row>> {
        decode(&self.index)
    }

    pub(crate) fn unpack(&self) -> io::Result<Vec<(Row, Values)>> {
        let mut plain = Vec::new();
        let decoder = zstd::Decoder::with_buffer(&self.values[..])?;
        let decoded = decoder.take(PART_BYTES_MAX as u64).read_to_end(&mut plain);
        decoded.map_err(|error| damaged(&error.to_string()))?;
        let (rows, values) = (self.rows()?, decode::<Vec<Values>>(&plain)?);
        if rows.len() != values.len() {
            return Err(damaged("a block's index does not match its values"));
        }
        Ok(rows.into_iter().zip(values).collect())
    }
}

/// A whole segment in memory. It is also the form in which a peer sends one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Content {
    pub start: Start,
    pub blocks: Vec<Block>,
    pub commit: Commit,
}

impl Content {
    /// Removes the changes that are not after the revision `after`, or are after `through`.
    pub(crate) fn narrow(&mut self, after: u64, through: u64) -> io::Result<()> {
        let mut last = Mark::default();
        for block in std::mem::take(&mut self.blocks) {
            let mut changes = block.unpack()?;
            changes.retain(|(row, _)| row.revision <= through);
            for (row, _) in &changes {
                let since_ms = row.unix_ms.saturating_add(1);
                last = last.max(Mark {
                    revision: row.revision,
                    since_ms,
                });
                if row.revision <= after {
                    self.start.after.since_ms = self.start.after.since_ms.max(since_ms);
                }
            }
            changes.retain(|(row, _)| row.revision > after);
            self.blocks.extend(Block::pack(block.head.owner, changes)?);
        }
        self.start.after.revision = self.start.after.revision.max(after);
        self.commit.through = Mark {
            revision: self.commit.through.revision.min(through),
            since_ms: last.since_ms.max(self.start.after.since_ms),
        };
        Ok(())
    }

    /// Removes the blocks of some owners, and remembers the loss of their changes.
    pub(crate) fn evict(&mut self, is_evicted: impl Fn(&Owner) -> bool) {
        for block in self.blocks.extract_if(.., |block| is_evicted(&block.head.owner)) {
            let Head { owner, last, .. } = block.head;
            if !owner.is_event {
                let mark = self.start.evicted.entry(owner.namespace).or_default();
                *mark = last.max(*mark);
            }
        }
    }

    /// Converts the uptimes to those of a log that is ahead by `seconds`.
    pub(crate) fn shift(&mut self, seconds: i64) {
        for uptime_s in [
            &mut self.start.uptime_s,
            &mut self.commit.changed_s,
            &mut self.commit.uptime_s,
        ] {
            *uptime_s = uptime_s.saturating_add(seconds);
        }
    }

    /// Appends the segment that follows this one.
    pub(crate) fn extend(&mut self, next: Self) {
        self.start.evicted.extend(next.start.evicted);
        self.blocks.extend(next.blocks);
        self.commit = next.commit;
    }
}

/// A segment's file. An obsolete one is removed once its last reader has finished.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    pub path: PathBuf,
    is_obsolete: AtomicBool,
    is_damaged: AtomicBool,
}

impl SegmentFile {
    pub(crate) fn discard(&self) {
        self.is_obsolete.store(true, Ordering::Relaxed);
    }

    /// Returns whether a read has found damage.
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    /// Notes damage in the result of an operation on the file.
    pub(crate) fn checked<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if result.as_ref().is_err_and(is_damage) {
            self.is_damaged.store(true, Ordering::Relaxed);
        }
        result
    }
}

impl Drop for SegmentFile {
    fn drop(&mut self) {
        if *self.is_obsolete.get_mut() {
            // The next start removes it otherwise, or finds it valid.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// The summary of a segment, which is all that stays in memory.
#[derive(Debug, Clone)]
pub(crate) struct Segment {
    pub file: Arc<SegmentFile>,
    pub start: Start,
    pub commit: Commit,
    /// The size up to the last commit frame.
    pub bytes: u64,
    /// The size of each owner's blocks.
    pub owners: BTreeMap<Owner, u64>,
    /// The highest time of a change.
    pub latest_ms: u64,
}

/// A block on disk.
#[derive(Debug, Clone)]
pub(crate) struct Located {
    pub head: Head,
    /// Position of the index in the file.
    offset: u64,
}

impl Located {
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }
}

impl Segment {
    /// Returns a segment that is not written yet, and the bytes that start its file.
    pub(crate) fn new(path: PathBuf, start: Start) -> (Self, Vec<u8>) {
        let mut out = MAGIC.to_vec();
        put_frame(&mut out, &Frame::Start(start.clone()));
        let segment = Self {
            file: Arc::new(SegmentFile {
                path,
                is_obsolete: AtomicBool::new(false),
                is_damaged: AtomicBool::new(false),
            }),
            commit: Commit {
                through: start.after,
                changed_s: start.uptime_s,
                uptime_s: start.uptime_s,
            },
            start,
            bytes: out.len() as u64,
            owners: BTreeMap::new(),
            latest_ms: 0,
        };
        (segment, out)
    }

    /// Returns the bytes that append blocks to a file.
    pub(crate) fn encode(blocks: &[Block], commit: Commit) -> Vec<u8> {
        let mut out = Vec::new();
        for block in blocks {
            put_frame(&mut out, &Frame::Block(block.head.clone()));
            out.extend_from_slice(&block.index);
            out.extend_from_slice(&block.values);
        }
        put_frame(&mut out, &Frame::Commit(commit));
        out
    }

    /// Accounts for `bytes` that were appended. The owners share the size of the frames.
    pub(crate) fn add<'a>(&mut self, heads: impl Iterator<Item = &'a Head> + Clone, commit: Commit, bytes: u64) {
        let size = |head: &Head| u64::from(head.index.bytes) + u64::from(head.values.bytes);
        let frames = bytes - heads.clone().map(size).sum::<u64>();
        let share = frames / heads.clone().count().max(1) as u64;
        for head in heads {
            *self.owners.entry(head.owner.clone()).or_default() += size(head) + share;
            self.latest_ms = self.latest_ms.max(head.latest_ms);
        }
        self.commit = commit;
        self.bytes += bytes;
    }

    /// Reads a file's summary, up to the last commit frame before any damage. With `verifies`, it also checks the
    /// blocks.
    pub(crate) fn open(path: &Path, verifies: bool) -> io::Result<Self> {
        let mut frames = Frames::open(path)?;
        let Frame::Start(start) = frames.next()? else {
            return Err(damaged("a segment has no start"));
        };
        let (mut segment, _) = Self::new(path.to_owned(), start);
        let mut pending = Vec::new();
        loop {
            let step = frames.next().and_then(|frame| match frame {
                Frame::Block(head) => {
                    let block = frames.skip(head)?;
                    if verifies {
                        read_block(frames.input.get_ref(), &block)?;
                    }
                    pending.push(block.head);
                    Ok(())
                }
                Frame::Commit(commit) => {
                    segment.add(pending.iter(), commit, frames.offset - segment.bytes);
                    pending.clear();
                    Ok(())
                }
                Frame::Start(_) => Err(damaged("a segment has two starts")),
            });
            match step {
                Ok(()) => {}
                Err(error) if is_damage(&error) => return Ok(segment),
                Err(error) => return Err(error),
            }
        }
    }

    pub(crate) fn after(&self) -> u64 {
        self.start.after.revision
    }

    pub(crate) fn through(&self) -> u64 {
        self.commit.through.revision
    }

    /// Opens the file, and lists the blocks of some owners.
    pub(crate) fn blocks(&self, is_wanted: impl Fn(&Owner) -> bool) -> io::Result<(Reader, Vec<Located>)> {
        let list = || {
            let (mut frames, mut blocks) = (Frames::open(&self.file.path)?, Vec::new());
            while frames.offset < self.bytes {
                if let Frame::Block(head) = frames.next()? {
                    blocks.extend(Some(frames.skip(head)?).filter(|block| is_wanted(&block.head.owner)));
                }
            }
            let reader = Reader {
                file: frames.input.into_inner(),
                segment: Arc::clone(&self.file),
            };
            Ok((reader, blocks))
        };
        self.file.checked(list())
    }

    /// Opens the file for blocks that were listed before.
    pub(crate) fn reader(&self) -> io::Result<Reader> {
        Ok(Reader {
            file: self.file.checked(File::open(&self.file.path))?,
            segment: Arc::clone(&self.file),
        })
    }

    pub(crate) fn load(&self) -> io::Result<Content> {
        let (reader, blocks) = self.blocks(|_| true)?;
        Ok(Content {
            start: self.start.clone(),
            blocks: blocks
                .iter()
                .map(|block| reader.block(block))
                .collect::<io::Result<_>>()?,
            commit: self.commit,
        })
    }
}

/// An open segment.
pub(crate) struct Reader {
    file: File,
    segment: Arc<SegmentFile>,
}

impl Reader {
    pub(crate) fn rows(&self, block: &Located) -> io::Result<Vec<Row>> {
        let index = read_part(&self.file, block.offset, block.head.index);
        self.segment.checked(index.and_then(|index| decode(&index)))
    }

    pub(crate) fn block(&self, block: &Located) -> io::Result<Block> {
        self.segment.checked(read_block(&self.file, block))
    }
}

fn read_block(file: &File, Located { head, offset }: &Located) -> io::Result<Block> {
    Ok(Block {
        index: read_part(file, *offset, head.index)?,
        values: read_part(file, offset + u64::from(head.index.bytes), head.values)?,
        head: head.clone(),
    })
}

fn read_part(file: &File, offset: u64, part: Part) -> io::Result<Bytes> {
    if part.bytes as usize > PART_BYTES_MAX {
        return Err(damaged("a block is too large"));
    }
    let mut content = vec![0; part.bytes as usize];
    file.read_exact_at(&mut content, offset)?;
    verified(content, part).map(Bytes::from)
}

fn verified(content: Vec<u8>, part: Part) -> io::Result<Vec<u8>> {
    (Part::of(&content) == part)
        .then_some(content)
        .ok_or_else(|| damaged("a checksum does not match"))
}

/// A sequential reader of frames.
struct Frames {
    input: BufReader<File>,
    offset: u64,
}

impl Frames {
    fn open(path: &Path) -> io::Result<Self> {
        let (mut input, mut magic) = (BufReader::new(File::open(path)?), [0; MAGIC.len()]);
        input.read_exact(&mut magic)?;
        if magic != *MAGIC {
            return Err(damaged("a segment has an unknown format"));
        }
        let offset = MAGIC.len() as u64;
        Ok(Self { input, offset })
    }

    fn u32(&mut self) -> io::Result<u32> {
        let mut number = [0; 4];
        self.input.read_exact(&mut number)?;
        Ok(u32::from_le_bytes(number))
    }

    fn next(&mut self) -> io::Result<Frame> {
        let part = Part {
            bytes: self.u32()?,
            crc: self.u32()?,
        };
        let mut frame = Vec::new();
        let bytes = u64::from(part.bytes).min(PART_BYTES_MAX as u64);
        self.input.by_ref().take(bytes).read_to_end(&mut frame)?;
        self.offset += 8 + bytes;
        decode(&verified(frame, part)?)
    }

    /// Moves past the block whose frame was just read.
    fn skip(&mut self, head: Head) -> io::Result<Located> {
        let (offset, bytes) = (self.offset, i64::from(head.index.bytes) + i64::from(head.values.bytes));
        self.input.seek_relative(bytes)?;
        self.offset += bytes as u64;
        Ok(Located { head, offset })
    }
}
