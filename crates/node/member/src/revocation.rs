//! Which client certificates are revoked, by the chain: single ones, and all that an expelled member or a node once asked for.

use engenho_apiserver::Revocations;
use engenho_pki::Serial;
use futures_util::future::BoxFuture;
use revoada::{Known, Member};

/// The revocations of a member's cluster.
#[derive(Clone)]
pub struct ChainRevocations(pub Member);

impl std::fmt::Debug for ChainRevocations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ChainRevocations")
    }
}

/// Returns whether the certificate with this serial number is revoked.
pub fn is_revoked(known: &Known, serial: &Serial) -> bool {
    let mut distrusted = known.chain().expelled().keys().chain(known.chain().nodes());
    distrusted.any(|member| serial.names(member.as_bytes()))
        || known
            .state()
            .revoked_certificates()
            .contains(serial.to_string().as_str())
}

impl Revocations for ChainRevocations {
    fn is_revoked(&self, certificate: &[u8]) -> bool {
        Serial::of(certificate).is_some_and(|serial| is_revoked(&self.0.known(), &serial))
    }

    fn until_revoked(&self, certificate: &[u8]) -> BoxFuture<'static, ()> {
        let (mut known, serial) = (self.0.watch_known(), Serial::of(certificate));
        Box::pin(async move {
            let revoked = known.wait_for(|known| serial.as_ref().is_some_and(|serial| is_revoked(known, serial)));
            // It fails only when the member has stopped, which ends the connection too.
            let _ = revoked.await;
        })
    }
}
