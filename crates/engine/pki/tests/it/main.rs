//! Integration tests of certificates, kubeconfigs and encryption at rest.

mod certificates;
mod encryption;
mod kubeconfigs;
mod rotation;
