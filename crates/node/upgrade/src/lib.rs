//! Rolling upgrades of the engenho binary, and upgrades of the [`kubernetes`] version. See docs/UPGRADES.md.
//!
//! The chain holds the whole state of a rollout, so any leader can continue it. The leader orders one restart at a time
//! ([`plan`]). The member fetches the binary ([`staging`]), runs it on trial, and either installs it or rolls back to
//! the old one ([`trial`]). The member then records the result in the chain. In a cluster with release keys, each member
//! first checks the binary ([`verify`]) against the signed manifest in the chain.

mod binary;
mod downgrade;
mod impact;
pub mod kubernetes;
pub mod members;
mod plan;
mod release_keys;
mod rollout;
mod staging;
pub mod trial;
mod verify;

pub use binary::{Release, installed_path, is_replaceable};
pub use downgrade::check_replacement;
pub use rollout::Upgrades;
pub use staging::register_calls;
pub use verify::{check_binary, find_manifest};
