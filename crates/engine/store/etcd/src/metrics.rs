//! The etcd endpoint's `/metrics`: the subset of etcd's Prometheus metrics that its tools and alerts rely on.

use prometheus::core::Collector;
use prometheus::{Gauge, TextEncoder};

use crate::replica::Replica;

impl Replica {
    /// Returns the metrics in the Prometheus text format.
    pub(crate) fn metrics(&self, has_leader: bool) -> prometheus::Result<String> {
        let stats = self.store().stats();
        let gauges = [
            (
                "etcd_server_has_leader",
                "1 if the cluster has a leader and a quorum, otherwise 0.",
                u64::from(has_leader),
            ),
            (
                "etcd_server_quota_backend_bytes",
                "Storage quota in bytes, above which the NOSPACE alarm is raised.",
                self.options.quota_bytes,
            ),
            (
                "etcd_mvcc_db_total_size_in_bytes",
                "Size of the keys and values in memory plus the history on disk, in bytes.",
                self.store().bytes(),
            ),
            (
                "etcd_debugging_mvcc_keys_total",
                "Number of keys in the store.",
                stats.keys as u64,
            ),
            (
                "etcd_debugging_mvcc_current_revision",
                "Current revision of the store.",
                stats.revision,
            ),
            (
                "etcd_debugging_mvcc_compact_revision",
                "Oldest revision that this replica can read.",
                stats.compacted,
            ),
            (
                "process_resident_memory_bytes",
                "Resident memory size in bytes.",
                resident_bytes().unwrap_or_default(),
            ),
        ];
        let mut families = Vec::with_capacity(gauges.len());
        for (name, help, value) in gauges {
            let gauge = Gauge::new(name, help)?;
            gauge.set(value as f64);
            families.extend(gauge.collect());
        }
        TextEncoder::new().encode_to_string(&families)
    }
}

/// Returns the resident set size of this process.
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"))?;
    Some(kib.trim().parse::<u64>().ok()? << 10)
}
