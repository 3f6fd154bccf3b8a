//! Validation of the kinds in `admissionregistration.k8s.io`.

mod conditions;
mod expressions;
pub(crate) mod mutating_policies;
pub(crate) mod policies;
mod rules;
pub(crate) mod webhooks;

/// Supported values of `failurePolicy`, sorted.
const FAILURE_POLICIES: [&str; 2] = ["Fail", "Ignore"];
/// Supported values of `matchPolicy`, sorted.
const MATCH_POLICIES: [&str; 2] = ["Equivalent", "Exact"];
