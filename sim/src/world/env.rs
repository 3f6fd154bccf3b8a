//! The wall clock and the source of randomness of a simulated host.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use revoada_core::env::{Clock, Entropy};

use super::host::{EPOCH_MS, Host};

/// Simulated time, with the host's skew.
pub(crate) struct SimClock {
    pub host: Arc<Host>,
}

impl Clock for SimClock {
    fn unix_ms(&self) -> u64 {
        let now = EPOCH_MS + turmoil::sim_elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64);
        now.saturating_add_signed(self.host.skew_ms.load(Ordering::Relaxed))
    }
}

/// Deterministic entropy, from the process's seeded random source.
pub(crate) struct SimEntropy;

impl Entropy for SimEntropy {
    fn fill(&self, out: &mut [u8]) {
        getrandom::fill(out).expect("the simulated source never fails");
    }
}
