//! Store snapshots: a deterministic, streamed encoding of the whole state.
//!
//! A snapshot is a sequence of frames of at most 64 KiB, each prefixed with its length (u32), then a frame of length 0
//! and the BLAKE3 hash of the frames' contents. The contents are a header, the leases in ID order, and the keys in
//! order. Integers are big-endian.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Error, ErrorKind, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use revoada_core::consensus::ApplicationSnapshot;
use tokio::time::Instant;

use crate::command::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::history::{SnapshotHash, SnapshotMarker};
use crate::model::KeyValue;
use crate::recorder::Recorder;
use crate::state::{Lease, LeaseTiming, State, StoredValue};

const MAGIC: &[u8; 8] = b"engstore";
/// Format version. Version 1 has no lease checkpoints.
const VERSION: u16 = 2;
const FRAME_BYTES: usize = 64 * 1024;
/// Maximum size of a stored value. A spliced revision can take a value beyond the limit for clients.
const STORED_BYTES_MAX: usize = VALUE_BYTES_MAX + 32;

/// A consistent copy of the state. Values are shared, not copied.
pub(crate) struct StoreSnapshot {
    revision: u64,
    compacted: u64,
    leases: Vec<(i64, i64, u64, u64)>,
    kv: Vec<(Bytes, Arc<StoredValue>)>,
    marker: SnapshotMarker,
    recorder: Option<Arc<dyn Recorder>>,
}

impl StoreSnapshot {
    pub(crate) fn of(state: &State, marker: SnapshotMarker, recorder: Option<Arc<dyn Recorder>>) -> Self {
        Self {
            revision: state.revision,
            compacted: state.compacted,
            leases: state
                .leases
                .iter()
                .map(|(id, Lease { timing, .. })| (*id, timing.ttl_s, timing.renewals, timing.checkpoint_ms))
                .collect(),
            kv: state
                .kv
                .iter()
                .map(|(key, stored)| (key.clone(), stored.clone()))
                .collect(),
            marker,
            recorder,
        }
    }

    /// Returns the hash of the encoded snapshot without writing it.
    pub(crate) fn hash(&self) -> SnapshotHash {
        // Writing to a sink cannot fail.
        self.write_frames(&mut std::io::sink()).unwrap_or_default()
    }

    fn write_frames(&self, out: &mut dyn Write) -> std::io::Result<SnapshotHash> {
        let mut frames = FrameWriter::new(out);
        frames.put(MAGIC)?;
        frames.put(&VERSION.to_be_bytes())?;
        let counts = [self.leases.len() as u64, self.kv.len() as u64];
        for number in [self.revision, self.compacted].into_iter().chain(counts) {
            frames.put(&number.to_be_bytes())?;
        }
        for (id, ttl_s, renewals, checkpoint_ms) in &self.leases {
            frames.put(&id.to_be_bytes())?;
            frames.put(&ttl_s.to_be_bytes())?;
            frames.put(&renewals.to_be_bytes())?;
            frames.put(&checkpoint_ms.to_be_bytes())?;
        }
        for (key, stored) in &self.kv {
            put_version(&mut frames, key, stored)?;
        }
        frames.finish()
    }
}

impl ApplicationSnapshot for StoreSnapshot {
    fn write(&mut self, out: &mut dyn Write) -> std::io::Result<()> {
        #[cfg(feature = "mutations")]
        if sim_mutation::is("snapshot-forgets") {
            self.kv.pop();
        }
        let hash = self.write_frames(out)?;
        self.marker.mark(self.revision, hash);
        if let Some(recorder) = &self.recorder {
            recorder.persist();
        }
        Ok(())
    }

    fn export(&mut self, out: &mut dyn Write) -> std::io::Result<()> {
        self.write_frames(out).map(drop)
    }
}

fn put_version(out: &mut FrameWriter<'_>, key: &[u8], stored: &StoredValue) -> std::io::Result<()> {
    out.put(&(key.len() as u32).to_be_bytes())?;
    out.put(&(stored.value.len() as u32).to_be_bytes())?;
    for number in [stored.create, stored.modified, stored.version] {
        out.put(&number.to_be_bytes())?;
    }
    out.put(&stored.lease.to_be_bytes())?;
    out.put(key)?;
    out.put(&stored.value)
}

