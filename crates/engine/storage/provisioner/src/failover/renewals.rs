//! The renewals of volumes' leases through the quorum, timed by this leader's monotonic clock.

use std::collections::BTreeMap;

use engenho_replication::Grants;
use engenho_volume_api::Volume;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) struct Renewals {
    started: Instant,
    by_volume: Mutex<BTreeMap<String, Grants>>,
}

impl Renewals {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            by_volume: Mutex::default(),
        }
    }

    /// Returns the milliseconds until the last renewal in this version of a volume has run out.
    pub(crate) fn observe(&self, volume: &Volume) -> u64 {
        let holder = volume.spec.record.as_ref().and_then(|record| record.lease_holder());
        let renewal = holder.and_then(|node| volume.status.nodes.get(node)?.lease_renewal);
        let now_ms = self.started.elapsed().as_millis() as u64;
        let mut all = self.by_volume.lock();
        let grants = all.entry(volume.name().to_owned());
        grants.or_insert_with(|| Grants::new(now_ms)).observe(renewal, now_ms)
    }

    pub(crate) fn forget(&self, volume: &str) {
        self.by_volume.lock().remove(volume);
    }
}
