//! TLS settings towards clients and backends.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Weak};

use engenho_gateway_config::{BackendTls, ClientValidation, KeyPair, hostname};
use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::unverified::{AnyServer, ListedP521};

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| Arc::new(ring::default_provider()));

/// The certificate for Ingress hosts that have none.
static SELF_SIGNED: LazyLock<Option<Certificate>> = LazyLock::new(|| {
    let made = rcgen::generate_simple_self_signed(["ingress.local".to_owned()]).ok()?;
    Certificate::parse(&KeyPair {
        chain_pem: made.cert.pem(),
        key_pem: made.signing_key.serialize_pem(),
    })
});

/// Returns a number that identifies one set of TLS settings. Connections are reused only with the same settings.
pub(crate) fn next_id() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// A parsed certificate with its key.
#[derive(Debug, Clone)]
pub(crate) struct Certificate {
    pub id: u64,
    key: Arc<CertifiedKey>,
}

impl Certificate {
    pub(crate) fn parse(pair: &KeyPair) -> Option<Self> {
        let chain = CertificateDer::pem_slice_iter(pair.chain_pem.as_bytes()).collect::<Result<_, _>>();
        let key = PrivateKeyDer::from_pem_slice(pair.key_pem.as_bytes()).ok()?;
        let key = CertifiedKey::from_der(chain.ok()?, key, &PROVIDER).ok()?;
        Some(Self {
            id: next_id(),
            key: Arc::new(key),
        })
    }

    fn dns_names(&self) -> Vec<String> {
        let dns_name = |name: &GeneralName<'_>| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        };
        self.key
            .cert
            .first()
            .map(|leaf| names(leaf, dns_name))
            .unwrap_or_default()
    }
}

/// Returns the subject alternative names that `select` picks.
fn names(certificate: &[u8], select: impl Fn(&GeneralName<'_>) -> Option<String>) -> Vec<String> {
    let Ok((_, parsed)) = x509_parser::parse_x509_certificate(certificate) else {
        return Vec::new();
    };
    let extension = parsed.subject_alternative_name().ok().flatten();
    let all = extension.iter().flat_map(|extension| &extension.value.general_names);
    all.filter_map(select).collect()
}

/// Selects a listener's certificate by SNI.
#[derive(Debug, Default)]
pub(crate) struct Resolver {
    /// Keyed by name, or by the suffix of a wildcard. A name may have certificates with different key types.
    by_name: HashMap<String, Vec<Arc<CertifiedKey>>>,
    /// The names for which no wildcard is presented.
    reserved: HashSet<String>,
    fallback: Option<Arc<CertifiedKey>>,
}

impl Resolver {
    /// Creates a resolver whose fallback is self-signed, instead of the first certificate.
    pub(crate) fn with_self_signed() -> Self {
        Self {
            fallback: SELF_SIGNED.as_ref().map(|certificate| Arc::clone(&certificate.key)),
            ..Self::default()
        }
    }

    /// Sets the certificate for names that have none.
    pub(crate) fn set_fallback(&mut self, certificate: &Certificate) {
        self.fallback = Some(Arc::clone(&certificate.key));
    }

    /// Keeps wildcard certificates from being presented for these hosts.
    pub(crate) fn reserve(&mut self, hosts: &[String]) {
        self.reserved.extend(hosts.iter().cloned());
    }

    /// Returns the certificates for a name, the preferred one first.
    pub(crate) fn candidates<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Arc<CertifiedKey>> {
        let name = name.trim_end_matches('.');
        let wildcard = hostname::wildcard_suffixes(name).take(usize::from(!self.reserved.contains(name)));
        [name]
            .into_iter()
            .chain(wildcard)
            .filter_map(|name| self.by_name.get(name))
            .flatten()
    }

    /// Adds a certificate for `hosts`, or for its own names. Earlier certificates are preferred.
    pub(crate) fn add(&mut self, certificate: &Certificate, hosts: &[String]) {
        self.fallback.get_or_insert_with(|| Arc::clone(&certificate.key));
        let own = hosts.is_empty().then(|| certificate.dns_names());
        for host in own.as_deref().unwrap_or(hosts) {
            let known = self.by_name.entry(host.trim_start_matches('*').to_owned()).or_default();
            known.push(Arc::clone(&certificate.key));
        }
    }
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let mut candidates = self.candidates(hello.server_name().unwrap_or_default());
        let usable = candidates.find(|candidate| candidate.key.choose_scheme(hello.signature_schemes()).is_some());
        usable.or(self.fallback.as_ref()).cloned()
    }
}

