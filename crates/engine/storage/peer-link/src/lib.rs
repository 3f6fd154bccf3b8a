//! Authenticated, encrypted connections between data paths: frames over TLS 1.3 over TCP, on plain threads.
//!
//! Both sides prove a raw Ed25519 key, so neither a CA nor a clock is involved. A link delivers its frames in order and
//! without gaps until it closes, and never reconnects. Heartbeats show that the peer's process runs, but not that its
//! disk works.

mod config;
mod error;
mod frame;
mod handshake;
mod identity;
mod link;
mod listener;
mod tls;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use config::Config;
pub use error::Error;
pub use handshake::connect;
pub use identity::{Identity, PublicKey};
pub use link::{Link, Receiver, Sender, Writer};
pub use listener::Listener;
