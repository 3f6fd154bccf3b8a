//! Support for the tests of crates that generate rules.

#![allow(clippy::disallowed_methods)]

pub mod listing;
pub mod netns;
