//! Members over real QUIC on loopback, with a small replicated list in place of the engine.

mod accidents;
mod cluster;
mod harness;
mod slow_disk;
