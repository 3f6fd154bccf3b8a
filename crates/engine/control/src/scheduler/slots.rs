//! The limit on binding cycles and failure handlers that write at the same time.
//!
//! A pod that waits for a volume or a device holds no slot, or such pods could stop all scheduling. They are assumed on
//! their nodes, so the nodes' capacity bounds their number.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Number of slots. More would only queue behind the Raft log.
pub(super) const IN_FLIGHT_MAX: usize = 256;

/// A task's share of the limit. Dropping it frees the slot.
pub(super) struct Slot {
    slots: Arc<Semaphore>,
    permit: Option<OwnedSemaphorePermit>,
}

impl Slot {
    /// Waits for a free slot.
    pub(super) async fn acquire(slots: &Arc<Semaphore>) -> Self {
        let mut slot = Self {
            slots: Arc::clone(slots),
            permit: None,
        };
        slot.reacquire().await;
        slot
    }

    /// Frees the slot before a long wait.
    pub(super) fn release(&mut self) {
        self.permit = None;
    }

    /// Waits for a slot again if this one was released.
    pub(super) async fn reacquire(&mut self) {
        if self.permit.is_none() {
            // The semaphore is never closed.
            self.permit = Arc::clone(&self.slots).acquire_owned().await.ok();
        }
    }
}
