//! The layer that the API server and its in-process clients share: object storage, stored JSON, `Status` and bodies.
//!
//! The API server implements [`Backend`], and the controller runtime calls it, so neither depends on the other.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod api;
pub mod body;
pub mod object;
pub mod projection;
pub mod status;
pub mod storage;
pub mod users;

pub use api::{Api, Backend};
pub use status::Status;
