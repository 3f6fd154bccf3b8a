//! WAL statistics.

use std::time::Duration;

/// Number of buckets of [`LogStats::batch_sizes`].
pub const BATCH_BUCKETS: usize = 12;
/// Number of buckets of [`LogStats::fsync_durations`].
pub const FSYNC_BUCKETS: usize = 15;

/// Counters since the log was opened, and its current size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Entries made durable.
    pub entries_appended: u64,
    /// Frames written, one per batch and one per new segment.
    pub frames: u64,
    /// Fsyncs of segment files.
    pub fsyncs: u64,
    /// Bytes written, including frame headers but not preallocation.
    pub bytes_written: u64,
    /// Total time spent in batch fsyncs.
    pub fsync_total: Duration,
    /// Duration of the longest batch fsync.
    pub fsync_max: Duration,
    /// Histogram of batch fsyncs: bucket `i` counts those of up to `2^i` ms, and the last bucket counts all longer ones.
    pub fsync_durations: [u64; FSYNC_BUCKETS],
    /// Histogram of operations per frame: bucket `i` counts frames with up to `2^i` operations, and the last bucket
    /// counts all larger ones.
    pub batch_sizes: [u64; BATCH_BUCKETS],
    /// Segment files.
    pub segments: usize,
    /// Number of readable entries.
    pub entries: u64,
    /// Bytes queued for the writer.
    pub queued_bytes: usize,
    /// Bytes of cached entries.
    pub cached_bytes: usize,
}

impl LogStats {
    pub(crate) fn count_fsync(&mut self, took: Duration) {
        let bucket = took.as_micros().div_ceil(1_000).next_power_of_two().trailing_zeros() as usize;
        self.fsync_durations[bucket.min(FSYNC_BUCKETS - 1)] += 1;
        self.fsyncs += 1;
        self.fsync_total += took;
        self.fsync_max = self.fsync_max.max(took);
    }

    pub(crate) fn count_batch(&mut self, calls: usize) {
        let bucket = calls.max(1).next_power_of_two().trailing_zeros() as usize;
        self.batch_sizes[bucket.min(BATCH_BUCKETS - 1)] += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_sizes_are_counted_in_power_of_two_buckets() {
        let mut stats = LogStats::default();
        for calls in [1, 2, 3, 4, 5, 1024, 1025, 1_000_000] {
            stats.count_batch(calls);
        }
        assert_eq!(stats.batch_sizes, [1, 1, 2, 1, 0, 0, 0, 0, 0, 0, 1, 2]);
    }

    #[test]
    fn fsyncs_are_counted_in_the_first_bucket_that_holds_them() {
        let mut stats = LogStats::default();
        for micros in [0, 1_000, 1_001, 500_000, 8_192_000, 8_192_001, 90_000_000] {
            stats.count_fsync(Duration::from_micros(micros));
        }
        assert_eq!(stats.fsync_durations, [2, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 2]);
    }
}
