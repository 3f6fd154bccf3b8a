//! The cluster's CA bundle: the signing CA first, then the other CA during a rotation.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::leaf::{signed_by, validity};

/// An ordered list of CA certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrustBundle(Vec<CertificateDer<'static>>);

impl TrustBundle {
    /// Parses the certificates in a PEM text, and skips everything else.
    pub fn from_pem(pem: &str) -> Self {
        Self(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect())
    }

    /// Returns the certificates, in order.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.0
    }

    /// Returns whether one of the CAs signed this certificate.
    pub fn has_signed(&self, certificate: &[u8]) -> bool {
        self.0.iter().any(|ca| signed_by(certificate, ca))
    }

    /// Returns the expiry time of the first CA, in Unix milliseconds.
    pub fn not_after_ms(&self) -> Option<u64> {
        Some(validity(self.0.first()?).ok()?.1)
    }

    /// Returns true if the first CA can cross-sign its successor.
    pub fn can_cross_sign(&self) -> bool {
        self.0.first().is_some_and(|ca| allows_intermediates(ca))
    }
}

pub(crate) fn allows_intermediates(ca: &[u8]) -> bool {
    X509Certificate::from_der(ca).is_ok_and(|(_, parsed)| {
        let constraints = parsed.basic_constraints().ok().flatten();
        constraints.is_some_and(|found| found.value.path_len_constraint != Some(0))
    })
}
