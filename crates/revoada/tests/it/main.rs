//! Tests of members over real QUIC on loopback, with a small replicated list instead of the engine.

mod accidents;
mod cluster;
mod harness;
mod muted_gossip;
mod reachable;
mod slow_disk;
mod slow_links;
mod strangers;
