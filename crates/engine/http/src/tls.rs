//! Trusted CAs, client certificates, and the rustls configuration that they make.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use engenho_pki::{BundleVerifier, InsecureVerifier};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

use crate::{Error, pem};

/// Maximum number of certificates read from a CA bundle in an API object.
const BUNDLE_CERTIFICATES_MAX: usize = 1_000;

/// The server certificates that a client accepts.
///
/// A certificate that the user gave is accepted as a CA, and as the server's own. One in the host's trust store is
/// accepted only as a CA.
#[derive(Debug, Clone)]
pub enum Trust {
    /// The host's trust store, which is read anew for each client, and these certificates. Both may be empty, so that
    /// a host without CAs can use plain HTTP.
    HostAnd(Vec<CertificateDer<'static>>),
    /// The host's trust store, which is read once for each process, as in Go. It must not be empty.
    Host,
    /// Only these certificates, of which at least one must be valid.
    Only(Vec<CertificateDer<'static>>),
    /// No verification.
    Unverified,
}

impl Trust {
    /// Trusts the host's CAs, and the certificates in `ca_file`, which must have one.
    pub fn host_and_file(ca_file: Option<&Path>) -> Result<Self, Error> {
        let certificates = ca_file.map(pem::read_certificates).transpose()?;
        Ok(Self::HostAnd(certificates.unwrap_or_default()))
    }

    /// Trusts only the `caBundle` of a webhook or an APIService, which must be well-formed PEM.
    pub fn bundle(pem: &[u8]) -> Result<Self, Error> {
        let certificates = CertificateDer::pem_slice_iter(pem).take(BUNDLE_CERTIFICATES_MAX);
        let certificates: Result<_, _> = certificates.collect();
        certificates.map(Self::Only).map_err(|_| Error::Bundle)
    }
}

/// A client certificate with its private key.
#[derive(Debug, Clone)]
pub struct Identity(CertifiedKey);

impl Identity {
    /// Parses a certificate chain, leaf first, and its key.
    pub fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, Error> {
        Self::new(pem::certificates(chain), key)
    }

    /// Reads a certificate chain and its key from files.
    pub fn read(cert_file: &Path, key_file: &Path) -> Result<Self, Error> {
        Self::new(pem::read_certificates(cert_file)?, &pem::read(key_file)?).map_err(|cause| Error::Key {
            path: key_file.to_owned(),
            cause: Box::new(cause),
        })
    }

    fn new(chain: Vec<CertificateDer<'static>>, key: &[u8]) -> Result<Self, Error> {
        let key = PrivateKeyDer::from_pem_slice(&pem::normalize(key)).map_err(Error::Pem)?;
        let key = default_provider().key_provider.load_private_key(key)?;
        let certified = CertifiedKey::new(chain, key);
        match certified.keys_match() {
            Ok(()) | Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::Unknown)) => {}
            // webpki cannot parse X.509 v1, which MicroK8s and OpenSSL before 3.2 issue, and Go accepts.
            Err(error) if error.to_string().contains("UnsupportedCertVersion") => {}
            Err(error) => return Err(error.into()),
        }
        Ok(Self(certified))
    }
}

/// Builds a client configuration without ALPN. Blocks briefly to load the host's trust store.
pub fn tls_config(trust: &Trust, identity: Option<&Identity>) -> Result<ClientConfig, Error> {
    static HOST: OnceLock<Arc<RootCertStore>> = OnceLock::new();
    let provider = Arc::new(default_provider());
    let verifier = |mut roots: Arc<RootCertStore>, own: &[CertificateDer<'static>]| {
        if !own.is_empty() {
            Arc::make_mut(&mut roots).add_parsable_certificates(own.iter().cloned());
        }
        // This fails only without roots.
        let webpki = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(&provider)).build();
        Some(Arc::new(BundleVerifier::new(webpki.ok()?, own.to_vec())) as Arc<dyn ServerCertVerifier>)
    };
    let verifier = match trust {
        Trust::HostAnd(own) => verifier(host_roots(), own),
        Trust::Host => Some(verifier(Arc::clone(HOST.get_or_init(host_roots)), &[]).ok_or(Error::NoRoots)?),
        Trust::Only(own) => Some(verifier(Arc::new(RootCertStore::empty()), own).ok_or(Error::Bundle)?),
        Trust::Unverified => Some(Arc::new(InsecureVerifier::new(Arc::clone(&provider))) as _),
    };
    let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let builder = match verifier {
        Some(verifier) => builder.dangerous().with_custom_certificate_verifier(verifier),
        None => builder.with_root_certificates(RootCertStore::empty()),
    };
    Ok(match identity {
        Some(Identity(key)) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key.clone()))),
        None => builder.with_no_client_auth(),
    })
}

fn host_roots() -> Arc<RootCertStore> {
    static WARNED: OnceLock<()> = OnceLock::new();
    let loaded = rustls_native_certs::load_native_certs();
    if let Some(error) = loaded.errors.first() {
        WARNED.get_or_init(|| tracing::warn!(%error, "failed to load some of the host's CA certificates"));
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(loaded.certs);
    Arc::new(roots)
}
