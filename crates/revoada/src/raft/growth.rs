//! After which entries a snapshot is written: the same ones on all replicas, so that they have the same file to give.
//!
//! An index that 2^n divides ends a stretch of 2^n entries. A snapshot is due where the longest such stretch is long enough.
//! A replica that started within the stretch, or whose last snapshot has another size, may decide otherwise; it is in step
//! again at the end of a longer one.

/// Entries or bytes of them after which a snapshot of a small state is due.
pub(super) const SNAPSHOT_AFTER_ENTRIES: u64 = 4_096;
const SNAPSHOT_AFTER_BYTES: u64 = 64 << 20;
/// A larger state waits until the log has grown by this part of it, so that the work of snapshots follows what is written
/// and not what is there (Ongaro's thesis, 5.1.2).
const SNAPSHOT_AFTER_PART: u64 = 4;
/// What an entry counts at least: replaying it costs time however short it is.
const ENTRY_BYTES_MIN: u64 = 512;

/// How the log has grown since the replica opened.
#[derive(Default)]
pub(super) struct Growth {
    bytes: u64,
    /// By n: `bytes` at the last index that 2^n divides.
    marks: [u64; 32],
}

impl Growth {
    /// Counts an entry, and says whether a snapshot is due after it.
    pub fn is_due(&mut self, index: u64, entry_bytes: u64, snapshot_bytes: impl FnOnce() -> u64) -> bool {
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
        let mut growth = Growth::default();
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
    fn a_replica_that_starts_later_falls_into_step() {
        let all = points(0..5_000, 900_000, 1 << 30);
        for first in [1, 300, 511, 513, 2_000] {
            let later = points(first..5_000, 900_000, 1 << 30);
            assert!(later.len() > 3 && all.ends_with(&later), "{later:?}");
        }
    }
}
