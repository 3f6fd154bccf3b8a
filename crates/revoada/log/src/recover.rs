//! WAL crash recovery: replays all segments, truncates a torn tail, and fails on corruption before the tail.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, OpenMode, read_exact_at};
use crate::error::OpenError;
use crate::frame::{self, ParsedFrame};
use crate::memory::EntryLocation;
use crate::metadata::LogMetadata;
use crate::record::{Record, Records};
use crate::segment::{self, ActiveSegment, BadHeader, SEGMENT_BYTES_MAX, SEGMENT_HEADER, Segment, TEMP_NAME, VERSION};

/// Result of crash recovery when a log is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Number of readable entries.
    pub entries: u64,
    /// Number of segment files.
    pub segments: usize,
    /// Size of the torn write that was zeroed. Nothing in it was ever acknowledged.
    pub cut_bytes: u64,
    /// File and offset of the torn write.
    pub cut_at: Option<(PathBuf, u64)>,
}

/// A segment in use and the highest index of a live entry in it.
pub(crate) struct LiveSegment {
    pub(crate) segment: Arc<Segment>,
    pub(crate) max_index: Option<u64>,
}

pub(crate) struct Recovery {
    pub(crate) metadata: LogMetadata,
    /// Locations of the entries. The last is that of entry `metadata.next - 1`.
    pub(crate) slots: VecDeque<EntryLocation>,
    pub(crate) used: VecDeque<LiveSegment>,
    /// `None` in a directory without a log.
    pub(crate) active: Option<ActiveSegment>,
    pub(crate) recovered: Recovered,
}

/// Reads the log in `dir`, which must exist.
pub(crate) fn recover(disk: &dyn Disk, dir: &Path) -> Result<Recovery, OpenError> {
    let names = disk.list(dir).map_err(OpenError::io("list", dir))?;
    if names.iter().any(|name| name == TEMP_NAME) {
        let temp = dir.join(TEMP_NAME);
        disk.remove(&temp).map_err(OpenError::io("remove", &temp))?;
    }
    let mut seqs: Vec<u64> = names.iter().filter_map(|name| segment::parse_name(name)).collect();
    seqs.sort_unstable();
    // The removal of purged segments is not fsynced, so old segments may reappear after a power loss. Only the newest
    // run of consecutive segments is used. Its base record shows whether a needed earlier segment is missing.
    let start = seqs
        .windows(2)
        .rposition(|pair| pair[0] + 1 != pair[1])
        .map_or(0, |at| at + 1);
    let (stale, run) = seqs.split_at(start);

    let mut reader = Reader {
        metadata: LogMetadata::default(),
        slots: VecDeque::new(),
        used: VecDeque::new(),
        recovered: Recovered::default(),
        prev: None,
    };
    let mut active = None;
    for (at, &seq) in run.iter().enumerate() {
        active = reader.segment(disk, dir, seq, at + 1 == run.len())?;
    }
    reader.check_complete(dir, run)?;
    for &seq in stale {
        let path = segment::path(dir, seq);
        disk.remove(&path).map_err(OpenError::io("remove", &path))?;
    }
    // The process may have restarted, without a power loss, between a rename and its fsync.
    disk.sync_dir(dir).map_err(OpenError::io("sync", dir))?;

    let mut recovered = reader.recovered;
    recovered.entries = reader.metadata.next - reader.metadata.first;
    recovered.segments = reader.used.len();
    Ok(Recovery {
        metadata: reader.metadata,
        slots: reader.slots,
        used: reader.used,
        active,
        recovered,
    })
}

struct Reader {
    metadata: LogMetadata,
    slots: VecDeque<EntryLocation>,
    used: VecDeque<LiveSegment>,
    recovered: Recovered,
    /// Path of the previous segment, the offset at which its frames ended, and the reason that parsing stopped.
    prev: Option<(PathBuf, u64, &'static str)>,
}

impl Reader {
    fn segment(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        seq: u64,
        is_last: bool,
    ) -> Result<Option<ActiveSegment>, OpenError> {
        let path = segment::path(dir, seq);
        let mode = if is_last { OpenMode::Existing } else { OpenMode::Read };
        let file = disk.open(&path, mode).map_err(OpenError::io("open", &path))?;
        let capacity = file.len().map_err(OpenError::io("read the length of", &path))?;
        if capacity > SEGMENT_BYTES_MAX {
            return Err(OpenError::damaged(
                &path,
                SEGMENT_BYTES_MAX,
                "the file is longer than any segment",
            ));
        }
        let mut bytes = vec![0; capacity as usize];
        read_exact_at(&*file, 0, &mut bytes).map_err(OpenError::io("read", &path))?;
        match segment::check_header(&bytes, seq) {
            Ok(()) => {}
            Err(BadHeader::Version(version)) => {
                return Err(OpenError::UnknownVersion {
                    path,
                    version,
                    supported: VERSION,
                });
            }
            Err(BadHeader::Damaged(what)) => return Err(OpenError::damaged(&path, 0, what)),
        }

        let segment = Arc::new(Segment {
            seq,
            path: path.clone(),
            file,
        });
        self.used.push_back(LiveSegment {
            segment: segment.clone(),
            max_index: None,
        });
        let mut last_frame = SEGMENT_HEADER;
        let mut at = SEGMENT_HEADER;
        let (resume, why) = loop {
            match frame::parse(&bytes, at, seq) {
                ParsedFrame::Frame { payload, next } => {
                    let payload_at = at + frame::FRAME_HEADER;
                    if at == SEGMENT_HEADER {
                        self.base(payload, &path)?;
                    } else {
                        self.frame(payload, payload_at, seq)
                            .map_err(|what| OpenError::damaged(&path, at as u64, what))?;
                    }
                    last_frame = at;
                    at = next;
                }
                ParsedFrame::Bad { resume, why } => break (resume, why),
            }
        };
        if at == SEGMENT_HEADER {
            // The base frame was fsynced before the file was renamed, so it cannot be torn.
            return Err(OpenError::damaged(
                &path,
                at as u64,
                format!("the segment's base frame: {why}"),
            ));
        }
        if !is_last {
            self.prev = Some((path, at as u64, why));
            return Ok(None);
        }
        if let Some(valid) = frame::find_valid(&bytes, resume, seq) {
            return Err(OpenError::damaged(
                &path,
                at as u64,
                format!("{why}, but a valid frame follows at byte {valid}, so this is not a torn write"),
            ));
        }
        let active = ActiveSegment {
            segment,
            pos: at as u64,
            capacity,
        };
        self.repair_tail(&active, &bytes, last_frame)?;
        Ok(Some(active))
    }

