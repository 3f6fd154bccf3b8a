//! Interface through which the CSR signer uses the cluster CA.

/// Error of signing with the cluster CA.
#[derive(Debug, thiserror::Error)]
#[error("failed to sign with the cluster CA: {reason}")]
pub struct AuthorityError {
    /// Human-readable cause.
    pub reason: String,
}

/// Signs with the cluster CA's ECDSA P-256 key.
///
/// The calling controller validates the request and builds the certificate. The implementation only holds the key.
pub trait Authority: Send + Sync + 'static {
    /// Returns the CA certificate in DER, or `None` while this member does not have the CA key.
    fn certificate(&self) -> Option<Vec<u8>>;

    /// Signs `message` with ECDSA and SHA-256, and returns the signature in ASN.1 DER, as used in certificates.
    ///
    /// # Errors
    /// If the key is missing or unusable.
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, AuthorityError>;
}
