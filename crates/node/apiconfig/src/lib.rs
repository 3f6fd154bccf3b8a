//! Readers of the API server's configuration files: authentication, authorization, admission and audit policy.
//!
//! The formats are those of kube-apiserver.

pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod authentication;
pub(crate) mod authorization;
pub(crate) mod file;
pub(crate) mod hardened;
mod kubeconfig;
