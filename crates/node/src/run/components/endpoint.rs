//! This member's endpoint: client certificate verification, routing to a replica, and the etcd listeners.

use std::sync::Arc;

use anyhow::Result;
use engenho_apiserver::ClientRoots;
use engenho_member::api::{ApiRouter, MeshApi};
use engenho_member::etcd::EtcdProxy;
use engenho_member::revocation::ChainRevocations;
use engenho_member::tls;
use tokio::net::TcpListener;

use super::{Context, ControlPlane, ServingIdentity};
use crate::run::etcd;

/// The state that the API listener, the kubelet and the add-on manager share.
pub(crate) struct Endpoint {
    pub serving: ServingIdentity,
    pub client_roots: Arc<ClientRoots>,
    pub revocations: ChainRevocations,
    /// Sends each request to the local replica, or else through `remote`.
    pub router: Arc<ApiRouter>,
    /// Reaches the replicas of other members.
    pub remote: Arc<MeshApi>,
}

impl Endpoint {
    /// Starts following the trust bundle, and serves etcd on its Unix socket and on `etcd_listener`.
    pub(crate) async fn start(
        cx: &Context<'_>,
        control_plane: &ControlPlane,
        serving: ServingIdentity,
        etcd_listener: Option<TcpListener>,
    ) -> Result<Self> {
        let bundle = serving.info.bundle();
        let client_roots = Arc::new(ClientRoots::new(bundle.certificates().iter().map(AsRef::as_ref))?);
        cx.supervise(
            "trust bundle",
            tls::follow_bundle(Arc::clone(&client_roots), cx.key_store.info()),
        );
        let revocations = ChainRevocations {
            member: cx.member.clone(),
            info: cx.key_store.info(),
        };
        let remote = Arc::new(MeshApi::new(cx.member.clone()));
        let router = Arc::new(ApiRouter::new(Arc::clone(&control_plane.local), Arc::clone(&remote)));
        cx.settings.router.get_or_init(|| Arc::downgrade(&router));
        let etcd_tls = tls::config(revocations.clone(), serving.certificate.clone(), b"h2")?;
        let etcd_tls = (!cx.config.etcd.insecure).then(|| (etcd_tls.into(), revocations.clone()));
        let proxy = EtcdProxy {
            member: cx.member.clone(),
            local: Arc::clone(&control_plane.local),
            remote: Arc::clone(&remote),
        };
        etcd::listen(proxy, cx.data_dir.path(), etcd_listener, etcd_tls, &cx.ending).await?;
        Ok(Self {
            serving,
            client_roots,
            revocations,
            router,
            remote,
        })
    }
}
