//! DNS query counters, for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use hickory_server::proto::op::ResponseCode;

/// A snapshot of the counters since startup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DnsStats {
    /// NOERROR responses, with or without records.
    pub no_error: u64,
    /// NXDOMAIN responses.
    pub no_name: u64,
    /// SERVFAIL responses, mostly caused by upstream resolvers.
    pub server_failure: u64,
    /// REFUSED responses, such as to zone transfers.
    pub refused: u64,
    /// Responses with any other code, such as FORMERR.
    pub other: u64,
    /// Queries forwarded to upstream resolvers.
    pub forwarded: u64,
    /// Forwarded queries that no upstream resolver answered.
    pub forward_failures: u64,
    /// Queries for external names that were answered from the cache.
    pub cache_hits: u64,
}

/// The live counters of a DNS server.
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

/// Increments a counter.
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

    /// Returns the current values.
    pub fn read(&self) -> DnsStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        DnsStats {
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
