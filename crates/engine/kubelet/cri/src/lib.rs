//! The Container Runtime Interface: its messages ([`v1`]), as a trait ([`Runtime`]), and over a socket ([`Client`]).
//!
//! The node agent knows only the trait. The built-in runtime implements it in the same process; [`Client`] speaks to
//! containerd, CRI-O or any other runtime that offers the interface on a Unix socket. What all of them must do alike
//! is written down in `testing` (a feature), which the tests of each runtime run. Streams of other runtimes come in the
//! frames of [`spdy`], which the node agent's own server speaks, too.

mod client;
mod runtime;
mod session;
pub mod spdy;
mod status;
mod stream;
#[cfg(feature = "testing")]
pub mod testing;
pub mod v1;

pub use client::Client;
pub use runtime::{Duplex, Events, Runtime, RuntimeError, Session, TerminalSize};
