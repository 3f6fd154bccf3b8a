//! Leaf certificates with their private keys, and their PEM encoding.

use std::fmt;
use std::sync::Arc;

use pem::{EncodeConfig, LineEnding, Pem};
use rcgen::KeyPair;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::Zeroizing;

/// Error loading a certificate or its private key.
#[derive(Debug, thiserror::Error)]
pub enum LeafError {
    /// The PEM is invalid or lacks a section.
    #[error("failed to read the {part} from PEM: {reason}")]
    Pem {
        /// `certificate` or `private key`.
        part: &'static str,
        /// Description of the failure.
        reason: String,
    },
    /// The certificate is not valid X.509.
    #[error("failed to parse the certificate: {reason}")]
    Certificate {
        /// Description of the failure.
        reason: String,
    },
    /// The private key does not match the certificate, or has an unsupported type.
    #[error("the private key does not match the certificate: {0}")]
    Key(#[source] rustls::Error),
    /// Generating or encoding a private key failed.
    #[error("failed to generate a private key: {0}")]
    Generate(#[source] rcgen::Error),
}

/// A certificate and its private key.
#[derive(Clone)]
pub struct IssuedCertificate {
    certificate: CertificateDer<'static>,
    /// Intermediate certificates, sent after the leaf in a TLS handshake.
    intermediates: Vec<CertificateDer<'static>>,
    /// The private key in PKCS #8 DER.
    key: Zeroizing<Vec<u8>>,
    not_before_ms: u64,
    not_after_ms: u64,
}

impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssuedCertificate")
            .field("not_before_ms", &self.not_before_ms)
            .field("not_after_ms", &self.not_after_ms)
            .finish_non_exhaustive()
    }
}

/// Returns a certificate's `notBefore` and `notAfter`, in Unix milliseconds.
pub(crate) fn validity(certificate: &[u8]) -> Result<(u64, u64), LeafError> {
    let (_, parsed) =
        X509Certificate::from_der(certificate).map_err(|e| LeafError::Certificate { reason: e.to_string() })?;
    let ms = |seconds: i64| u64::try_from(seconds).unwrap_or(0).saturating_mul(1000);
    let validity = parsed.validity();
    Ok((ms(validity.not_before.timestamp()), ms(validity.not_after.timestamp())))
}

impl IssuedCertificate {
    /// Pairs a certificate with its private key (PKCS #8 DER). Fails if they do not match.
    pub fn new(certificate: CertificateDer<'static>, key: Zeroizing<Vec<u8>>) -> Result<Self, LeafError> {
        let (not_before_ms, not_after_ms) = validity(&certificate)?;
        let this = Self {
            certificate,
            intermediates: Vec::new(),
            key,
            not_before_ms,
            not_after_ms,
        };
        this.certified_key()?;
        Ok(this)
    }

    pub(crate) fn of(certificate: CertificateDer<'static>, key: &KeyPair) -> Result<Self, LeafError> {
        Self::new(certificate, Zeroizing::new(key.serialize_der()))
    }

    /// Parses the output of [`IssuedCertificate::to_pem`].
    pub fn from_pem(pem: &str) -> Result<Self, LeafError> {
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| LeafError::Pem {
            part: "certificate",
            reason: e.to_string(),
        })?;
        let key = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).map_err(|e| LeafError::Pem {
            part: "private key",
            reason: e.to_string(),
        })?;
        Self::new(certificate, Zeroizing::new(key.secret_pkcs8_der().to_vec()))
    }

    /// Returns the certificate and private key in PEM. The result is secret: store it with [`crate::write_private`].
    pub fn to_pem(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(self.certificate_pem());
        text.push_str(&self.key_pem());
        text
    }

    /// Returns the certificate in PEM.
    pub fn certificate_pem(&self) -> String {
        encode_pem("CERTIFICATE", &self.certificate)
    }

    /// Returns the private key in PKCS #8 PEM. The result is secret.
    pub fn key_pem(&self) -> Zeroizing<String> {
        Zeroizing::new(encode_pem("PRIVATE KEY", &self.key))
    }

    /// Returns the certificate in DER.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Returns the private key in the form that rustls takes.
    pub fn private_key(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.key.to_vec()))
    }

    /// Sets the intermediates to the certificates in `pem`, stopping at the first one that expires before the leaf.
    #[must_use]
    pub fn with_intermediates(mut self, pem: &str) -> Self {
        let outlives = |one: &CertificateDer<'_>| validity(one).is_ok_and(|(_, end_ms)| end_ms >= self.not_after_ms);
        let all = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
        self.intermediates = all.take_while(outlives).collect();
        self
    }

    /// Returns the chain and signing key for a TLS handshake. Fails if the key does not match the certificate.
    pub fn certified_key(&self) -> Result<Arc<CertifiedKey>, LeafError> {
        let key = rustls::crypto::ring::sign::any_supported_type(&self.private_key()).map_err(LeafError::Key)?;
        let certified = CertifiedKey::new(
            [&self.certificate]
                .into_iter()
                .chain(&self.intermediates)
                .cloned()
                .collect(),
            key,
        );
        certified.keys_match().map_err(LeafError::Key)?;
        Ok(Arc::new(certified))
    }

    /// Returns the start of the validity period, in Unix milliseconds.
    pub fn not_before_ms(&self) -> u64 {
        self.not_before_ms
    }

    /// Returns the expiry time, in Unix milliseconds.
    pub fn not_after_ms(&self) -> u64 {
        self.not_after_ms
    }

    /// Returns true if the certificate is due for renewal. See [`crate::renewal_due`].
    pub fn renewal_due(&self, jitter_ms: u64, now_ms: u64) -> bool {
        crate::rotate::renewal_due(self.not_before_ms, self.not_after_ms, jitter_ms, now_ms)
    }

    /// Returns true if the certificate is valid for all of `names`. Otherwise it must be reissued early.
    pub fn serves(&self, names: &crate::ServingNames) -> bool {
        crate::csr::names_of(&self.certificate).is_ok_and(|own| own.covers(names))
    }

    /// Returns true if this CA signed the certificate. Otherwise the CA was replaced and the certificate must be
    /// reissued.
    pub fn is_from(&self, ca_certificate: &CertificateDer<'_>) -> bool {
        signed_by(&self.certificate, ca_certificate)
    }
}

/// Returns true if `ca_certificate` issued and signed `certificate`.
pub(crate) fn signed_by(certificate: &[u8], ca_certificate: &[u8]) -> bool {
    let (Ok((_, leaf)), Ok((_, ca))) = (
        X509Certificate::from_der(certificate),
        X509Certificate::from_der(ca_certificate),
    ) else {
        return false;
    };
    leaf.issuer().as_raw() == ca.subject().as_raw() && leaf.verify_signature(Some(ca.public_key())).is_ok()
}

/// Encodes one PEM block (RFC 7468), with LF line endings.
pub(crate) fn encode_pem(label: &str, der: &[u8]) -> String {
    let block = Pem::new(label, der);
    let text = pem::encode_config(&block, EncodeConfig::new().set_line_ending(LineEnding::LF));
    // The block has its own copy of `der`, which may be a private key.
    drop(Zeroizing::new(block.into_contents()));
    text
}
