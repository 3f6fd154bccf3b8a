//! Exhaustive model checks of role transitions and volume failover.
//!
//! Each suite runs the product's own decision code in a small world, and stateright visits every state of that world.

mod explore;
pub mod roles;
pub mod volumes;

pub use explore::{Bounds, Bug, Report, Suite, Violation, explore};

/// All suites.
pub const SUITES: &[Suite] = &[roles::SUITE, volumes::SUITE];
