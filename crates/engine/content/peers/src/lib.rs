//! Peer-to-peer transfer of images between members, over iroh.
//!
//! A layer keeps its sha256 digest, and gets a BLAKE3 hash when it is first requested. It is transferred in pieces,
//! each verified against the BLAKE3 hash before it is stored or forwarded. At the end, the sha256 digest proves that
//! the hash was correct.
//!
//! Members that need a layer at the same time form a pipeline, as in chain replication, and each forwards the pieces
//! that it has. The source sends one copy, and all members finish soon after the first. docs/adr/0008-content-lines.md
//! gives the reasons.
//!
//! | module | purpose |
//! |---|---|
//! | `socket` | the iroh endpoint |
//! | `exchange` | connection pool, queries to all members |
//! | `tags` | surveys and announcements of the latest build of a tag |
//! | `copies` | queries for the copies of an image, before one is removed |
//! | `window` | congestion control |
//! | `wire` | wire protocol |
//! | `plan` | source selection for chain replication; pure |
//! | `fetch`, `serve` | client and server side of a transfer |
//! | `piece_store` | BLAKE3 trees of complete blobs and pieces of incomplete ones (iroh-blobs) |
//! | `watch_events` | distribution of large watch events, such as ConfigMaps that many nodes watch |
//! | `binary` | distribution of the engenho binary |

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod binary;
mod copies;
mod exchange;
mod fetch;
mod piece_store;
mod plan;
mod serve;
mod socket;
mod tags;
#[cfg(feature = "testing")]
pub mod testing;
mod watch_events;
mod window;
mod wire;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use binary::Binary;
pub use copies::SecondCopies;
pub use exchange::{BlobHolders, Exchange, ExchangeStats, Members, Peer};
pub use socket::Socket;
pub use watch_events::Recipients;
