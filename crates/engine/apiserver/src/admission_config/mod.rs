//! Cache of the active admission webhooks and policies, compiled once per revision.

pub(crate) mod manifests;
pub(crate) mod policies;
pub(crate) mod policy;
pub(crate) mod webhook;
pub(crate) mod webhooks;
