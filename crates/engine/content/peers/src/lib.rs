//! Images from member to member, over iroh.
//!
//! A layer keeps its sha256 name and gains a BLAKE3 one when somebody first asks for it. It travels in pieces, each verified
//! against the BLAKE3 hash before it is stored or sent on; at the end the sha256 proves that the hash was the right one.
//! Members that want a layer at the same time line up, and each sends on what it has got: the source sends one copy, and all
//! are done soon after the first. docs/adr/0008-content-lines.md says why.
//!
//! | module | what it does |
//! |---|---|
//! | `socket` | the iroh endpoint |
//! | `exchange` | connections, queries to all members |
//! | `window` | how much may be on its way to one member |
//! | `wire` | what members say to each other |
//! | `plan` | who gets a blob from whom; pure |
//! | `fetch`, `serve` | the two ends of a transfer |
//! | `shelf` | BLAKE3 trees of whole blobs, and pieces of those on their way (iroh-blobs) |
//! | `lines` | large manifests and ConfigMaps that many nodes watch |
//! | `binary` | the program that members run |

mod binary;
mod exchange;
mod fetch;
mod lines;
mod plan;
mod serve;
mod shelf;
mod socket;
#[cfg(feature = "testing")]
pub mod testing;
mod window;
mod wire;

pub use binary::Binary;
pub use exchange::{Exchange, Figures, Holding, Members, Peer};
pub use lines::Recipients;
pub use socket::Socket;
