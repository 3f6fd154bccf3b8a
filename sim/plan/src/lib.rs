//! Fault plans: the machines, workload and faults of a simulated run, generated from a seed or scripted as a named
//! scenario.
//!
//! [`random()`] generates a plan from a seed, [`scenarios()`] lists the named plans, [`shrink()`] proposes smaller
//! plans that may reproduce a failure, and [`rules::check`] validates a plan.

mod display;
pub mod founding;
pub mod health;
mod kind;
pub mod layout;
pub mod plan;
pub mod random;
pub mod rng;
pub mod rules;
pub mod scenarios;
pub mod shrink;

pub use kind::KINDS;
pub use plan::{Action, DiskFate, DiskFault, Machine, Network, Plan, Step, Target, Workload};
pub use random::random;
pub use rng::Rng;
pub use scenarios::{Scenario, UNCOVERED, scenario, scenarios};
pub use shrink::shrink;