fn roots(pem: &str) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
    roots
}

/// Returns the host's CAs. All backends share one copy, which is read again once none uses it.
fn system_roots() -> Arc<RootCertStore> {
    static SHARED: Mutex<Weak<RootCertStore>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock();
    shared.upgrade().unwrap_or_else(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let roots = Arc::new(roots);
        *shared = Arc::downgrade(&roots);
        roots
    })
}

/// Returns the check of client certificates, or `None` if the CAs or the revocation lists are unusable.
pub(crate) fn client_verifier(ca_pem: &str, crl_pem: &str) -> Option<Arc<dyn ClientCertVerifier>> {
    let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(crl_pem.as_bytes()).collect();
    let lists = lists
        .ok()
        .filter(|lists| !lists.is_empty() || crl_pem.trim().is_empty())?;
    let builder = WebPkiClientVerifier::builder_with_provider(roots(ca_pem).into(), PROVIDER.clone());
    builder.with_crls(lists).build().ok()
}

/// Returns the settings of a listener, or `None` if it must check clients against CAs that are unusable.
pub(crate) fn server_config(
    resolver: Resolver,
    clients: Option<&ClientValidation>,
    is_http: bool,
) -> Option<Arc<ServerConfig>> {
    let verifier: Arc<dyn ClientCertVerifier> = match clients {
        None => WebPkiClientVerifier::no_client_auth(),
        Some(clients) if clients.is_optional => Arc::new(AnyClient),
        Some(clients) => client_verifier(&clients.ca_pem, "")?,
    };
    let builder = ServerConfig::builder_with_provider(PROVIDER.clone()).with_safe_default_protocol_versions();
    let mut config = builder
        .ok()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(resolver));
    config.ticketer = ring::Ticketer::new().ok()?;
    if is_http {
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    }
    Some(Arc::new(config))
}

/// Implements the checks that the peer holds the key of its certificate.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls12_signature(
                message,
                certificate,
                signed,
                &PROVIDER.signature_verification_algorithms,
            )
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(
                message,
                certificate,
                signed,
                &PROVIDER.signature_verification_algorithms,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
}

/// `AllowInsecureFallback`: asks for a client certificate, and accepts any or none.
#[derive(Debug)]
struct AnyClient;

impl ClientCertVerifier for AnyClient {
    signature_checks!();

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }
}

/// Returns whether a handshake has failed because of the server's certificate.
pub(crate) fn is_untrusted(error: &std::io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    matches!(cause, Some(Error::InvalidCertificate(_)))
}

/// Returns whether a certificate is itself among the trusted ones, and has not expired. webpki refuses a server's
/// certificate that is marked as a CA, as most self-signed ones are.
fn is_pinned(leaf: &CertificateDer<'_>, ca_pem: &str, now: UnixTime) -> bool {
    let is_current = || {
        let (_, parsed) = x509_parser::parse_x509_certificate(leaf).ok()?;
        let now = ASN1Time::from_timestamp(now.as_secs().try_into().ok()?).ok()?;
        Some(parsed.validity().is_valid_at(now))
    };
    let mut trusted = CertificateDer::pem_slice_iter(ca_pem.as_bytes()).flatten();
    trusted.any(|trusted| *trusted == **leaf) && is_current() == Some(true)
}

/// The verification of a backend.
#[derive(Debug)]
pub(crate) struct BackendVerifier {
    pub id: u64,
    /// The name for SNI.
    hostname: String,
    /// `None` accepts any certificate.
    policy: Option<(BackendTls, Arc<RootCertStore>)>,
}

