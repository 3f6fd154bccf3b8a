//! The model of a disk with a write cache: the values that each block may hold, judged only by what devices saw.

/// The largest size of the volume.
pub(crate) const BLOCKS_MAX: usize = 64;

/// A device's place in the order of attachments: its first epoch, and a serial number.
pub(crate) type Writer = (u64, u32);
/// A device that attaches after all others.
pub(crate) const FUTURE: Writer = (u64::MAX, 0);
/// A moment after all others.
pub(crate) const NEVER: u32 = u32::MAX;

#[derive(Clone)]
struct Version {
    writer: Writer,
    value: u32,
    submitted: u32,
    acknowledged: u32,
    flushed: u32,
}

/// Moments are values of a counter.
pub(crate) struct History {
    blocks: Vec<Vec<Version>>,
    moment: u32,
}

impl History {
    pub(crate) fn new(content: &[u32]) -> Self {
        let first = |block| Version {
            writer: (0, 0),
            value: content.get(block).copied().unwrap_or(0),
            submitted: 0,
            acknowledged: 0,
            flushed: 0,
        };
        Self {
            blocks: (0..BLOCKS_MAX).map(|block| vec![first(block)]).collect(),
            moment: 0,
        }
    }

    pub(crate) fn next_moment(&mut self) -> u32 {
        self.moment += 1;
        self.moment
    }

    pub(crate) fn submit(&mut self, writer: Writer, block: usize, value: u32, submitted: u32) {
        let versions = &mut self.blocks[block];
        let place = versions.partition_point(|version| version.writer <= writer);
        versions.insert(
            place,
            Version {
                writer,
                value,
                submitted,
                acknowledged: NEVER,
                flushed: NEVER,
            },
        );
    }

    pub(crate) fn acknowledge(&mut self, block: usize, submitted: u32) {
        let now = self.next_moment();
        if let Some(version) = self.blocks[block]
            .iter_mut()
            .rfind(|version| version.submitted == submitted)
        {
            version.acknowledged = now;
        }
    }

    /// Notes the success of a flush, which covers the writes acknowledged before it was submitted.
    pub(crate) fn flush(&mut self, writer: Writer, submitted: u32) {
        let now = self.next_moment();
        for versions in &mut self.blocks {
            let mut recent = versions.iter_mut().rev().take_while(|version| version.writer >= writer);
            if let Some(version) = recent.find(|version| version.writer == writer && version.acknowledged < submitted) {
                version.flushed = version.flushed.min(now);
            }
        }
    }

    /// Withdraws all promises, as when the operator accepts an older copy.
    pub(crate) fn accept_loss(&mut self) {
        self.blocks
            .iter_mut()
            .flatten()
            .for_each(|version| version.flushed = NEVER);
    }

    /// Returns true if the reader may find the value, given the flushes that succeeded before the moment.
    pub(crate) fn allows(&self, reader: Writer, block: usize, value: u32, moment: u32) -> bool {
        let mut versions = self.blocks[block]
            .iter()
            .rev()
            .filter(|version| version.writer <= reader);
        let binds =
            |version: &Version| version.flushed < moment || (version.writer == reader && version.acknowledged < NEVER);
        versions
            .find(|version| version.value == value || binds(version))
            .is_some_and(|version| version.value == value)
    }

    /// Returns a block of an image that lacks a write flushed before the moment.
    pub(crate) fn stale_block(&self, content: &[u32], moment: u32) -> Option<usize> {
        (0..BLOCKS_MAX).find(|block| !self.allows(FUTURE, *block, content.get(*block).copied().unwrap_or(0), moment))
    }
}
