//! This member's certificates, and its part in key rotation.

use std::sync::Arc;
use std::time::Duration;

use engenho_member::certificates::Certificates;
use engenho_member::keys::ClusterInfo;
use engenho_member::rotation::Rotator;
use engenho_pki::ServingCertificate;

use super::{Context, ControlPlane};
use crate::run::host;

/// The certificate issuer and the key rotator.
pub(crate) struct Credentials {
    pub certificates: Arc<Certificates>,
    pub rotator: Arc<Rotator>,
}

/// The inputs of this member's TLS listeners.
pub(crate) struct ServingIdentity {
    /// The cluster's trust bundle and CIDRs at start-up.
    pub info: Arc<ClusterInfo>,
    pub certificate: Arc<ServingCertificate>,
}

impl Credentials {
    /// Starts the host monitor, which reissues certificates when addresses change, and key rotation.
    /// Renewal by age starts with [`super::Readiness::start`].
    pub(crate) fn start(cx: &Context<'_>, control_plane: &ControlPlane) -> Self {
        let (config, (own, api_url)) = (cx.config, cx.host.reached_at());
        let certificates = Certificates::new(
            Arc::clone(&cx.key_store),
            own,
            cx.name,
            Duration::from_secs(config.certificate_lifetime_s),
            cx.data_dir.join("admin.kubeconfig"),
            &api_url,
        );
        let certificates = Arc::new(certificates.with_files(config.etcd.address.map(|_| cx.data_dir.join("etcd"))));
        let monitor = Arc::clone(&cx.host).follow(cx.member.clone(), Arc::clone(&certificates));
        cx.supervise("host", Box::pin(monitor));
        let rotator = Arc::new(Rotator::new(
            cx.member.clone(),
            Arc::clone(&cx.key_store),
            Arc::clone(&control_plane.local),
            !config.encrypted_resources.is_empty(),
        ));
        if !cx.is_witness {
            cx.supervise("key rotation", Arc::clone(&rotator).run());
        }
        Self { certificates, rotator }
    }

    /// Waits for the cluster's CA and the first serving certificate. Returns `None` if the member stops first.
    pub(crate) async fn first_certificate(&self, cx: &Context<'_>) -> Option<ServingIdentity> {
        cx.progress.step("waiting for the cluster's CA certificate");
        let info = cx.key_store.fetch_info(&cx.member).await?;
        cx.progress.step("requesting a serving certificate");
        let certificate = self.certificates.first_serving(&cx.member).await?;
        host::complete_certificate(&cx.member, &self.certificates).await;
        Some(ServingIdentity { info, certificate })
    }
}
