//! rustls configuration of outgoing connections.

use std::sync::{Arc, OnceLock};

use engenho_pki::{BundleVerifier, InsecureVerifier};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use super::{OutboundError, Roots, Tls};

/// Maximum number of certificates read from a CA bundle.
const BUNDLE_CERTIFICATES_MAX: usize = 1_000;

fn unusable(reason: impl ToString) -> OutboundError {
    OutboundError::Credentials {
        reason: reason.to_string(),
    }
}

/// Builds a client configuration. Blocks briefly the first time that the host's trust store is loaded.
pub(super) fn config(tls: &Tls) -> Result<ClientConfig, OutboundError> {
    let provider = Arc::new(ring::default_provider());
    let verifier: Arc<dyn ServerCertVerifier> = match &tls.roots {
        Roots::Unverified => Arc::new(InsecureVerifier::new(provider.clone())),
        Roots::Bundle(pem) => bundle(pem, &provider)?,
        Roots::System => webpki(system(), &provider)?,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    let mut config = match &tls.client {
        None => builder.with_no_client_auth(),
        Some(client) => {
            let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&client.chain_pem).collect();
            let key = PrivateKeyDer::from_pem_slice(&client.key_pem).map_err(unusable)?;
            builder
                .with_client_auth_cert(chain.map_err(unusable)?, key)
                .map_err(unusable)?
        }
    };
    // HTTP/1.1 only: upgrades need it, and its many connections spread the load over a Service's endpoints.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn webpki(
    roots: Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<WebPkiServerVerifier>, OutboundError> {
    if roots.is_empty() {
        return Err(unusable("x509: no root certificates"));
    }
    WebPkiServerVerifier::builder_with_provider(roots, provider.clone())
        .build()
        .map_err(unusable)
}

fn bundle(pem: &[u8], provider: &Arc<CryptoProvider>) -> Result<Arc<dyn ServerCertVerifier>, OutboundError> {
    let mut store = RootCertStore::empty();
    let mut certificates = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(pem).take(BUNDLE_CERTIFICATES_MAX) {
        let certificate = certificate
            .map_err(|_| unusable("unable to load root certificates: unable to parse bytes as PEM block"))?;
        // Skip an invalid certificate and keep the rest of the bundle.
        let _ = store.add(certificate.clone());
        certificates.push(certificate);
    }
    if store.is_empty() {
        return Err(unusable(
            "unable to load root certificates: unable to parse bytes as PEM block",
        ));
    }
    Ok(Arc::new(BundleVerifier::new(
        webpki(Arc::new(store), provider)?,
        certificates,
    )))
}

/// Returns the host's trust store, which is loaded once.
fn system() -> Arc<RootCertStore> {
    static SYSTEM: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    let read = || {
        let mut store = RootCertStore::empty();
        let loaded = rustls_native_certs::load_native_certs();
        for error in &loaded.errors {
            tracing::warn!(%error, "failed to load some of the host's CA certificates");
        }
        store.add_parsable_certificates(loaded.certs);
        Arc::new(store)
    };
    SYSTEM.get_or_init(read).clone()
}
