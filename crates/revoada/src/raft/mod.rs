//! Consensus: the pinned library's types stay inside this module.

mod answers;
pub mod codec;
pub(crate) mod erase;
mod growth;
pub mod image;
pub mod leadership;
pub mod log_store;
pub mod machine;
pub mod network;
pub mod replica;
pub mod salvage;
pub mod service;
pub mod signed;
mod snapshots;
pub mod storage;
pub mod timing;
pub mod types;
pub mod v1;