    /// Zeroes the bytes after the last frame, and makes the last frame durable.
    fn repair_tail(&mut self, active: &ActiveSegment, bytes: &[u8], last_frame: usize) -> Result<(), OpenError> {
        let Segment { path, file, .. } = &*active.segment;
        let end = (active.pos as usize).min(bytes.len());
        let torn = bytes[end..].iter().rposition(|b| *b != 0).map_or(0, |last| last + 1);
        if torn > 0 {
            file.write_at(end as u64, &vec![0; torn])
                .map_err(OpenError::io("zero the torn tail of", path))?;
            self.recovered.cut_bytes = torn as u64;
            self.recovered.cut_at = Some((path.clone(), end as u64));
            tracing::warn!(path = %path.display(), offset = end, bytes = torn, "truncated a torn write at the end of the WAL; it was never acknowledged");
        }
        // After a failed fsync, the page cache may hold a frame that never reached the disk and is marked clean.
        // Rewriting the frame marks it dirty again, and is harmless if it did reach the disk.
        file.write_at(last_frame as u64, &bytes[last_frame..end])
            .map_err(OpenError::io("write", path))?;
        file.sync_data().map_err(OpenError::io("sync", path))
    }

    fn base(&mut self, payload: &[u8], path: &Path) -> Result<(), OpenError> {
        let damaged = |what: String| OpenError::damaged(path, SEGMENT_HEADER as u64, what);
        let mut base = LogMetadata::default();
        let mut prev_end = None;
        for (at, record) in Records::new(payload).map(|r| r.map(|(_, record)| record)).enumerate() {
            match record.map_err(damaged)? {
                Record::Base {
                    prev_end: end,
                    first,
                    next,
                } if at == 0 && first <= next => {
                    prev_end = Some(end);
                    (base.first, base.next) = (first, next);
                }
                record if at > 0 => base.apply(&record).map_err(damaged)?,
                _ => return Err(damaged("the segment does not begin with a base record".into())),
            }
        }
        let Some(prev_end) = prev_end else {
            return Err(damaged("the segment's base frame is empty".into()));
        };
        match &self.prev {
            None => self.metadata = base,
            Some((prev_path, end, why)) => {
                if *end != prev_end {
                    let what = format!("{why}, but synced frames reach to byte {prev_end}");
                    return Err(OpenError::damaged(prev_path, *end, what));
                }
                if base != self.metadata {
                    return Err(damaged("the base frame contradicts the segments before it".into()));
                }
            }
        }
        Ok(())
    }

    fn frame(&mut self, payload: &[u8], payload_at: usize, seq: u64) -> Result<(), String> {
        for record in Records::new(payload) {
            let (at, record) = record?;
            let next_before = self.metadata.next;
            self.metadata.apply(&record)?;
            match record {
                Record::Entry { index, data } => {
                    self.slots
                        .push_back(EntryLocation::located(seq, (payload_at + at) as u32, data.len() as u32));
                    if let Some(used) = self.used.back_mut() {
                        used.max_index = Some(index);
                    }
                }
                Record::TruncateAfter { .. } => {
                    let last = self.metadata.last();
                    for used in &mut self.used {
                        used.max_index = used.max_index.min(last);
                    }
                    // Entries in missing segments have no location, so `slots` may be shorter than the index range.
                    let removed = (next_before - self.metadata.next) as usize;
                    self.slots.truncate(self.slots.len().saturating_sub(removed));
                }
                Record::PurgeTo { .. } => {
                    let live = self.metadata.next - self.metadata.first;
                    while self.slots.len() as u64 > live {
                        self.slots.pop_front();
                    }
                }
                Record::State { .. } | Record::Base { .. } => {}
            }
        }
        Ok(())
    }

    /// Checks that every unpurged entry that the base record refers to was read.
    fn check_complete(&self, dir: &Path, run: &[u64]) -> Result<(), OpenError> {
        let missing = self.metadata.next - self.metadata.first - self.slots.len() as u64;
        match run.first() {
            Some(first) if missing > 0 => {
                let (from, to) = (self.metadata.first, self.metadata.first + missing - 1);
                let path = segment::path(dir, first.saturating_sub(1));
                let what = format!("the file is missing; entries {from} to {to} were in it or in files before it");
                Err(OpenError::damaged(&path, 0, what))
            }
            _ => Ok(()),
        }
    }
}
