//! Client certificates of the API server: the front proxy certificate for aggregated API servers, and the kubelet
//! client certificate.

use std::sync::Arc;

use engenho_apiserver::ProxyCertificate;
use engenho_apiserver::outbound::ClientCertificate;
use engenho_pki::ca::CLIENT_LIFETIME;
use engenho_pki::{ClientSubject, ClusterCa, IssuedCertificate};
use parking_lot::Mutex;
use revoada_core::env::Clock;
use rustls::pki_types::CertificateDer;

use super::keys::KeyStore;

/// The API server's client certificates for aggregated API servers and kubelets.
pub(crate) struct ProxyCertificates {
    key_store: Arc<KeyStore>,
    front_proxy: CachedClientCertificate,
    kubelets: CachedClientCertificate,
}

impl ProxyCertificates {
    /// Creates the certificate source. Certificates are issued on demand by the key store's current CAs.
    pub(crate) fn new(key_store: Arc<KeyStore>, clock: &Arc<dyn Clock>) -> Self {
        Self {
            key_store,
            front_proxy: CachedClientCertificate::new(ClientSubject::front_proxy(), Arc::clone(clock)),
            kubelets: CachedClientCertificate::new(ClientSubject::kubelet_client(), Arc::clone(clock)),
        }
    }
}

impl ProxyCertificate for ProxyCertificates {
    fn current(&self) -> Option<ClientCertificate> {
        self.front_proxy.current(self.key_store.keys()?.front_proxy.as_ref()?)
    }

    fn for_kubelets(&self) -> Option<ClientCertificate> {
        self.kubelets.current(&self.key_store.keys()?.authority)
    }
}

/// A client certificate that is issued on first use, and reissued before it expires or when the CA changes.
struct CachedClientCertificate {
    subject: ClientSubject,
    clock: Arc<dyn Clock>,
    current: Mutex<Option<(CertificateDer<'static>, IssuedCertificate, ClientCertificate)>>,
}

impl CachedClientCertificate {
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
                tracing::warn!(
                    %error,
                    user,
                    "failed to issue the API server's client certificate; kubelets or aggregated API servers will \
                     reject its requests"
                );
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
    fn certificate_is_reused_until_the_ca_changes() {
        let now = 1_750_000_000_000;
        let authority = ClusterCa::generate_front_proxy("c", now).expect("valid CA");
        let renewed = CachedClientCertificate::new(ClientSubject::front_proxy(), Arc::new(At(now)));
        let first = renewed.current(&authority).expect("a certificate");
        assert_eq!(renewed.current(&authority).as_ref(), Some(&first));
        let next = ClusterCa::generate_front_proxy("c", now).expect("valid CA");
        assert_ne!(renewed.current(&next).expect("a certificate"), first);
    }
}
