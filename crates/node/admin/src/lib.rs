//! The admin API, through which the CLI talks to the member on the same host: types, client and server.
//!
//! The protocol is HTTP/1.1 with JSON over the Unix socket `DATA_DIR/engenho.sock` (mode 0600, in a directory of mode
//! 0700). Only root and the user that runs the member may connect. [`remote`] offers most of it under RBAC.
//!
//! Each call is one request type that implements [`Call`]. [`Client::call`] sends any of them, and a [`Router`] holds
//! the handlers.

pub mod access;
pub mod api;
mod call;
mod caller;
pub mod chain;
mod client;
pub mod findings;
pub mod images;
pub mod keys;
pub mod kubernetes;
pub mod release;
pub mod remote;
pub mod replicas;
mod router;
mod server;
pub mod snapshot;
mod socket;

pub use call::{Call, REQUEST_BYTES_MAX, Reach, Route, Timeout};
pub use caller::caller;
pub use client::{Client, ClientError, Target};
pub use router::{Handler, Handlers, Router};
pub use server::{ServeError, serve, serve_waiting};
pub use socket::{SOCKET_NAME, is_answered};