/// Reads a snapshot, consuming no input beyond its end. Returns the state and the snapshot's hash.
pub(crate) fn read(input: &mut dyn Read) -> std::io::Result<(State, SnapshotHash)> {
    let mut frames = FrameReader::new(input);
    let (mut state, kv_count) = read_head(&mut frames)?;
    // Sorted input lets the map be built in one pass, which is several times faster than inserting.
    let mut sorted: Vec<(Bytes, Arc<StoredValue>)> = Vec::new();
    for _ in 0..kv_count {
        let (key, stored) = read_version(&mut frames, state.revision)?;
        if sorted.last().is_some_and(|(last, _)| *last >= key) {
            return Err(invalid("keys are out of order"));
        }
        if stored.lease != 0 {
            let lease = state
                .leases
                .get_mut(&stored.lease)
                .ok_or_else(|| invalid("a key is attached to an unknown lease"))?;
            lease.keys.insert(key.clone());
        }
        state.bytes += (key.len() + stored.value.len()) as u64;
        sorted.push((key, Arc::new(stored)));
    }
    state.kv = sorted.into_iter().collect();
    Ok((state, frames.finish()?))
}

/// Calls `visit` with each key of a snapshot, in order, and holds one at a time. Damage may be detected only at the end.
pub fn scan_snapshot(
    input: &mut dyn Read,
    visit: &mut dyn FnMut(KeyValue) -> std::io::Result<()>,
) -> std::io::Result<()> {
    let mut frames = FrameReader::new(input);
    let (state, kv_count) = read_head(&mut frames)?;
    for _ in 0..kv_count {
        let (key, stored) = read_version(&mut frames, state.revision)?;
        visit(stored.key_value(&key, false))?;
    }
    frames.finish().map(drop)
}

/// Reads the header and the leases. Returns a state without keys, and the number of keys that follow.
fn read_head(frames: &mut FrameReader<'_>) -> std::io::Result<(State, u64)> {
    let mut magic = [0; 10];
    frames.read_exact(&mut magic)?;
    if magic[..8] != MAGIC[..] {
        return Err(invalid("not a store snapshot"));
    }
    let version = u16::from_be_bytes([magic[8], magic[9]]);
    if !(1..=VERSION).contains(&version) {
        return Err(invalid(
            "unsupported format version, written by another version of engenho",
        ));
    }
    let (revision, compacted) = (frames.u64()?, frames.u64()?);
    let (leases_count, kv_count) = (frames.u64()?, frames.u64()?);
    if revision == 0 || compacted > revision {
        return Err(invalid("inconsistent revisions in the header"));
    }
    let mut leases = BTreeMap::new();
    for _ in 0..leases_count {
        let (id, ttl_s, renewals) = (frames.i64()?, frames.i64()?, frames.u64()?);
        if id == 0 || leases.last_key_value().is_some_and(|(last, _)| *last >= id) {
            return Err(invalid("leases are out of order"));
        }
        let timing = LeaseTiming {
            ttl_s,
            renewals,
            checkpoint_ms: if version > 1 { frames.u64()? } else { 0 },
            applied_at: Instant::now(),
        };
        let keys = BTreeSet::new();
        leases.insert(id, Lease { timing, keys });
    }
    let state = State {
        kv: BTreeMap::new(),
        leases,
        revision,
        compacted,
        bytes: 0,
    };
    Ok((state, kv_count))
}

fn read_version(frames: &mut FrameReader<'_>, revision: u64) -> std::io::Result<(Bytes, StoredValue)> {
    let (key_bytes, value_bytes) = (frames.u32()? as usize, frames.u32()? as usize);
    if key_bytes == 0 || key_bytes > KEY_BYTES_MAX || value_bytes > STORED_BYTES_MAX {
        return Err(invalid("invalid key or value length"));
    }
    let (create, modified, version, lease) = (frames.u64()?, frames.u64()?, frames.u64()?, frames.i64()?);
    if create == 0 || create > modified || modified > revision || version == 0 {
        return Err(invalid("a key has inconsistent revisions"));
    }
    let (key, value) = (frames.take_bytes(key_bytes)?, frames.take_bytes(value_bytes)?);
    Ok((
        key,
        StoredValue {
            value,
            create,
            modified,
            version,
            lease,
        },
    ))
}

