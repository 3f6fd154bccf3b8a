//! Assembly of a region that is damaged on every replica, from the blocks that each can still read.
//!
//! It needs only ordinary reads. A range that no replica can read is halved, down to one block.

use std::ops::Range;

use bytes::Bytes;

use super::Job;
use crate::Io;
use crate::primary::{Primary, Purpose};
use crate::wire::{Command, Reply};

/// The progress of one region.
#[derive(Clone, Hash)]
pub(super) struct Salvage {
    /// The content up to the next range.
    data: Vec<u8>,
    /// The range of the read in flight.
    reading: Option<Range<u64>>,
    /// The ranges after it, the next one last.
    ranges: Vec<Range<u64>>,
}

#[derive(Clone, Hash)]
enum Step {
    Read(Range<u64>),
    Done(Bytes),
    Failed,
}

impl Salvage {
    /// Takes the answers to the last read, and returns the next step.
    fn advance(&mut self, copies: &[&Bytes], block_bytes: u64) -> Step {
        if let Some(range) = self.reading.take() {
            let length = range.end - range.start;
            match copies {
                [] if length > block_bytes => {
                    let middle = range.start + (length / 2).next_multiple_of(block_bytes);
                    self.ranges.extend([middle..range.end, range.start..middle]);
                }
                [first, others @ ..] if first.len() as u64 == length && others.iter().all(|other| other == first) => {
                    self.data.extend_from_slice(first);
                }
                _ => return Step::Failed,
            }
        }
        self.reading = self.ranges.pop();
        match &self.reading {
            Some(range) => Step::Read(range.clone()),
            None => Step::Done(std::mem::take(&mut self.data).into()),
        }
    }
}

impl Primary {
    /// Holds back the writes to the job's region, and waits for the earlier ones, which a read could overtake.
    pub(super) fn start_salvage(&mut self, mut job: Job) {
        let start = job.region * self.tuning.region_bytes;
        let end = self.record.size_bytes.min(start + self.tuning.region_bytes);
        job.salvage = Some(Salvage {
            data: Vec::new(),
            reading: None,
            ranges: Vec::from_iter(std::iter::once(start..end)),
        });
        job.fetch_ms = self.now_ms;
        self.copies.locked.push(job.region);
        self.call(
            self.select(|member| member.complete),
            Command::Ping,
            Purpose::Fetch(job),
        );
    }

    pub(super) fn continue_salvage(&mut self, mut job: Job, mut salvage: Salvage, replies: &[(usize, Reply)]) {
        let copies = replies.iter().filter_map(|(_, reply)| match reply {
            Reply::Data(data) => Some(data),
            _ => None,
        });
        match salvage.advance(&Vec::from_iter(copies), self.tuning.block_bytes) {
            Step::Read(range) => {
                job.salvage = Some(salvage);
                let read = Io::Read {
                    offset: range.start,
                    length: range.end - range.start,
                };
                let sources = self.select(|member| member.complete);
                self.call(sources, Command::Io(read), Purpose::Fetch(job));
            }
            Step::Done(data) => {
                self.copies.unlock(job.region);
                self.copies.unrepaired.remove(job.region);
                self.copies
                    .resyncs_of(&job)
                    .for_each(|resync| resync.blocking.remove(job.region));
                self.replace(job, data);
            }
            Step::Failed => {
                self.copies.unlock(job.region);
                self.give_up(&job);
            }
        }
    }
}
