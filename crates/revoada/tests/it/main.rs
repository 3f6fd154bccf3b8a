//! Tests of members over real QUIC on loopback, with a small replicated list instead of the engine.

mod accidents;
mod cluster;
mod harness;
mod muted_gossip;
mod reachable;
mod slow_disk;
mod slow_links;
mod strangers;

// This crate has no test binary of its own.
#[allow(dead_code, unreachable_pub)]
#[path = "../../base2histogram/src/lib.rs"]
mod base2histogram;
