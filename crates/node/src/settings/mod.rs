//! The settings that the cluster stores. See docs/CLUSTER-SETTINGS.md.
//!
//! One encrypted [`record`] in the store has them all, and the [`replica`]s read and write it. Each member keeps its
//! part in a [`cache`], from which it [`start`]s. Its [`follower`] applies a change through the configuration reload, or
//! [`restart`]s the member. Flags only seed the record, at the cluster's creation or its [`upgrade`].

mod cache;
mod check;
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
mod upgrade;
pub mod wire;

use engenho_host::failure::{Failure, FailureKind};

pub use self::cache::{delete_copy, has_copy};
pub use self::check::check_flags;
pub use self::follower::Settings;
pub use self::local::ALARM;
pub use self::merge::machine_config;
pub use self::replica::{METHOD_ADMIN, METHOD_FOLLOW};
pub use self::service::{METHOD_CHECK, METHOD_REPORT, RemoteSettings};
pub use self::start::Started;
pub use self::upgrade::METHOD_IN_USE;

fn failure(kind: FailureKind, message: impl Into<String>) -> Failure {
    let message = message.into();
    Failure { kind, message }
}

fn failed(error: impl std::fmt::Display) -> Failure {
    failure(FailureKind::Failed, error.to_string())
}
