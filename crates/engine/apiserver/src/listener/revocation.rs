//! Revocation of client certificates.

use futures_util::future::BoxFuture;

/// Source of client certificate revocations.
pub trait Revocations: std::fmt::Debug + Send + Sync {
    /// Returns whether the certificate (DER) is revoked now.
    fn is_revoked(&self, certificate: &[u8]) -> bool;
    /// Completes when the certificate is revoked.
    fn until_revoked(&self, certificate: &[u8]) -> BoxFuture<'static, ()>;
}
