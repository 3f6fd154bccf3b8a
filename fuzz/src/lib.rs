//! Shared support for the fuzz targets: an in-memory disk, an in-process API server, and seed corpora.

#[cfg(feature = "members")]
mod disk;
mod manifests;
mod seeds;
#[cfg(feature = "server")]
mod server;

#[cfg(feature = "members")]
pub use disk::MemoryDisk;
pub use manifests::{Manifest, manifests};
pub use seeds::{ignore_parser_panics, seed_corpus};
#[cfg(feature = "server")]
pub use server::{Response, Server};
