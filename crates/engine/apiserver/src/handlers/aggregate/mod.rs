//! The aggregation layer: proxying to aggregated API servers, and their part of discovery.

mod dependents;
mod documents;
mod proxy;

pub(crate) use documents::{group, groups, groups_aggregated, schema_index};
pub(crate) use proxy::{handle, probe};
