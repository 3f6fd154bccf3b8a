//! Integration tests of certificates, kubeconfigs and encryption at rest.

#![allow(clippy::disallowed_methods)]

mod certificates;
mod encryption;
mod kubeconfigs;
mod rotation;
mod serials;
