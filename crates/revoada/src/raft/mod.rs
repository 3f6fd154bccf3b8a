//! The Raft replica, built on openraft: storage, state machine and network.
//!
//! openraft's types stay inside this module. The rest of the crate uses the methods of [`replica::Replica`], most of
//! which are in [`control`].

pub mod codec;
pub mod control;
pub(crate) mod erase;
mod error_text;
mod gate;
mod heartbeat;
pub mod inspect;
pub mod log_store;
pub mod network;
pub(crate) mod pace;
pub mod read_index;
pub mod replica;
pub mod salvage;
pub mod service;
pub mod signed;
mod snapshot_policy;
mod snapshot_transfer;
pub mod state_machine;
pub mod state_snapshot;
pub mod storage;
pub mod timing;
mod types;
pub mod v1;
mod validate;
