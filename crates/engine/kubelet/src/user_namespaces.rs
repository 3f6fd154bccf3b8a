//! Allocation of host UID and GID ranges to pods with a user namespace (`hostUsers: false`).

use std::collections::BTreeMap;

use engenho_podspec::IdRange;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;

/// The allocated ranges by pod UID. They never overlap.
#[derive(Default)]
pub(crate) struct UserNamespaces(Mutex<BTreeMap<String, IdRange>>);

impl UserNamespaces {
    /// Returns the pod's range, allocating it on first use. Returns `None` if the pod needs none or no range is free.
    pub(crate) fn allocate(&self, pod: &Pod) -> Option<IdRange> {
        let is_wanted = pod.spec.as_ref().is_some_and(|spec| spec.host_users == Some(false));
        if !is_wanted {
            return None;
        }
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let mut ranges = self.0.lock();
        if let Some(range) = ranges.get(&uid) {
            return Some(*range);
        }
        let taken: Vec<IdRange> = ranges.values().copied().collect();
        let range = IdRange::free(&taken)?;
        ranges.insert(uid, range);
        Some(range)
    }

    /// Returns the range that is allocated to a pod, if any.
    pub(crate) fn get(&self, uid: &str) -> Option<IdRange> {
        self.0.lock().get(uid).copied()
    }

    /// Restores a pod's range from its checkpoint.
    pub(crate) fn restore(&self, uid: &str, range: IdRange) {
        self.0.lock().insert(uid.to_owned(), range);
    }

    /// Frees the range of a removed pod.
    pub(crate) fn release(&self, uid: &str) {
        self.0.lock().remove(uid);
    }
}
