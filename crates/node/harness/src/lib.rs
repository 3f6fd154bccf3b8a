//! Test harness that drives real `engenho` processes: clusters on loopback, an HTTPS API client, and write loads with
//! an audit of their outcome.
//!
//! With a [`NetnsTestbed`], each member runs in its own network namespace, where it can run pods from [`images`].
//! [`ClusterBuilder`] starts such members.
//!
//! The binary's integration tests and `cargo xtask` use this crate; it is not part of the product. It treats the
//! binary as a black box, through its command line, JSON output and API.

mod api;
mod builder;
mod cluster;
pub mod etcd;
pub mod images;
mod kubectl;
mod load;
mod process;
mod samples;
mod status;
mod testbed;
pub mod volumes;
mod wait;
pub mod web;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use api::{Access, ApiClient, Connection, Lines, Reply};
pub use builder::{ClusterBuilder, with_hosts};
pub use cluster::Cluster;
pub use kubectl::{Kubectl, KubectlProcess};
pub use load::{Attempt, Audit, Load, LoadOptions, LoadRecord, Outcome, audit, prepare};
pub use process::{
    Addresses, CliOutput, MemberProcess, cpu_time, free_port, pss_bytes, rss_bytes, run, run_cli, status_bytes,
};
pub use samples::Samples;
pub use status::{MemberRow, StatusReport};
pub use testbed::{Capture, Direction, Host, NetNamespace, NetnsTestbed, Uplink};
pub use wait::{POLL_INTERVAL, eventually, eventually_every, scaled, until_node_is_ready};
