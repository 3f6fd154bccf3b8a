//! The operating system's clock and randomness.

use revoada_core::env::{Clock, Entropy};

/// The system's wall clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsClock;

impl Clock for OsClock {
    fn unix_ms(&self) -> u64 {
        foundation::clock::now_ms()
    }
}

/// The system's random bytes.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsEntropy;

impl Entropy for OsEntropy {
    fn fill(&self, out: &mut [u8]) {
        // The random source does not fail after its first success, and the member key was generated with it at startup.
        getrandom::fill(out).expect("the system's random source failed after it had worked");
    }
}
