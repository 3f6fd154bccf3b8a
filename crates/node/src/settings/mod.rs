//! The settings that the cluster stores. See docs/CLUSTER-SETTINGS.md.
//!
//! One encrypted [`record`] in the store has them all, and the [`replica`]s read and write it. Each member keeps its
//! part in a [`cache`], from which it [`start`]s. Its [`follower`] applies a change through the configuration reload, or
//! [`restart`]s the member. [`plan`] decides which value wins.

mod cache;
pub mod document;
mod follower;
pub mod keys;
mod local;
mod merge;
pub mod overlay;
mod plan;
pub mod record;
mod replica;
pub mod restart;
mod service;
mod start;
pub mod wire;

use engenho_host::failure::{Failure, FailureKind};

pub use self::cache::delete_copy;
pub use self::follower::Settings;
pub use self::replica::{METHOD_ADMIN, METHOD_FOLLOW};
pub use self::service::{METHOD_CHECK, METHOD_REPORT, RemoteSettings};
pub use self::start::Started;

fn failure(kind: FailureKind, message: impl Into<String>) -> Failure {
    let message = message.into();
    Failure { kind, message }
}

fn failed(error: impl std::fmt::Display) -> Failure {
    failure(FailureKind::Failed, error.to_string())
}
