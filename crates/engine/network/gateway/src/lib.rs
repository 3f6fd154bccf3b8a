//! The gateway's data plane: a proxy for HTTP/1.1, HTTP/2, TLS, TCP and UDP.
//!
//! It runs in a process of its own, without root's rights, so that it keeps serving while the member restarts. The
//! member opens the sockets and sends them with the configuration. See docs/adr/0011.
//!
//! | part | path |
//! |---|---|
//! | the member's handle of the process: [`Supervisor`] | `supervisor.rs` |
//! | the messages between the two | `control.rs` |
//! | the process: privileges, control socket, draining | `process.rs` |
//! | worker threads and accept loops: [`Server`] | `server.rs` |
//! | the compiled configuration | `tables/` |
//! | the start of a connection, and TCP and TLS routes | `connection.rs` |
//! | HTTP connections, and the pools of connections to backends | `proxy/` |
//! | the stages of an HTTP request | `proxy/route/` |
//! | the choice of endpoints, by the ranks that the member sends | `attempts.rs`, `avoided.rs` |
//! | detection of dead endpoints | `liveness.rs` |
//! | the hashes of htpasswd files | `password/` |
//! | per-client queues for logins | `fairness.rs` |
//! | UDP routes | `udp.rs` |
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod access_log;
mod attempts;
mod connection;
mod control;
mod draining;
mod fairness;
mod hash;
#[cfg(test)]
mod ingress_tests;
mod limits;
mod liveness;
mod os;
mod password;
mod path;
mod process;
#[cfg(test)]
mod properties;
mod proxy;
mod proxy_protocol;
mod server;
mod shared;
mod stats;
mod supervisor;
mod tables;
mod tcp;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod tls;
mod udp;
mod unverified;
mod usage;

pub use self::process::{COMMAND, main};
pub use self::server::{Server, bind};
pub use self::stats::{DURATION_BOUNDS_MS, RouteStats};
pub use self::supervisor::{Supervisor, avoid, leave, read_stats, stop};
pub use self::tables::perimeter::host_addresses;
