//! Acknowledgement of I/O without a resync target that has fallen silent.
//!
//! A target counts as a copy only after its `Join`, which follows all earlier changes on its connection and fails if
//! one of them did. If the session ends first, the resync compares their regions again.

use bytes::Bytes;

use super::{Output, Primary, Purpose};
use crate::regions::touched;
use crate::{Io, Tuning};

/// The fraction of `silent_ms` after which I/O no longer waits for a target.
const SILENCE_DIVISOR: u64 = 60;
/// The most that a target may lack. It is queued on the connection.
const TRAILING_BYTES_MAX: u64 = 16 << 20;
/// The least that a request counts for, which limits their number.
const REQUEST_BYTES_MIN: u64 = 4096;

impl Primary {
    pub(super) fn leave_silent_targets_behind(&mut self) {
        let Tuning {
            silent_ms,
            region_bytes,
            ..
        } = self.tuning;
        // A slow link could never catch up with the device.
        let mut silent = self.select(|member| {
            let is_target = !member.complete && (!member.joining || mutated!("trail-joining"));
            is_target && member.unanswered > 0 && !member.is_slow
        });
        silent.retain(|index| self.is_due(self.members[*index].heard_ms + silent_ms / SILENCE_DIVISOR));
        if silent.is_empty() {
            return;
        }
        let mut trailing_bytes = 0;
        for call in self.calls.values_mut() {
            match &call.purpose {
                Purpose::Trailing { bytes, .. } => trailing_bytes += bytes,
                Purpose::Device { tag, io } if call.waiting.iter().all(|member| silent.contains(member)) => {
                    let bytes = match io {
                        Io::Write { data, .. } => REQUEST_BYTES_MIN.max(data.len() as u64),
                        _ => REQUEST_BYTES_MIN,
                    };
                    trailing_bytes += bytes;
                    if trailing_bytes > TRAILING_BYTES_MAX {
                        return;
                    }
                    self.outputs.push(Output::Done {
                        tag: *tag,
                        result: Ok(Bytes::new()),
                    });
                    let regions = io
                        .changes()
                        .map_or(0..0, |(offset, length)| touched(offset, length, region_bytes));
                    call.purpose = Purpose::Trailing { regions, bytes };
                }
                _ => {}
            }
        }
    }
}
