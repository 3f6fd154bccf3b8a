//! MutatingAdmissionPolicy and ValidatingAdmissionPolicy admission, and the parts of it that webhooks share.

mod attributes;
mod authorizer;
mod evaluate;
mod matching;
mod mutating;
mod params;
mod patch;
mod selection;
mod validating;
pub(super) mod versions;

pub(crate) use attributes::{Attributes, Operation, options};
pub(super) use authorizer::CachingAuthorizer;
pub(super) use evaluate::conditions_hold;
pub(super) use matching::{Matched, by_rules, in_namespace, selects_object};
pub(super) use mutating::{may_mutate, mutate};
pub(crate) use validating::check;
