//! Backup and restore of PersistentVolumeClaims, in restic repositories.
//!
//! The member never transfers data. A command, or a [`job`] that the leader has ordered, opens a session with the member's
//! [`VolumeBackups`], which runs the pods' hooks, names the directory or snapshot to read, pauses the pods of a
//! directory through a [`guard`], and records the result.
//! A member of the class node reaches the cluster's repositories only through the [`relay`].
//! [`cluster`] has the API objects, whose tasks members run in the same way, and the alarms.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod api;
pub mod catalog;
mod claim;
pub mod cluster;
mod config;
mod fault;
pub mod guard;
mod holder;
mod hooks;
mod identity;
pub mod job;
pub mod lifecycle;
pub mod lineage;
mod mount;
mod notice;
mod orders;
mod orphans;
mod protocol;
pub mod relay;
pub mod restore;
pub mod retention;
mod service;
mod share;
mod task;
pub mod transfer;
pub mod tree;
pub mod verify;

use engenho_mounts::fstab;
use foundation::clock::now_ms;

pub use claim::ClaimName;
pub use config::{BackupConfig, Keep, RepositoryConfig, Schedule, require_mounted};
pub use holder::{Epoch, Writer, site};
pub use hooks::uses as uses_claim;
pub use notice::Verification;
pub use service::{BackupSetup, Host, VolumeBackups, saved_records, saved_verifications};

fn unix_ms(time: jiff::Timestamp) -> u64 {
    u64::try_from(time.as_millisecond()).unwrap_or(0)
}
