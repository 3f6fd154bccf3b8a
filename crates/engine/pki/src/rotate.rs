//! Certificate rotation without a restart: renewal times, and a replaceable serving certificate for TLS servers.

use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::leaf::{IssuedCertificate, LeafError};

/// Returns the renewal time of a certificate, in Unix milliseconds: two thirds into its validity period, minus
/// `jitter_ms` so that members do not all renew at once. The jitter is capped at a tenth of the period.
pub fn renewal_due_at_ms(not_before_ms: u64, not_after_ms: u64, jitter_ms: u64) -> u64 {
    let life = not_after_ms.saturating_sub(not_before_ms);
    let two_thirds = life - life / 3;
    not_before_ms
        .saturating_add(two_thirds)
        .saturating_sub(jitter_ms.min(life / 10))
}

/// Returns true if a certificate is due for renewal. A certificate that is not yet valid is also due, because the clock
/// is wrong now or was wrong when it was issued.
pub fn renewal_due(not_before_ms: u64, not_after_ms: u64, jitter_ms: u64, now_ms: u64) -> bool {
    now_ms < not_before_ms || now_ms >= renewal_due_at_ms(not_before_ms, not_after_ms, jitter_ms)
}

/// The replaceable serving certificate of a TLS server. New handshakes use the current certificate, and open
/// connections are unaffected by a replacement.
pub struct ServingCertificate {
    current: RwLock<Arc<CertifiedKey>>,
}

impl fmt::Debug for ServingCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServingCertificate").finish_non_exhaustive()
    }
}

impl ServingCertificate {
    /// Creates a resolver that serves `certificate`.
    pub fn new(certificate: &IssuedCertificate) -> Result<Self, LeafError> {
        Ok(Self {
            current: RwLock::new(certificate.certified_key()?),
        })
    }

    /// Replaces the certificate. On an error, the old one stays in use.
    pub fn replace(&self, certificate: &IssuedCertificate) -> Result<(), LeafError> {
        let new = certificate.certified_key()?;
        *self.current.write() = new;
        Ok(())
    }

    /// Returns the current certificate and key.
    pub fn current(&self) -> Arc<CertifiedKey> {
        self.current.read().clone()
    }
}

impl ResolvesServerCert for ServingCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}
