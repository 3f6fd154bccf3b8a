//! The choice of the writers to stop when a disk runs out of inodes. No I/O.
//!
//! A request entitles to the same part of the inodes as of the bytes. Most claims use few of theirs, so none are kept
//! for them, and a writer may exceed its part until the disk has few left.

use super::plan::main_writers;

/// The growth below which a writer does not count as creating files.
const GROWTH_MIN: u64 = 100;

/// One reading of a disk's inodes. All are 0 if its file system has no limit.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Inodes {
    pub total: u64,
    pub free: u64,
    /// The kubelet's eviction threshold, or 0 if the kubelet does not use the disk.
    pub threshold: u64,
    /// The disk's bytes for each inode.
    pub bytes_each: u64,
}

/// The files of one writer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Files {
    /// The space for which it is never stopped.
    pub share_bytes: u64,
    pub count: u64,
    /// The growth since the disk last had plenty. It is 0 for a writer that cannot be stopped.
    pub growth: u64,
}

impl Inodes {
    /// Returns the inodes that a writer may take between crossing the line and being stopped.
    fn lead(self) -> u64 {
        (self.total / 8).min(100_000)
    }

    fn line(self) -> u64 {
        (self.total / 20).max(self.threshold) + self.lead()
    }

    /// Returns the smallest change that is worth a measurement.
    pub(crate) fn step(self) -> u64 {
        (self.lead() / 16).max(1)
    }

    /// Returns the number of files that can be created before a writer may have to be stopped.
    pub(crate) fn room(self) -> u64 {
        match self.total {
            0 => u64::MAX,
            _ => self.free.saturating_sub(self.line()),
        }
    }

    /// Returns whether the line is far enough for a slow walk to show a writer's growth before it is reached.
    pub(crate) fn has_plenty(self) -> bool {
        self.room() > 2 * self.lead()
    }

    fn is_barred(self, files: &Files, margin: u64) -> bool {
        self.room() <= margin && files.count.saturating_mul(self.bytes_each) > files.share_bytes
    }

    /// Returns the indexes of the writers to stop.
    pub(crate) fn choose(self, writers: &[Files]) -> Vec<usize> {
        let barred = writers.iter().enumerate().filter(|(_, files)| self.is_barred(files, 0));
        let growths = barred.map(|(index, files)| (index, files.growth));
        main_writers(Vec::from_iter(growths), GROWTH_MIN)
    }

    /// Returns whether a stopped claim may write again.
    pub(crate) fn may_resume(self, files: &Files) -> bool {
        !self.is_barred(files, self.lead() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writer_beyond_its_part_is_stopped_only_when_few_inodes_are_left() {
        let disk = |total, free| Inodes {
            total,
            free,
            threshold: 0,
            bytes_each: 10,
        };
        let files = |share_bytes, count, growth| Files {
            share_bytes,
            count,
            growth,
        };
        let writers = [files(100, 40_000, 500), files(400_000, 20_000, 900), files(0, 6000, 3)];
        assert!(disk(80_000, 14_001).choose(&writers).is_empty());
        assert_eq!(disk(80_000, 14_000).choose(&writers), [0]);
        assert!(disk(0, 0).choose(&writers).is_empty());
        let resumes = [19_000, 19_001].map(|free| disk(80_000, free).may_resume(&writers[0]));
        assert_eq!(resumes, [false, true]);
    }
}
