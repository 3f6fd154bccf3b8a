//! Building blocks that revoada and the engine share. This crate depends on no other crate of ours.

mod backoff;
pub mod boot;
pub mod cached_stat;
pub mod clock;
pub mod cork;
pub mod disposal;
pub mod escape;
pub mod failure;
pub mod file;
pub mod finding;
pub mod helper;
pub mod human;
pub mod input;
pub mod mountinfo;
pub mod ordered;
pub mod passphrase;
pub mod paths;
pub mod sock_diag;
pub mod sync;
pub mod task;
pub mod text;
pub mod tick;
pub mod tree;
pub mod unix_socket;
pub mod versioned;
mod wait;

pub use backoff::Backoff;
pub use wait::{TimedOut, Wait};
