//! Sync statistics of the proxy, for metrics.

use std::time::Duration;

use parking_lot::Mutex;

/// Sync statistics of one nftables table since startup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TableStats {
    /// Number of transactions that changed the table.
    pub transactions: u64,
    /// Number of failed syncs. They are retried.
    pub failures: u64,
    /// Duration of the last transaction.
    pub last: Duration,
    /// Total duration of all transactions.
    pub total: Duration,
    /// Number of chains in the table.
    pub chains: usize,
    /// Number of set and map elements, excluding dynamic sets.
    pub elements: usize,
}

/// Statistics of a node's proxy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProxyStats {
    pub service_table: TableStats,
    pub policy_table: TableStats,
    /// Number of Services with a cluster IP.
    pub services: usize,
    /// Number of stale UDP conntrack entries deleted.
    pub forgotten_flows: u64,
    /// Number of NetworkPolicies in the cluster.
    pub policies: usize,
    /// Number of local pods that a NetworkPolicy isolates.
    pub isolated_pods: usize,
}

/// Statistics that several tasks update.
#[derive(Debug, Default)]
pub(crate) struct SharedStats(Mutex<ProxyStats>);

impl SharedStats {
    pub(crate) fn read(&self) -> ProxyStats {
        *self.0.lock()
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut ProxyStats)) {
        change(&mut self.0.lock());
    }
}

impl TableStats {
    /// Records a sync attempt.
    pub(crate) fn note(&mut self, done: bool, took: Duration) {
        if done {
            self.transactions += 1;
            self.last = took;
            self.total += took;
        } else {
            self.failures += 1;
        }
    }
}
