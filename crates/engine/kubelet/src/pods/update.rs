//! Inputs of a pod worker: pod updates and wake-ups.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engenho_podspec::AdmissionError;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::Notify;

use super::plan::Termination;
use crate::pod_cache::is_terminal;

/// The desired state of a pod. A newer update replaces one that the worker has not read yet.
#[derive(Debug, Clone)]
pub(crate) struct PodUpdate {
    /// The pod from the API server or from its manifest.
    pub pod: Arc<Pod>,
    /// Set if the kubelet terminates the pod: for eviction, preemption or node shutdown.
    pub termination: Option<Termination>,
    /// Set if the containers must stop within this many seconds, and stay stopped until the kubelet starts again.
    pub suspend_grace_s: Option<u32>,
    /// True if the pod was removed from its source, so that everything of it must be cleaned up.
    pub is_removed: bool,
    /// Set if the pod failed admission.
    pub rejection: Option<AdmissionError>,
}

impl PodUpdate {
    /// Returns true if the pod must terminate: it is evicted, deleted, removed or already in a terminal phase.
    pub(crate) fn requires_termination(&self) -> bool {
        self.termination.is_some()
            || self.is_removed
            || self.pod.metadata.deletion_timestamp.is_some()
            || is_terminal(&self.pod)
    }
}

/// Wakes a pod worker, and records the reason.
#[derive(Debug, Default)]
pub(crate) struct Wakeup {
    /// The prober notifies this directly, without a reason.
    pub notify: Arc<Notify>,
    has_runtime_changed: AtomicBool,
    is_capacity_freed: AtomicBool,
    is_suspended: AtomicBool,
    remount: parking_lot::Mutex<Option<String>>,
    /// Notified when the worker has evaluated its deferred resize after [`Wakeup::capacity_freed`].
    pub resize_evaluated: Notify,
}

impl Wakeup {
    /// Returns the CSI driver whose volumes must be mounted anew.
    pub(crate) fn remount(&self) -> Option<String> {
        self.remount.lock().clone()
    }

    /// Requests a remount, or records that it is done.
    pub(crate) fn set_remount(&self, driver: Option<&str>) {
        *self.remount.lock() = driver.map(str::to_owned);
        self.notify.notify_one();
    }

    /// Records that the worker has suspended its pod.
    pub(crate) fn mark_suspended(&self) {
        self.is_suspended.store(true, Ordering::Release);
    }

    /// Returns true after [`Wakeup::mark_suspended`].
    pub(crate) fn is_suspended(&self) -> bool {
        self.is_suspended.load(Ordering::Acquire)
    }

    /// Signals that the pod's sandboxes or containers changed.
    pub(crate) fn runtime_changed(&self) {
        self.has_runtime_changed.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    /// Signals that another pod freed resources, so that a deferred resize is retried.
    pub(crate) fn capacity_freed(&self) {
        self.is_capacity_freed.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    /// Returns and clears the flag set by [`Wakeup::runtime_changed`].
    pub(crate) fn take_runtime_changed(&self) -> bool {
        self.has_runtime_changed.swap(false, Ordering::AcqRel)
    }

    /// Returns and clears the flag set by [`Wakeup::capacity_freed`].
    pub(crate) fn take_capacity_freed(&self) -> bool {
        self.is_capacity_freed.swap(false, Ordering::AcqRel)
    }
}
