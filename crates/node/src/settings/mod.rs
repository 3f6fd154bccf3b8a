//! The settings that the cluster stores. See docs/CLUSTER-SETTINGS.md.
//!
//! One encrypted [`record`] in the store has them all, and the [`replica`]s read and write it. Each member keeps its
//! part in a [`cache`], from which it [`start`]s. Its [`follower`] applies a change through the configuration reload, or
//! [`restart`]s the member. Flags only seed the record, at the cluster's creation or its [`upgrade`].

mod cache;
mod check;
pub(crate) mod document;
mod follower;
pub(crate) mod keys;
mod local;
mod merge;
pub(crate) mod overlay;
mod plan;
pub(crate) mod record;
mod replica;
pub(crate) mod restart;
mod service;
mod start;
mod upgrade;
pub(crate) mod wire;

use foundation::failure::{Failure, FailureKind};

pub(crate) use self::cache::{delete_copy, has_copy};
pub(crate) use self::check::check_flags;
pub(crate) use self::follower::Settings;
pub(crate) use self::merge::machine_config;
pub(crate) use self::start::Started;

fn failure(kind: FailureKind, message: impl Into<String>) -> Failure {
    let message = message.into();
    Failure { kind, message }
}

fn failed(error: impl std::fmt::Display) -> Failure {
    failure(FailureKind::Failed, error.to_string())
}
