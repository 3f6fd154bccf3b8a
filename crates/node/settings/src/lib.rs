//! A member's [`flags`] and their [`config`], and the settings that the cluster stores. See docs/CONFIGURATION.md.
//!
//! One encrypted [`record`] in the store has them all, and the [`replica`]s read and write it. Each member keeps its
//! part in a [`cache`], from which it [`start`]s. Its [`follower`] applies a change through the configuration reload, or
//! [`restart`]s the member. Flags only seed the record, at the cluster's creation or its [`upgrade`].
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod backup;
mod cache;
mod check;
pub mod config;
pub mod document;
pub mod flags;
mod follower;
pub mod keys;
mod level;
mod local;
mod merge;
pub mod overlay;
mod plan;
pub mod record;
mod replica;
pub mod restart;
mod service;
pub mod source;
mod start;
mod upgrade;
pub mod wire;

use foundation::failure::{Failure, FailureKind};

pub use self::cache::{delete_copy, has_copy};
pub use self::check::check_flags;
pub use self::follower::Settings;
pub use self::merge::machine_config;
pub use self::start::Started;

fn failure(kind: FailureKind, message: impl Into<String>) -> Failure {
    let message = message.into();
    Failure { kind, message }
}

fn failed(error: impl std::fmt::Display) -> Failure {
    failure(FailureKind::Failed, error.to_string())
}
