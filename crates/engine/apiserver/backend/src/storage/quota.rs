//! The store quota. Every replica holds the whole store in memory.
//!
//! Controllers and kubelets write on behalf of a namespace's users, so the quota applies to them too, a little later.
//! Above the quota there is a reserve for small namespaces, so that the one that filled the store does not stop them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use engenho_apimachinery::storage_key;
use engenho_store::{KeyRange, RangeRequest, Store};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::status::Status;

/// Growth of one status or binding that is always accepted, so that pods start and stop in a full store.
const STATUS_BYTES_MAX: u64 = 16 << 10;
/// Interval between two scans of a full store.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// The size of keys and values above which users can only shrink the store. Clones share the value. The default is no limit.
#[derive(Debug, Clone, Default)]
pub struct StoreQuota(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    limit: AtomicU64,
    /// Bytes of the writes that were admitted and have not been applied yet.
    in_flight: AtomicU64,
    /// Computed only while the store is full.
    usage: Mutex<Option<Usage>>,
}

/// The bytes of each namespace at the last scan, plus those admitted since. Cluster-scoped objects are under "".
#[derive(Debug)]
struct Usage {
    scanned: Instant,
    namespaces: BTreeMap<String, u64>,
}

/// The class of a write to which the quota applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// Anyone who is neither an administrator nor a component.
    User,
    /// A controller or kubelet creates or changes an object.
    Component,
    /// A controller or kubelet writes a subresource, such as a status or a binding.
    Status,
}

/// Counts an admitted write as stored until it is dropped.
pub(super) struct Reservation<'a>(&'a AtomicU64, u64);

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

impl StoreQuota {
    /// Sets the limit in bytes. Zero is no limit.
    pub fn set(&self, bytes: u64) {
        self.0.limit.store(bytes, Ordering::Relaxed);
    }

    /// Returns the limit in bytes, if there is one.
    pub fn get(&self) -> Option<u64> {
        Some(self.0.limit.load(Ordering::Relaxed)).filter(|limit| *limit > 0)
    }

    /// Admits a write of `written` bytes to `key`, or returns a 507. `replaced` returns the size of the stored object,
    /// and is called only if the store is nearly full.
    pub(super) fn admit(
        &self,
        store: &Store,
        writer: Writer,
        key: &str,
        written: u64,
        replaced: impl FnOnce() -> Result<Option<usize>, Status>,
    ) -> Result<Reservation<'_>, Status> {
        let stored = store.live_bytes() + self.0.in_flight.fetch_add(written, Ordering::Relaxed);
        let reservation = Reservation(&self.0.in_flight, written);
        let Some(quota) = self.get().filter(|quota| stored + written > *quota) else {
            return Ok(reservation);
        };
        let replaced = replaced()?;
        let growth = written.saturating_sub(replaced.unwrap_or(0) as u64);
        let (total, ceiling) = (stored + growth, quota.saturating_add(quota / 2));
        let is_admitted = match (writer, replaced) {
            _ if growth == 0 => true,
            (Writer::User, _) => total <= quota,
            (Writer::Component, None) => total <= quota.saturating_add(quota / 8),
            (Writer::Component, Some(_)) => total <= quota.saturating_add(quota / 4),
            (Writer::Status, _) => total <= quota.saturating_add(quota / 4) || growth <= STATUS_BYTES_MAX,
        };
        if is_admitted {
            return Ok(reservation);
        }
        let mut usage = self.0.usage.lock();
        usage.take_if(|usage| usage.scanned.elapsed() >= SCAN_INTERVAL);
        let namespaces = match &mut *usage {
            Some(usage) => &mut usage.namespaces,
            None => &mut usage.insert(Usage::scan(store)?).namespaces,
        };
        // A namespace counts for no more than the quota, so that it cannot use up the reserve.
        let excess = namespaces.values().max().map_or(0, |most| most.saturating_sub(quota));
        let own = namespaces.entry(namespace_of(key).to_owned()).or_default();
        if *own + growth > quota / 16 || total.saturating_sub(excess) > ceiling {
            return Err(Status::store_full(quota));
        }
        *own += growth;
        Ok(reservation)
    }
}

impl Usage {
    fn scan(store: &Store) -> Result<Self, Status> {
        let all = store.range(&RangeRequest::new(KeyRange::prefix(storage_key::ROOT)));
        let all = all.map_err(|error| Status::unavailable(&error.to_string()))?.kvs;
        let mut namespaces = BTreeMap::<&str, u64>::new();
        for kv in &all {
            let namespace = std::str::from_utf8(&kv.key).map_or("", namespace_of);
            *namespaces.entry(namespace).or_default() += (kv.key.len() + kv.value.len()) as u64;
        }
        let namespaces = namespaces.into_iter().map(|(name, bytes)| (name.to_owned(), bytes));
        Ok(Self {
            scanned: Instant::now(),
            namespaces: namespaces.collect(),
        })
    }
}

/// Returns the namespace in `/registry/GROUP/PLURAL/[NAMESPACE/]NAME`, or "".
fn namespace_of(key: &str) -> &str {
    let rest = key.splitn(5, '/').nth(4).unwrap_or_default();
    rest.split_once('/').map_or("", |(namespace, _)| namespace)
}
