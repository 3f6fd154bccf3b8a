//! Rolling upgrades. docs/UPGRADES.md is the manual.
//!
//! The chain holds the whole state of a rollout, so any leader can continue it. The leader orders one restart at a time
//! ([`plan`]). The member fetches the binary ([`staging`]), tries it, and either installs it or starts the old one again
//! ([`trial`]). It then records the result itself.

mod binary;
mod plan;
mod rollout;
mod staging;
pub mod trial;

pub use binary::{Release, installed_path, is_replaceable};
pub use rollout::Upgrades;
pub use staging::{METHOD_PART, answer_part};
