//! WAL statistics.

use std::time::Duration;

/// Number of buckets of [`LogStats::batch_sizes`].
pub const BATCH_BUCKETS: usize = 12;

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
}
