//! Readers of the API server's configuration files: authentication, authorization, admission and audit policy.
//!
//! The formats are those of kube-apiserver.

pub mod admission;
pub mod audit;
pub mod authentication;
pub mod authorization;
pub mod file;
pub mod hardened;
mod kubeconfig;
pub mod manifests;
