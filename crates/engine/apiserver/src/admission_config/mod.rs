//! The admission webhooks and ValidatingAdmissionPolicies in force, compiled and cached by revision.

pub(crate) mod policies;
pub(crate) mod policy;
pub(crate) mod webhook;
pub(crate) mod webhooks;
