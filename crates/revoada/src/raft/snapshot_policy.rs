//! Snapshot policy: picks the same log indexes on all replicas, so that they have identical snapshot files to serve.
//!
//! An index divisible by 2^n ends a run of 2^n entries. A snapshot is due at an index whose longest such run is large
//! enough. A replica that started within the run, or whose last snapshot has another size, may decide differently; it
//! is aligned again at the end of a longer run.

/// Number of entries, or their total size, after which a snapshot of a small state is due.
pub(super) const SNAPSHOT_AFTER_ENTRIES: u64 = 4_096;
const SNAPSHOT_AFTER_BYTES: u64 = 64 << 20;
/// A larger state waits until the log has grown by its size divided by this number, so that snapshot work is
/// proportional to writes and not to the state's size (Ongaro's thesis, 5.1.2).
const SNAPSHOT_AFTER_PART: u64 = 4;
/// Minimum size counted for an entry, because even a short entry takes time to replay.
const ENTRY_BYTES_MIN: u64 = 512;

/// Tracks log growth since the replica opened.
#[derive(Default)]
pub(super) struct SnapshotTrigger {
    bytes: u64,
    /// For each n, the value of `bytes` at the last index divisible by 2^n.
    marks: [u64; 32],
}

impl SnapshotTrigger {
    /// Counts an entry, and returns true if a snapshot is due after it.
    pub(crate) fn is_due(&mut self, index: u64, entry_bytes: u64, snapshot_bytes: impl FnOnce() -> u64) -> bool {
        self.bytes += entry_bytes.max(ENTRY_BYTES_MIN);
        let n = (index.max(1).trailing_zeros() as usize).min(self.marks.len() - 1);
        let stretch_bytes = self.bytes - self.marks[n];
        self.marks[..=n].fill(self.bytes);
        (1 << n >= SNAPSHOT_AFTER_ENTRIES || stretch_bytes >= SNAPSHOT_AFTER_BYTES)
            && stretch_bytes >= snapshot_bytes() / SNAPSHOT_AFTER_PART
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn points(entries: std::ops::Range<u64>, entry_bytes: u64, snapshot_bytes: u64) -> Vec<u64> {
        let mut growth = SnapshotTrigger::default();
        entries
            .filter(|index| growth.is_due(*index, entry_bytes, || snapshot_bytes))
            .collect()
    }

    #[test]
    fn large_states_are_written_less_often() {
        assert_eq!(points(0..9_000, 100, 1 << 20), [4_096, 8_192]);
        assert_eq!(points(0..150, 1 << 20, 1 << 20), [64, 128]);
        assert_eq!(points(0..600, 1 << 20, 1 << 30), [256, 512]);
    }

    #[test]
    fn late_replica_converges_on_the_same_snapshot_indexes() {
        let all = points(0..5_000, 900_000, 1 << 30);
        for first in [1, 300, 511, 513, 2_000] {
            let later = points(first..5_000, 900_000, 1 << 30);
            assert!(later.len() > 3 && all.ends_with(&later), "{later:?}");
        }
    }
}
