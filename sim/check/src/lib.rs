//! Observations of a full-member simulation run, and the invariants checked against them.
//!
//! This crate is pure: it takes a [`Record`](record::Record) and returns the first violation of each invariant.

mod display;
pub mod founding;
pub mod health;
pub mod history;
pub mod invariants;
pub mod record;
pub mod relays;
#[cfg(test)]
mod testing;
mod timeline;

pub use invariants::{NAMES, Violation, check_all};
pub use timeline::timeline;
