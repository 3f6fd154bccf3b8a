//! TLS configuration of the listener, and client certificate authentication.
//!
//! As upstream, the handshake accepts any client certificate whose private key the peer holds. The chain is verified
//! per request, so an untrusted certificate gets a readable 401 instead of a TLS alert, and client CAs can change while
//! connections stay open.

use std::fmt;
use std::sync::Arc;

use engenho_authz::identity_from_certificate;
use parking_lot::{Mutex, RwLock};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ResolvesServerCert, WebPkiClientVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig, SignatureScheme};

use crate::authorizer::Identity;

/// Time for which a connection caches the verification of its client certificate.
const VERIFICATION_TTL_MS: u64 = 10_000;

/// Invalid client CAs or TLS settings.
#[derive(Debug, thiserror::Error)]
pub enum RootsError {
    /// A CA certificate is invalid.
    #[error("invalid client CA certificate: {0}")]
    Certificate(#[source] rustls::Error),
    /// No verifier can be built from the CAs.
    #[error("failed to build the client certificate verifier: {0}")]
    Verifier(#[source] rustls::server::VerifierBuilderError),
    /// No TLS protocol version is usable.
    #[error("failed to configure TLS: {0}")]
    Protocol(#[source] rustls::Error),
}

/// The trusted CAs of client certificates. They can be replaced at any time.
pub struct ClientRoots {
    verifier: RwLock<(u64, Option<Arc<dyn ClientCertVerifier>>)>,
}

impl fmt::Debug for ClientRoots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientRoots").finish_non_exhaustive()
    }
}

impl ClientRoots {
    /// Creates the set from DER certificates. An empty set rejects every client certificate.
    pub fn new<'a>(authorities: impl IntoIterator<Item = &'a [u8]>) -> Result<Self, RootsError> {
        let roots = Self {
            verifier: RwLock::new((0, None)),
        };
        roots.replace(authorities)?;
        Ok(roots)
    }

    /// Replaces the CAs, for both new and open connections.
    pub fn replace<'a>(&self, authorities: impl IntoIterator<Item = &'a [u8]>) -> Result<(), RootsError> {
        let mut store = RootCertStore::empty();
        for der in authorities {
            store
                .add(CertificateDer::from(der.to_vec()))
                .map_err(RootsError::Certificate)?;
        }
        let verifier = if store.is_empty() {
            None
        } else {
            let builder =
                WebPkiClientVerifier::builder_with_provider(Arc::new(store), Arc::new(ring::default_provider()));
            Some(builder.build().map_err(RootsError::Verifier)?)
        };
        let mut slot = self.verifier.write();
        *slot = (slot.0 + 1, verifier);
        Ok(())
    }

    fn current(&self) -> (u64, Option<Arc<dyn ClientCertVerifier>>) {
        self.verifier.read().clone()
    }
}

/// A client's certificate chain and its cached verification result.
pub struct PeerCertificate {
    chain: Vec<CertificateDer<'static>>,
    is_revoked: bool,
    not_after_ms: std::sync::OnceLock<u64>,
    verified: Mutex<Option<Verification>>,
    /// Cached result of the verification against the front proxy CAs.
    verified_as_proxy: Mutex<Option<Verification>>,
}

struct Verification {
    generation: u64,
    at_ms: u64,
    result: Result<Identity, String>,
}

impl PeerCertificate {
    /// Wraps a certificate chain, leaf first.
    pub fn new(chain: Vec<CertificateDer<'static>>) -> Self {
        Self {
            chain,
            is_revoked: false,
            verified: Mutex::new(None),
            not_after_ms: std::sync::OnceLock::new(),
            verified_as_proxy: Mutex::new(None),
        }
    }

    pub(super) fn revoked_if(self, is_revoked: bool) -> Self {
        Self { is_revoked, ..self }
    }

    /// Verifies the chain and returns its user: the common name, with the organisations as groups.
    pub fn identity(&self, roots: &ClientRoots, now_ms: u64) -> Result<Identity, String> {
        if self.is_revoked {
            return Err("the certificate is revoked".to_owned());
        }
        self.verify_cached(roots, now_ms, &self.verified)
    }

    /// Returns when the certificate expires, in Unix milliseconds; 0 if it is malformed.
    pub(super) fn not_after_ms(&self) -> u64 {
        *self.not_after_ms.get_or_init(|| {
            let parsed = self
                .chain
                .first()
                .and_then(|leaf| x509_parser::parse_x509_certificate(leaf).ok());
            let seconds = parsed.map_or(0, |(_, leaf)| leaf.validity().not_after.timestamp());
            u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)
        })
    }

    /// Verifies the chain against the front proxy CAs and returns the proxy's identity.
    pub(super) fn proxy(&self, roots: &ClientRoots, now_ms: u64) -> Result<Identity, String> {
        self.verify_cached(roots, now_ms, &self.verified_as_proxy)
    }

    fn verify_cached(
        &self,
        roots: &ClientRoots,
        now_ms: u64,
        verified: &Mutex<Option<Verification>>,
    ) -> Result<Identity, String> {
        let (generation, verifier) = roots.current();
        let mut verified = verified.lock();
        if let Some(j) = &*verified
            && j.generation == generation
            && now_ms.abs_diff(j.at_ms) < VERIFICATION_TTL_MS
        {
            return j.result.clone();
        }
        let result = verify(&self.chain, verifier.as_deref(), now_ms);
        *verified = Some(Verification {
            generation,
            at_ms: now_ms,
            result: result.clone(),
        });
        result
    }
}

fn verify(
    chain: &[CertificateDer<'static>],
    verifier: Option<&dyn ClientCertVerifier>,
    now_ms: u64,
) -> Result<Identity, String> {
    let verifier = verifier.ok_or("no client CA is configured")?;
    let (leaf, intermediates) = chain.split_first().ok_or("the certificate chain is empty")?;
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_millis(now_ms));
    verifier
        .verify_client_cert(leaf, intermediates, now)
        .map_err(|e| e.to_string())?;
    identity_from_certificate(leaf).map_err(|e| e.to_string())
}

/// Accepts any client certificate whose private key the peer proves to hold.
#[derive(Debug)]
struct RequestAnyCertificate(WebPkiSupportedAlgorithms);

impl ClientCertVerifier for RequestAnyCertificate {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

/// Returns a server configuration for TLS 1.2 and 1.3, HTTP/2 and HTTP/1.1, with optional client certificates.
pub fn server_config(certificates: Arc<dyn ResolvesServerCert>) -> Result<ServerConfig, RootsError> {
    let provider: CryptoProvider = ring::default_provider();
    let verifier = Arc::new(RequestAnyCertificate(provider.signature_verification_algorithms));
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .map_err(RootsError::Protocol)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(certificates);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // No session resumption: a resumed session would keep using the old certificate after a rotation.
    config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
