//! Building blocks that revoada and the engine share. This crate depends on no other crate of ours.

mod backoff;
pub mod boot;
pub mod clock;
pub mod disposal;
pub mod file;
pub mod helper;
pub mod input;
pub mod mountinfo;
pub mod ordered;
pub mod sock_diag;
pub mod task;
pub mod text;
mod wait;

pub use backoff::Backoff;
pub use wait::{TimedOut, Wait};
