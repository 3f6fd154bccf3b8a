//! The local socket: how commands on this machine speak with the member that runs here.
//!
//! HTTP/1.1 with JSON over the Unix socket `DATA_DIR/engenho.sock` (mode 0600, in a directory of mode 0700). Only the
//! owner of the process and root are answered.

pub mod access;
pub mod api;
mod caller;
mod client;
pub mod keys;
mod server;
mod socket;
mod wire;

pub use caller::caller;
pub use client::{Client, ClientError};
pub use server::{ServeError, open as open_socket, serve};
pub use socket::{SOCKET_NAME, is_answered};
