//! The Raft replica, built on openraft: storage, state machine and network.
//!
//! openraft's types stay inside this module. The rest of the crate uses the methods of [`replica::Replica`], most of
//! which are in [`control`].

pub(crate) mod codec;
pub(crate) mod control;
pub(crate) mod counters;
pub(crate) mod erase;
mod error_text;
mod gate;
mod heartbeat;
mod idle_heartbeat;
pub mod inspect;
pub(crate) mod log_store;
pub(crate) mod network;
pub(crate) mod pace;
pub(crate) mod read_index;
pub(crate) mod replica;
pub(crate) mod salvage;
pub(crate) mod service;
pub(crate) mod signed;
mod snapshot_policy;
mod snapshot_transfer;
pub(crate) mod state_machine;
pub(crate) mod state_snapshot;
pub(crate) mod storage;
pub(crate) mod timing;
mod types;
pub(crate) mod v1;
mod validate;
