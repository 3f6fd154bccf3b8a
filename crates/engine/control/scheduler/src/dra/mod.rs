//! Dynamic resource allocation (DRA) with structured parameters (KEP-4381): picks devices from ResourceSlices for
//! ResourceClaims.

mod allocator;
pub mod claims;
mod expression;
mod pools;
mod result;
mod search;

pub(crate) use allocator::{Allocator, Failure};
pub(crate) use expression::Expression;
