//! TLS configuration of the etcd and kubelet listeners, and reload of the API listener's client CAs.

use std::sync::Arc;

use anyhow::{Context, Result};
use engenho_apiserver::{ClientRoots, Revocations};
use futures_util::future::BoxFuture;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, SignatureScheme,
};
use tokio::sync::watch;

use crate::keys::ClusterInfo;
use crate::revocation::ChainRevocations;

/// Returns a server configuration that presents the member's certificate and accepts unrevoked client certificates from
/// the cluster's current CAs. Client certificates are optional, so the server must handle clients without one.
pub fn config(
    revocations: ChainRevocations,
    certificates: Arc<dyn ResolvesServerCert>,
    protocol: &[u8],
) -> Result<Arc<ServerConfig>> {
    let verifier = ClusterClients(verifier(&revocations)?, revocations);
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![protocol.to_vec()];
    // Disable resumption, because a resumed session skips certificate verification.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Updates the API listener's client CAs whenever the trust bundle changes.
pub fn follow_bundle(
    roots: Arc<ClientRoots>,
    mut info: watch::Receiver<Option<Arc<ClusterInfo>>>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let bundle = info.borrow_and_update().as_ref().map(|info| info.bundle());
            if let Some(Err(error)) =
                bundle.map(|bundle| roots.replace(bundle.certificates().iter().map(AsRef::as_ref)))
            {
                tracing::error!(%error, "failed to load the cluster's trust bundle");
            }
            if info.changed().await.is_err() {
                return;
            }
        }
    })
}

fn verifier(revocations: &ChainRevocations) -> Result<Arc<dyn ClientCertVerifier>> {
    let info = revocations
        .info
        .borrow()
        .clone()
        .context("the cluster's CA is not known yet")?;
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(info.bundle().certificates().iter().cloned());
    let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(ring::default_provider()));
    Ok(builder.build()?)
}

/// Verifies client certificates against the current trust bundle at each handshake. The first field verifies only
/// handshake signatures.
#[derive(Debug)]
struct ClusterClients(Arc<dyn ClientCertVerifier>, ChainRevocations);

impl ClientCertVerifier for ClusterClients {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        rest: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if self.1.is_revoked(leaf) {
            return Err(CertificateError::Revoked.into());
        }
        let current = verifier(&self.1).map_err(|error| rustls::Error::General(error.to_string()))?;
        current.verify_client_cert(leaf, rest, now)
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
