//! TLS passthrough. A node splices each API connection to a replica, which terminates TLS with a certificate for the
//! node's names. The node has no key for those names, so it can read no credential.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_apiserver::outbound::relay::relay;
use engenho_apiserver::{Listener, Passthrough};
use engenho_pki::ServingCertificate;
use futures_util::future::BoxFuture;
use revoada::Member;
use revoada_core::{Class, MemberId};
use revoada_mesh::{MeshStream, StreamClass};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::api::MeshApi;
use super::certificates::{allowed_names, connected_from};
use super::keys::KeyStore;

/// Lifetime of a certificate for one connection. It only has to cover the clock skew of clients.
const LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// The node's side of TLS passthrough: splices client connections to a replica.
pub struct Splicer {
    /// This member.
    pub member: Member,
    /// Source of the replicas.
    pub remote: Arc<MeshApi>,
}

impl std::fmt::Debug for Splicer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Splicer")
    }
}

impl Passthrough for Splicer {
    fn is_active(&self) -> bool {
        self.member.class() == Some(Class::Node)
    }

    fn pass(&self, client: TcpStream) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            for peer in self.remote.candidates() {
                if let Ok(replica) = self.member.mesh().open(peer, StreamClass::Tls).await {
                    // Close as soon as the replica is lost, so that the client does not wait for the mesh's timeout.
                    tokio::select! {
                        () = relay(client, replica) => {}
                        _ = super::api::replicas::lost(&self.member, peer) => {}
                    }
                    return;
                }
            }
            tracing::debug!("failed to pass an API connection through: no replica is reachable");
        })
    }
}

/// The replica's side of TLS passthrough: terminates TLS and serves the API.
pub struct Terminator {
    /// This member.
    pub member: Member,
    /// Source of the CA key.
    pub key_store: Arc<KeyStore>,
    /// This member's API listener.
    pub listener: Listener,
    /// Closes the connections when cancelled.
    pub stop: CancellationToken,
}

impl Terminator {
    /// Serves a client connection that the node `peer` has spliced to this member.
    pub fn serve(&self, peer: MemberId, stream: MeshStream) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let opened = self.key_store.keys().context("this member does not have the CA key")?;
            let name = super::api::member_name(&self.member, &peer);
            let names = allowed_names(&opened.stored.info.service_cidr, &self.member, peer, &name)?;
            let issued =
                opened
                    .authority
                    .issue_serving("kube-apiserver", &names, LIFETIME, self.member.clock().unix_ms())?;
            let issued = issued.with_intermediates(&opened.stored.info.cross_signed_pem());
            let certificate = Arc::new(ServingCertificate::new(&issued)?);
            let address = connected_from(&self.member, peer).unwrap_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED));
            Ok(self
                .listener
                .serve_passed(Box::new(stream), address, certificate, self.stop.clone())
                .await?)
        })
    }
}
