//! What a pod's worker is told from outside.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engenho_podspec::Refusal;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::Notify;

use super::plan::End;

/// What is wanted of a pod. Later orders replace earlier ones.
#[derive(Debug, Clone)]
pub(crate) struct Order {
    /// As the API or its manifest has it.
    pub pod: Arc<Pod>,
    /// The node ends it: for want of room, or because the machine goes down.
    pub end: Option<End>,
    /// Nobody wants it any more: nothing of it stays.
    pub is_gone: bool,
    /// The node didn't take it.
    pub refusal: Option<Refusal>,
}

/// Wakes a worker.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    /// Also given to probes, which only say that something is new.
    pub notify: Arc<Notify>,
    /// Whether the runtime has something new.
    is_stale: AtomicBool,
    /// Whether the node has more room than before.
    has_room: AtomicBool,
    /// Notified when the worker has evaluated its deferred resize after [`Signal::room`].
    pub evaluated: Notify,
}

impl Signal {
    /// The runtime has something new.
    pub fn changed(&self) {
        self.is_stale.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    /// The node has more room than before: a resize that waits for it is tried again.
    pub fn room(&self) {
        self.has_room.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    /// Whether there was more room since the last call.
    pub fn take_room(&self) -> bool {
        self.has_room.swap(false, Ordering::AcqRel)
    }

    /// Whether the runtime had something new since the last call.
    pub fn take(&self) -> bool {
        self.is_stale.swap(false, Ordering::AcqRel)
    }
}
