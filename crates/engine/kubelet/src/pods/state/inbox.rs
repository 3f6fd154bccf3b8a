//! The receiving side of a pod worker's updates and wake-ups, and the rules for interrupting long operations.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::TerminationState;
use crate::clock;
use crate::pods::update::{PodUpdate, Wakeup};

/// The pod updates that interrupt a long operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InterruptOn {
    /// Any change of the pod spec, and the start of termination.
    SpecChange,
    /// The start of termination or suspension.
    Termination,
    /// A shorter grace period.
    ShorterGrace,
}

/// An event that a pod worker receives during a long operation.
pub(crate) enum Received {
    /// The kubelet is stopping.
    Stop,
    /// A pod update. It counts as read until [`Inbox::mark_unread`].
    Update,
    /// A wake-up from the PLEG, the prober or a freed resource.
    Wakeup,
}

/// Receives everything that wakes one pod worker.
pub(crate) struct Inbox {
    updates: watch::Receiver<PodUpdate>,
    wakeup: Arc<Wakeup>,
    stop: CancellationToken,
}

impl Inbox {
    pub(crate) fn new(updates: watch::Receiver<PodUpdate>, wakeup: Arc<Wakeup>, stop: CancellationToken) -> Self {
        Self { updates, wakeup, stop }
    }

    pub(crate) fn wakeup(&self) -> &Wakeup {
        &self.wakeup
    }

    /// Returns true if there is an unread update.
    pub(crate) fn has_update(&self) -> bool {
        self.updates.has_changed().unwrap_or(false)
    }

    /// Returns the latest update and marks it as read.
    pub(crate) fn take_update(&mut self) -> PodUpdate {
        self.updates.borrow_and_update().clone()
    }

    /// Returns the latest update without marking it as read.
    pub(crate) fn peek_update(&self) -> PodUpdate {
        self.updates.borrow().clone()
    }

    /// Makes the next sync apply the latest update.
    pub(crate) fn mark_unread(&mut self) {
        self.updates.mark_changed();
    }

    /// Returns true if the pod has been removed from its source, even if that update is unread.
    pub(crate) fn is_removed(&self) -> bool {
        self.updates.borrow().is_removed
    }

    /// Returns the grace period of the pod's suspension, if that is requested.
    pub(crate) fn suspend_grace_s(&self) -> Option<u32> {
        self.updates.borrow().suspend_grace_s
    }

    /// Returns true if the latest update interrupts an operation. `desired` is the pod that the worker has adopted.
    pub(crate) fn interrupts(&self, on: InterruptOn, desired: &Pod, termination: &TerminationState) -> bool {
        let update = self.updates.borrow();
        let must_stop = update.requires_termination() || update.suspend_grace_s.is_some();
        let begins_termination = must_stop && !termination.is_terminating();
        match on {
            InterruptOn::SpecChange => {
                begins_termination || update.pod.metadata.generation != desired.metadata.generation
            }
            InterruptOn::Termination => begins_termination,
            InterruptOn::ShorterGrace => termination.is_shortened_by(&update.pod, update.termination.as_ref()),
        }
    }

    /// Waits for the next event. Cancel-safe.
    pub(crate) async fn receive(&mut self) -> Received {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => Received::Stop,
            Ok(()) = self.updates.changed() => Received::Update,
            () = self.wakeup.notify.notified() => Received::Wakeup,
        }
    }

    /// Waits for an event or until `until_ms`, and leaves updates unread. Returns true if the time was reached.
    pub(crate) async fn wait(&mut self, until_ms: u64) -> bool {
        tokio::select! {
            () = self.stop.cancelled() => false,
            changed = self.updates.changed() => {
                // Without a sender there will be no more updates.
                if changed.is_err() {
                    self.stop.cancelled().await;
                }
                self.updates.mark_changed();
                false
            }
            () = self.wakeup.notify.notified() => false,
            () = clock::until(until_ms) => true,
        }
    }
}
