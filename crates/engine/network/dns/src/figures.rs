//! How much is asked, and how it is answered.

use std::sync::atomic::{AtomicU64, Ordering};

use hickory_server::proto::op::ResponseCode;

/// Counts since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Figures {
    /// Answers with records, or that there are none of the type.
    pub no_error: u64,
    /// Names that don't exist.
    pub no_name: u64,
    /// Failures, mostly of the resolvers of the machine.
    pub server_failure: u64,
    /// Refused requests, such as for a transfer of the zone.
    pub refused: u64,
    /// All else, such as requests that cannot be understood.
    pub other: u64,
    /// Questions that were passed on to resolvers.
    pub forwarded: u64,
    /// Those that none of them answered.
    pub forward_failures: u64,
    /// Questions about other names that were answered from memory.
    pub cache_hits: u64,
}

/// Where they are counted.
#[derive(Debug, Default)]
pub struct Counters {
    no_error: AtomicU64,
    no_name: AtomicU64,
    server_failure: AtomicU64,
    refused: AtomicU64,
    other: AtomicU64,
    pub(crate) forwarded: AtomicU64,
    pub(crate) forward_failures: AtomicU64,
    pub(crate) cache_hits: AtomicU64,
}

/// One more.
pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Counters {
    pub(crate) fn answered(&self, code: ResponseCode) {
        count(match code {
            ResponseCode::NoError => &self.no_error,
            ResponseCode::NXDomain => &self.no_name,
            ResponseCode::ServFail => &self.server_failure,
            ResponseCode::Refused => &self.refused,
            _ => &self.other,
        });
    }

    /// What they say now.
    pub fn read(&self) -> Figures {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Figures {
            no_error: read(&self.no_error),
            no_name: read(&self.no_name),
            server_failure: read(&self.server_failure),
            refused: read(&self.refused),
            other: read(&self.other),
            forwarded: read(&self.forwarded),
            forward_failures: read(&self.forward_failures),
            cache_hits: read(&self.cache_hits),
        }
    }
}
