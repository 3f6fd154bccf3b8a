//! Cluster PKI: the CA, serving and client certificates, kubeconfigs, and encryption at rest.
//!
//! - [`ClusterCa`]: the X.509 CA that Kubernetes clients trust. Issues certificates and signs CSRs.
//! - [`rotate`]: certificate renewal times, and replacing a serving certificate without a restart.
//! - [`kubeconfig`]: generating and merging kubeconfig files.
//! - [`SecretEncryptor`]: encryption of values before they are written to the Raft log.

mod bundle;
pub mod ca;
pub mod csr;
pub mod der;
pub mod encryption;
mod insecure;
pub mod keyfile;
pub mod kubeconfig;
pub mod leaf;
pub mod names;
pub mod private_file;
pub mod rotate;
mod serial;
mod trust;

pub use bundle::BundleVerifier;
pub use ca::{CLOCK_MIN_MS, CaError, ClusterCa};
pub use csr::{CertificateRequest, RequestPolicy, SignedCertificate, Usage};
pub use encryption::{CipherError, EncryptionKey, EncryptionKeys, KeysError, SecretEncryptor};
pub use insecure::InsecureVerifier;
pub use kubeconfig::{Kubeconfig, KubeconfigError};
pub use leaf::{IssuedCertificate, LeafError};
pub use names::{ClientSubject, NameError, ServingNames, first_service_address};
pub use private_file::write_private;
pub use rotate::{ServingCertificate, renewal_due, renewal_due_at_ms};
pub use serial::Serial;
pub use trust::TrustBundle;
