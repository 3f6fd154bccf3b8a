//! Sans-I/O core of the distribution layer: identity, chain, replicated mesh state, role planner and transitions.
//!
//! This crate reads no clock, socket, disk or random bytes, and spawns nothing. Every result depends only on the
//! arguments, so a simulation can run thousands of histories through it.

pub mod chain;
mod class;
pub mod command;
pub mod consensus;
pub mod dedupe;
pub mod env;
pub mod format;
pub mod formation;
pub mod health;
pub mod id;
pub mod join_secret;
pub mod key;
pub mod links;
#[cfg(any(test, feature = "model"))]
pub mod model;
pub mod planner;
pub mod policy;
pub mod release;
pub mod role;
pub mod rotation;
pub mod state;
pub mod ticket;
pub mod transition;
pub mod view;

pub use class::Class;
pub use id::{ClusterId, Hash32, MemberId, ParseIdError};
pub use role::Role;
