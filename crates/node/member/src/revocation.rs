//! Which client certificates are revoked, by the chain: single ones, and all that an expelled member or a node once asked for.
//! Connections with a certificate of a CA also end when a rotation drops that CA.

use std::sync::Arc;

use engenho_apiserver::Revocations;
use engenho_pki::Serial;
use futures_util::future::BoxFuture;
use revoada::{Known, Member};
use tokio::sync::watch;

use crate::material::Info;

/// The revocations of a member's cluster.
#[derive(Clone)]
pub struct ChainRevocations {
    /// The member.
    pub member: Member,
    /// Its trust bundle.
    pub info: watch::Receiver<Option<Arc<Info>>>,
}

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
        Serial::of(certificate).is_some_and(|serial| is_revoked(&self.member.known(), &serial))
    }

    fn until_revoked(&self, certificate: &[u8]) -> BoxFuture<'static, ()> {
        let (mut known, serial) = (self.member.watch_known(), Serial::of(certificate));
        let (mut info, certificate) = (self.info.clone(), certificate.to_vec());
        let mut before = info.borrow_and_update().clone();
        Box::pin(async move {
            let revoked = known.wait_for(|known| serial.as_ref().is_some_and(|serial| is_revoked(known, serial)));
            let is_signed =
                |info: &Option<Arc<Info>>| info.as_ref().is_some_and(|info| info.bundle().has_signed(&certificate));
            let dropped = async {
                while info.changed().await.is_ok() {
                    let now = info.borrow_and_update().clone();
                    if is_signed(&before) && !is_signed(&now) {
                        return;
                    }
                    before = now;
                }
            };
            // These fail only when the member has stopped, which ends the connection too.
            tokio::select! {
                _ = revoked => {}
                () = dropped => {}
            }
        })
    }
}