impl BackendVerifier {
    pub(crate) fn new(policy: &BackendTls) -> Arc<Self> {
        let mut own = roots(&policy.ca_pem);
        let roots = match policy.system_roots {
            true if own.is_empty() => system_roots(),
            true => {
                own.roots.extend(system_roots().roots.iter().cloned());
                Arc::new(own)
            }
            false => Arc::new(own),
        };
        Arc::new(Self {
            id: next_id(),
            hostname: policy.hostname.clone(),
            policy: Some((policy.clone(), roots)),
        })
    }

    /// Returns the verifier for ingress-nginx's `backend-protocol: HTTPS`, which verifies nothing.
    pub(crate) fn unverified() -> &'static Arc<Self> {
        static UNVERIFIED: LazyLock<Arc<BackendVerifier>> = LazyLock::new(|| BackendVerifier::unverified_for(""));
        &UNVERIFIED
    }

    /// Returns a verifier that verifies nothing, and sends this name in SNI.
    pub(crate) fn unverified_for(hostname: &str) -> Arc<Self> {
        Arc::new(Self {
            id: next_id(),
            hostname: hostname.to_owned(),
            policy: None,
        })
    }

    /// Returns the name for SNI, if there is one.
    pub(crate) fn server_name(&self) -> Option<ServerName<'static>> {
        ServerName::try_from(self.hostname.clone()).ok()
    }

    pub(crate) fn client_config(
        self: &Arc<Self>,
        identity: Option<&Certificate>,
        http2: bool,
    ) -> Result<ClientConfig, Error> {
        self.config_with(PROVIDER.clone(), identity, http2)
    }

    /// Returns the settings for a second attempt, with [`ListedP521`].
    pub(crate) fn p521_config(
        self: &Arc<Self>,
        identity: Option<&Certificate>,
        http2: bool,
    ) -> Result<ClientConfig, Error> {
        let mut provider = ring::default_provider();
        provider.kx_groups.push(&ListedP521);
        self.config_with(Arc::new(provider), identity, http2)
    }

    fn config_with(
        self: &Arc<Self>,
        provider: Arc<CryptoProvider>,
        identity: Option<&Certificate>,
        http2: bool,
    ) -> Result<ClientConfig, Error> {
        let verifier: Arc<dyn ServerCertVerifier> = match self.policy {
            Some(_) => Arc::<Self>::clone(self),
            None => Arc::new(AnyServer(
                provider.signature_verification_algorithms.supported_schemes(),
            )),
        };
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match identity {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity.key.clone()))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = rustls::client::Resumption::disabled();
        config.alpn_protocols = vec![if http2 { b"h2".to_vec() } else { b"http/1.1".to_vec() }];
        Ok(config)
    }
}

impl ServerCertVerifier for BackendVerifier {
    signature_checks!();

    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some((policy, roots)) = &self.policy else {
            return Ok(ServerCertVerified::assertion());
        };
        let (parsed, algorithms) = (
            ParsedCertificate::try_from(leaf)?,
            PROVIDER.signature_verification_algorithms.all,
        );
        if let Err(error) = verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)
            && !is_pinned(leaf, &policy.ca_pem, now)
        {
            return Err(error);
        }
        let has_name = |name: &String| {
            ServerName::try_from(name.as_str()).is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
        };
        let listed = |name: &GeneralName<'_>| match name {
            GeneralName::URI(uri) => policy.uris.iter().find(|listed| listed == uri).cloned(),
            GeneralName::DNSName(name) => policy
                .dns_names
                .iter()
                .find(|listed| hostname::covers(listed, name))
                .cloned(),
            _ => None,
        };
        let is_valid = match policy.dns_names.is_empty() && policy.uris.is_empty() {
            true => has_name(&policy.hostname),
            false => policy.dns_names.iter().any(has_name) || !names(leaf, listed).is_empty(),
        };
        let verified = is_valid.then(ServerCertVerified::assertion);
        verified.ok_or(Error::InvalidCertificate(CertificateError::NotValidForName))
    }
}
