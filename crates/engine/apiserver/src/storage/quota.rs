//! The store quota. Every replica holds the whole store in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engenho_authz::Identity;

use crate::protocol::request::RequestInfo;

/// The size of keys and values above which users can only shrink the store. Clones share the value. The default is no limit.
#[derive(Debug, Clone, Default)]
pub struct StoreQuota(Arc<AtomicU64>);

impl StoreQuota {
    /// Sets the limit in bytes. Zero is no limit.
    pub fn set(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    /// Returns the limit, if a store of `bytes` is over it and it applies to the request.
    ///
    /// Administrators, kubelets and controllers are exempt, and so are deletions, which first add a timestamp.
    pub(crate) fn exceeded(&self, bytes: u64, user: &Identity, info: &RequestInfo) -> Option<u64> {
        let limit = Some(self.0.load(Ordering::Relaxed)).filter(|limit| *limit > 0 && bytes > *limit)?;
        let is_exempt = ["system:masters", "system:nodes"]
            .iter()
            .any(|group| user.in_group(group))
            || ["system:engenho:", "system:kube-", "system:serviceaccount:kube-system:"]
                .iter()
                .any(|prefix| user.user.starts_with(prefix))
            || info.verb.starts_with("delete")
            || info.subresource == "eviction";
        (!is_exempt).then_some(limit)
    }
}
