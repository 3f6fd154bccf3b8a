//! Content-defined chunking with a Rabin fingerprint.
//!
//! The boundaries are those of rustic_core, which made the earlier backups, so that their data is found again.

use std::io::{self, Read};

use rustic_core::repofile::{self, ConfigFile};

use crate::cipher::PLAIN_BYTES_MAX;
use crate::error::{Error, Result};
use crate::storage::CONFIG;

const WINDOW_BYTES: usize = 64;
/// Each step of a fingerprint waits for a table lookup, so this many parts of the data are searched at once.
const LANES: usize = 4;
const LANE_BYTES: usize = 2048;
const BLOCK_BYTES: usize = WINDOW_BYTES + LANES * LANE_BYTES;
/// Limits of the size of one read.
const READ_BYTES_MIN: u64 = 4 << 10;
const READ_BYTES_MAX: u64 = 256 << 10;
/// Most chunks fit into a buffer of this size.
const CAPACITY_BYTES: u64 = 2 << 20;

/// The chunking rules of a repository. Fingerprints are kept in the upper bits of a word, so that a shift drops the
/// byte that overflows.
pub(super) struct Chunker {
    bytes_min: usize,
    bytes_max: usize,
    /// A chunk ends where its fingerprint has none of these bits.
    mask: u64,
    /// The share of a fingerprint of each byte that enters the window, leaves it, or overflows.
    entering: [u64; 256],
    leaving: [u64; 256],
    overflowing: [u64; 256],
}

impl Chunker {
    pub(super) fn new(config: &ConfigFile) -> Result<Self> {
        let polynomial = config.poly()?;
        let degree = polynomial.checked_ilog2().unwrap_or(0);
        let usual = config.chunk_size();
        let is_fixed = config.chunker() == repofile::Chunker::FixedSize;
        let bytes_min = if is_fixed { usual } else { config.chunk_min_size() };
        let bytes_max = if is_fixed { usual } else { config.chunk_max_size() };
        let is_valid = (9..=56).contains(&degree)
            && (is_fixed || usual.is_power_of_two())
            && [WINDOW_BYTES, bytes_min, usual, bytes_max, PLAIN_BYTES_MAX].is_sorted();
        if !is_valid {
            return Err(Error::Format(format!("{CONFIG} has invalid settings for chunks")));
        }
        let spare_bits = u64::BITS - degree;
        let times_x = |value: u64, _| (value << 1) ^ ((value >> 63) * (polynomial << spare_bits));
        let entering: [u64; 256] = std::array::from_fn(|byte| (byte as u64) << spare_bits);
        Ok(Self {
            bytes_min,
            bytes_max,
            mask: (usual as u64 - 1) << spare_bits,
            entering,
            leaving: entering.map(|value| (0..8 * WINDOW_BYTES).fold(value, times_x)),
            overflowing: std::array::from_fn(|byte| (0..8).fold((byte as u64) << 56, times_x)),
        })
    }

    /// Passes each chunk of `source` to `receive`. `expected_bytes` only sizes the buffers.
    pub(super) fn split(
        &self,
        source: &mut dyn Read,
        expected_bytes: u64,
        mut receive: impl FnMut(Vec<u8>),
    ) -> io::Result<()> {
        // One more byte finds the end without a larger buffer.
        let read_bytes = expected_bytes.saturating_add(1).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        let capacity = expected_bytes.clamp(read_bytes, CAPACITY_BYTES) as usize;
        let mut chunk = Vec::with_capacity(capacity);
        let mut has_more = true;
        while has_more {
            let mut searched = chunk.len();
            has_more = read_more(source, &mut chunk, read_bytes as usize)?;
            while let Some(length) = self.boundary(&chunk, searched) {
                let mut next = Vec::with_capacity(capacity);
                next.extend_from_slice(&chunk[length..]);
                chunk.truncate(length);
                receive(std::mem::replace(&mut chunk, next));
                searched = 0;
            }
        }
        if !chunk.is_empty() {
            receive(chunk);
        }
        Ok(())
    }

    /// Returns the length of the chunk at the start of `data`, if it ends there. None ends in the first `searched` bytes.
    fn boundary(&self, data: &[u8], searched: usize) -> Option<usize> {
        let data = &data[..data.len().min(self.bytes_max)];
        let (first, rest) = data.split_at_checked(self.bytes_min)?;
        if searched < self.bytes_min + WINDOW_BYTES {
            // The windows that begin before the minimum lack the last byte before it.
            let before = &first[first.len() - WINDOW_BYTES..first.len() - 1];
            let head = [&[0], before, &rest[..rest.len().min(WINDOW_BYTES - 1)]].concat();
            if let Some(start) = self.find(&head) {
                return Some(self.bytes_min + start);
            }
        }
        let mut start = searched.saturating_sub(WINDOW_BYTES).max(self.bytes_min);
        while data[start..].first_chunk().is_some_and(|block| !self.has_match(block)) {
            start += LANES * LANE_BYTES;
        }
        let found = self.find(&data[start..]).map(|offset| start + offset + WINDOW_BYTES);
        found.or((data.len() == self.bytes_max).then_some(self.bytes_max))
    }

    fn slide(&self, fingerprint: u64, old: u8, new: u8) -> u64 {
        let change = self.leaving[usize::from(old)] ^ self.entering[usize::from(new)];
        (fingerprint << 8) ^ change ^ self.overflowing[(fingerprint >> 56) as usize]
    }

    fn fingerprint(&self, window: &[u8]) -> u64 {
        window
            .iter()
            .fold(0, |fingerprint, byte| self.slide(fingerprint, 0, *byte))
    }

    /// Returns the start of the first window that ends a chunk.
    fn find(&self, data: &[u8]) -> Option<usize> {
        let (window, rest) = data.split_at_checked(WINDOW_BYTES)?;
        let mut fingerprint = self.fingerprint(window);
        for (start, (old, new)) in data.iter().zip(rest).enumerate() {
            if fingerprint & self.mask == 0 {
                return Some(start);
            }
            fingerprint = self.slide(fingerprint, *old, *new);
        }
        (fingerprint & self.mask == 0).then_some(rest.len())
    }

    /// Returns whether a window of the block ends a chunk, not counting the last one.
    fn has_match(&self, block: &[u8; BLOCK_BYTES]) -> bool {
        let mut fingerprints: [u64; LANES] =
            std::array::from_fn(|lane| self.fingerprint(&block[lane * LANE_BYTES..][..WINDOW_BYTES]));
        for offset in 0..LANE_BYTES {
            for (lane, fingerprint) in fingerprints.iter_mut().enumerate() {
                if *fingerprint & self.mask == 0 {
                    return true;
                }
                let start = lane * LANE_BYTES + offset;
                *fingerprint = self.slide(*fingerprint, block[start], block[start + WINDOW_BYTES]);
            }
        }
        false
    }
}

/// Appends `bytes` of `source` to `buffer`. Returns false if it has ended before that.
fn read_more(source: &mut dyn Read, buffer: &mut Vec<u8>, bytes: usize) -> io::Result<bool> {
    let mut filled = buffer.len();
    buffer.resize(filled + bytes, 0);
    while filled < buffer.len() {
        match source.read(&mut buffer[filled..]) {
            Ok(0) => {
                buffer.truncate(filled);
                return Ok(false);
            }
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}
