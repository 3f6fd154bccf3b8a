//! Container Runtime Interface (CRI): its messages ([`v1`]), the [`Runtime`] trait, and a gRPC [`Client`].
//!
//! The kubelet depends only on the trait. The embedded runtime implements it in process; [`Client`] implements it for
//! containerd, CRI-O or any other runtime that serves CRI on a Unix socket. The `testing` feature holds a conformance
//! suite that the tests of every runtime run. External runtimes carry exec, attach and port-forward streams in [`spdy`]
//! frames, as does the kubelet's own server.

mod client;
mod runtime;
mod session;
pub mod spdy;
mod status;
mod stream;
#[cfg(feature = "testing")]
pub mod testing;
pub mod v1;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use client::Client;
pub use runtime::{Duplex, Events, InfoSubject, Runtime, RuntimeError, Session, TerminalSize};

/// Annotation in the `spec` of an image status: an operator imported the image under the requested name, so pods need
/// no credentials for it.
pub const IMPORTED_ANNOTATION: &str = "engenho.io/imported";