fn invalid(what: &str) -> Error {
    Error::new(
        ErrorKind::InvalidData,
        format!("failed to restore the store snapshot: {what}"),
    )
}

struct FrameWriter<'a> {
    out: &'a mut dyn Write,
    buffer: Vec<u8>,
    hasher: blake3::Hasher,
}

impl<'a> FrameWriter<'a> {
    fn new(out: &'a mut dyn Write) -> Self {
        Self {
            out,
            buffer: Vec::with_capacity(FRAME_BYTES),
            hasher: blake3::Hasher::new(),
        }
    }

    fn put(&mut self, mut bytes: &[u8]) -> std::io::Result<()> {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(bytes.len().min(FRAME_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(now);
            bytes = later;
            if self.buffer.len() == FRAME_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        if !self.buffer.is_empty() {
            self.out.write_all(&(self.buffer.len() as u32).to_be_bytes())?;
            self.out.write_all(&self.buffer)?;
            self.hasher.update(&self.buffer);
            self.buffer.clear();
        }
        Ok(())
    }

    fn finish(mut self) -> std::io::Result<SnapshotHash> {
        self.flush()?;
        let hash = *self.hasher.finalize().as_bytes();
        self.out.write_all(&0u32.to_be_bytes())?;
        self.out.write_all(&hash)?;
        Ok(hash)
    }
}

struct FrameReader<'a> {
    input: &'a mut dyn Read,
    frame: Vec<u8>,
    at: usize,
    hasher: blake3::Hasher,
}

impl<'a> FrameReader<'a> {
    fn new(input: &'a mut dyn Read) -> Self {
        Self {
            input,
            frame: Vec::new(),
            at: 0,
            hasher: blake3::Hasher::new(),
        }
    }

    /// Reads the next frame. Returns false after the last one.
    fn advance(&mut self) -> std::io::Result<bool> {
        let mut length = [0; 4];
        self.input.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > FRAME_BYTES {
            return Err(invalid("a frame is too long"));
        }
        self.frame.resize(length, 0);
        self.at = 0;
        self.input.read_exact(&mut self.frame)?;
        self.hasher.update(&self.frame);
        Ok(length > 0)
    }

    fn u32(&mut self) -> std::io::Result<u32> {
        let mut bytes = [0; 4];
        self.read_exact(&mut bytes)?;
        Ok(u32::from_be_bytes(bytes))
    }

    fn u64(&mut self) -> std::io::Result<u64> {
        let mut bytes = [0; 8];
        self.read_exact(&mut bytes)?;
        Ok(u64::from_be_bytes(bytes))
    }

    fn i64(&mut self) -> std::io::Result<i64> {
        Ok(self.u64()?.cast_signed())
    }

    /// Reads `length` bytes. The buffer grows as data arrives, so a corrupt length cannot force a large allocation.
    fn take_bytes(&mut self, length: usize) -> std::io::Result<Bytes> {
        let mut bytes = Vec::with_capacity(length.min(FRAME_BYTES));
        self.take(length as u64).read_to_end(&mut bytes)?;
        if bytes.len() < length {
            return Err(invalid("unexpected end of data"));
        }
        bytes.shrink_to_fit();
        Ok(bytes.into())
    }

    fn finish(mut self) -> std::io::Result<SnapshotHash> {
        if self.at < self.frame.len() || self.advance()? {
            return Err(invalid("unexpected data after the last key"));
        }
        let mut hash = [0; 32];
        self.input.read_exact(&mut hash)?;
        if hash != *self.hasher.finalize().as_bytes() {
            return Err(invalid("hash mismatch"));
        }
        Ok(hash)
    }
}

impl Read for FrameReader<'_> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        if into.is_empty() {
            return Ok(0);
        }
        if self.at == self.frame.len() && !self.advance()? {
            return Err(invalid("unexpected end of data"));
        }
        let count = into.len().min(self.frame.len() - self.at);
        into[..count].copy_from_slice(&self.frame[self.at..self.at + count]);
        self.at += count;
        Ok(count)
    }
}
