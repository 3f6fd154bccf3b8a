//! The helper process that serves and replicates volumes, and its [`Client`].
//!
//! Every decision about data is made by the state machines of `engenho-replication`. This crate connects them to block
//! devices, images and peers. Volumes share no queue, connection or thread that can block, so a slow one delays no
//! other.
//!
//! | Thread | Count | Work |
//! |---|---|---|
//! | Device | One for a device in use | Submits requests to the primary, and runs fast local reads |
//! | Idle devices | One | Starts the thread of a device at its next request |
//! | Replica | One for a volume with work | Runs the replica's requests in order, and copies or merges snapshots between them |
//! | Spare | Up to four ended ones each of devices, replicas, link readers and link writers | Stand in while the host cannot start a thread |
//! | View | One for a running backup of a file system | Reads its temporary snapshot |
//! | Timer | One | Drives the timeouts, pings, resyncs and scrubs of all primaries, and the links' heartbeats |
//! | Dialler | One for a remote replica without a link | Connects to it |
//! | Link | Up to two at each end of a busy link to a remote replica | Read the connection, and write long messages |
//! | Idle links | One | Takes their heartbeats and pings, and starts the reader of a link at any other traffic |
//! | Lease | One, and two at each end for a peer | Renew and grant leases, and stop the pods of an expired one |
//! | Scrub | One for a running scrub of a volume's snapshots | Verifies them, and repairs them from other nodes |
//! | Control | One for a request | Answers the member |
//!
//! A volume that only a deleted claim or snapshots keep also closes its files and links while it has no work.

mod assignments;
mod client;
mod control;
mod hello;
mod host;
mod leases;
mod registry;
mod server;
mod timer;
mod users;
mod volume;

pub use assignments::{check_record_formats, has_assignments, stored_record};
pub use client::Client;
pub use control::{
    COMMAND, Config, Device, Error, Info, KEEPER_COMMAND, Refusal, Statistics, Status, VolumeOptions, VolumeStatus,
};
pub use leases::lease_time_ms;
pub use server::{keeper_main, main};
pub use users::Users;
