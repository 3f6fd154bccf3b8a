//! What the API server shows to those that it passes requests on to: certificates of the authorities that they were told
//! to believe.

use std::sync::Arc;

use engenho_apiserver::ProxyCertificate;
use engenho_apiserver::outbound::ClientCertificate;
use engenho_pki::ca::CLIENT_LIFETIME;
use engenho_pki::{ClientSubject, ClusterCa, IssuedCertificate};
use parking_lot::Mutex;
use revoada_core::env::Clock;

use super::material::Opened;

/// The certificates for aggregated API servers and for kubelets.
pub struct ProxyCertificates {
    /// None if the cluster has no authority for it.
    front_proxy: Option<Renewed>,
    kubelets: Renewed,
}

impl ProxyCertificates {
    /// ProxyCertificates of the cluster's authorities.
    pub fn new(opened: &Opened, clock: &Arc<dyn Clock>) -> Self {
        let of = |authority: &ClusterCa, subject| Renewed::new(authority.clone(), subject, Arc::clone(clock));
        let front_proxy = opened.front_proxy.as_ref();
        Self {
            front_proxy: front_proxy.map(|authority| of(authority, ClientSubject::front_proxy())),
            kubelets: of(&opened.authority, ClientSubject::kubelet_client()),
        }
    }
}

impl ProxyCertificate for ProxyCertificates {
    fn current(&self) -> Option<ClientCertificate> {
        self.front_proxy.as_ref()?.current()
    }

    fn for_kubelets(&self) -> Option<ClientCertificate> {
        self.kubelets.current()
    }
}

/// A client certificate that is made when it is first needed, and anew before it ends.
struct Renewed {
    authority: ClusterCa,
    subject: ClientSubject,
    clock: Arc<dyn Clock>,
    current: Mutex<Option<(IssuedCertificate, ClientCertificate)>>,
}

impl Renewed {
    fn new(authority: ClusterCa, subject: ClientSubject, clock: Arc<dyn Clock>) -> Self {
        Self {
            authority,
            subject,
            clock,
            current: Mutex::new(None),
        }
    }

    fn current(&self) -> Option<ClientCertificate> {
        let now_ms = self.clock.unix_ms();
        let mut current = self.current.lock();
        if let Some((issued, shown)) = &*current
            && !issued.renewal_due(0, now_ms)
        {
            return Some(shown.clone());
        }
        match self.authority.issue_client(&self.subject, CLIENT_LIFETIME, now_ms) {
            Ok(issued) => {
                let shown = ClientCertificate {
                    chain_pem: issued.certificate_pem().into(),
                    key_pem: issued.key_pem().to_string().into(),
                };
                *current = Some((issued, shown.clone()));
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
    fn a_certificate_is_used_again() {
        let now = 1_750_000_000_000;
        let authority = ClusterCa::generate_front_proxy("c", now).expect("an authority");
        let renewed = Renewed::new(authority, ClientSubject::front_proxy(), Arc::new(At(now)));
        let first = renewed.current().expect("a certificate");
        assert_eq!(renewed.current(), Some(first));
    }
}
