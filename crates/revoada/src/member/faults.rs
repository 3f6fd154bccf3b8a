//! Findings that last until the member restarts: a halt, its departure, and a fork in the chain.

use std::sync::Arc;

use revoada_core::chain::SplitBrainProof;
use tokio::sync::watch;

use super::Departure;

#[derive(Default)]
pub(crate) struct Faults {
    /// The reason why this member can no longer take part in the cluster.
    pub(super) halted: watch::Sender<Option<String>>,
    /// Set once this member knows that it is no longer admitted.
    pub(super) departure: watch::Sender<Option<Departure>>,
    /// The proof of a fork in the chain, once there is one.
    pub(super) fork: watch::Sender<Option<Arc<SplitBrainProof>>>,
}

impl Faults {
    pub(super) fn is_halted(&self) -> bool {
        self.halted.borrow().is_some()
    }

    /// Sets the halt reason. Returns false, and keeps the earlier reason, if the member has already halted.
    pub(super) fn set_halted(&self, reason: String) -> bool {
        self.halted
            .send_if_modified(|halted| halted.is_none() && halted.replace(reason).is_none())
    }
}
