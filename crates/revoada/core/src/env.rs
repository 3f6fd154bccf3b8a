//! Injected wall clock and randomness for deterministic code.
//!
//! Production passes the operating system's; a simulation passes seeded ones. Monotonic time comes from the runtime
//! (tokio, which turmoil replaces), disks from `revoada_log::Disk` and the network from `revoada_mesh::Mesh`.

/// Wall-clock time. Used for certificates, tickets and labels; never for leases or elections.
pub trait Clock: Send + Sync + 'static {
    /// Returns the milliseconds since the Unix epoch.
    fn unix_ms(&self) -> u64;
}

/// A source of random bytes.
pub trait Entropy: Send + Sync + 'static {
    /// Fills `out` with random bytes.
    fn fill(&self, out: &mut [u8]);
}
