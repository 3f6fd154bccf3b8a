//! What the API server shows to those that it passes requests on to: certificates of the authorities that they were told
//! to believe.

use std::sync::Arc;

use engenho_apiserver::ProxyCertificate;
use engenho_apiserver::outbound::ClientCertificate;
use engenho_pki::ca::CLIENT_LIFETIME;
use engenho_pki::{ClientSubject, ClusterCa, IssuedCertificate};
use parking_lot::Mutex;
use revoada_core::env::Clock;
use rustls::pki_types::CertificateDer;

use super::material::Vault;

/// The certificates for aggregated API servers and for kubelets.
pub struct ProxyCertificates {
    vault: Arc<Vault>,
    front_proxy: Renewed,
    kubelets: Renewed,
}

impl ProxyCertificates {
    /// Issues them with the key store's current CAs.
    pub fn new(vault: Arc<Vault>, clock: &Arc<dyn Clock>) -> Self {
        Self {
            vault,
            front_proxy: Renewed::new(ClientSubject::front_proxy(), Arc::clone(clock)),
            kubelets: Renewed::new(ClientSubject::kubelet_client(), Arc::clone(clock)),
        }
    }
}

impl ProxyCertificate for ProxyCertificates {
    fn current(&self) -> Option<ClientCertificate> {
        self.front_proxy.current(self.vault.material()?.front_proxy.as_ref()?)
    }

    fn for_kubelets(&self) -> Option<ClientCertificate> {
        self.kubelets.current(&self.vault.material()?.authority)
    }
}

/// A client certificate that is made when it is first needed, and again before it expires or when the CA changes.
struct Renewed {
    subject: ClientSubject,
    clock: Arc<dyn Clock>,
    current: Mutex<Option<(CertificateDer<'static>, IssuedCertificate, ClientCertificate)>>,
}

impl Renewed {
    fn new(subject: ClientSubject, clock: Arc<dyn Clock>) -> Self {
        Self {
            subject,
            clock,
            current: Mutex::new(None),
        }
    }

    fn current(&self, authority: &ClusterCa) -> Option<ClientCertificate> {
        let now_ms = self.clock.unix_ms();
        let mut current = self.current.lock();
        if let Some((signer, issued, shown)) = &*current
            && signer == authority.certificate()
            && !issued.renewal_due(0, now_ms)
        {
            return Some(shown.clone());
        }
        match authority.issue_client(&self.subject, CLIENT_LIFETIME, now_ms) {
            Ok(issued) => {
                let shown = ClientCertificate {
                    chain_pem: issued.certificate_pem().into(),
                    key_pem: issued.key_pem().to_string().into(),
                };
                *current = Some((authority.certificate().clone(), issued, shown.clone()));
                Some(shown)
            }
            Err(error) => {
                let user = &self.subject.user;
                tracing::warn!(%error, user, "those who want a client certificate will not know this server");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct At(u64);

    impl Clock for At {
        fn unix_ms(&self) -> u64 {
            self.0
        }
    }

    #[test]
    fn a_certificate_is_used_again_until_the_ca_changes() {
        let now = 1_750_000_000_000;
        let authority = ClusterCa::generate_front_proxy("c", now).expect("an authority");
        let renewed = Renewed::new(ClientSubject::front_proxy(), Arc::new(At(now)));
        let first = renewed.current(&authority).expect("a certificate");
        assert_eq!(renewed.current(&authority).as_ref(), Some(&first));
        let next = ClusterCa::generate_front_proxy("c", now).expect("an authority");
        assert_ne!(renewed.current(&next).expect("a certificate"), first);
    }
}
