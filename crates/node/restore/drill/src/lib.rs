//! Restore drills: what a recovery point should bring back, and whether an isolated member has done so.
//!
//! The command composes this with `engenho-restore-kit`, which restores the point, and with the sandbox of
//! `engenho-dev`, which isolates the member.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod gateway;
mod plan;
mod progress;
pub mod record;
mod report;
mod resources;
mod source;
#[cfg(test)]
mod testing;

pub use self::plan::Plan;
pub use self::progress::{Observation, Progress};
pub use self::report::Report;
pub use self::resources::Resources;
pub use self::source::Source;
