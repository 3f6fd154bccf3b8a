//! Dynamic resource allocation (DRA) with structured parameters (KEP-4381): picks devices from ResourceSlices for
//! ResourceClaims.

mod allocator;
pub mod binding_conditions;
mod capacity;
pub mod claims;
pub(crate) mod counters;
mod expression;
pub(crate) mod extended;
mod gates;
mod pools;
mod result;
mod search;

pub(crate) use allocator::{Allocator, Failure};
pub(crate) use expression::Expression;
