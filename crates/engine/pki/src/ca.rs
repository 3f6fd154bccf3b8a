//! The cluster's X.509 certificate authority (CA).

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::Zeroizing;

use crate::csr::Usage;
use crate::der;
use crate::leaf::{IssuedCertificate, LeafError, validity};
use crate::names::{ClientSubject, NameError, ServingNames};
use crate::serial::Serial;
use crate::trust::allows_intermediates;

/// Validity period of a CA certificate.
pub const CA_LIFETIME: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Default validity period of serving certificates.
pub const SERVING_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// Default validity period of client certificates.
pub const CLIENT_LIFETIME: Duration = Duration::from_secs(90 * 86_400);
/// Time by which certificates are backdated to tolerate clock skew, capped at a tenth of their validity period.
pub const BACKDATE: Duration = Duration::from_secs(5 * 60);
/// 2025-08-27, the release date of Kubernetes 1.34, in Unix milliseconds. An earlier clock is considered unset.
pub const CLOCK_MIN_MS: u64 = 1_756_252_800_000;

/// Error loading a CA or issuing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// Generating or signing a key or certificate failed.
    #[error("failed to generate a certificate: {0}")]
    Make(#[source] rcgen::Error),
    /// The operating system's random number generator failed.
    #[error("failed to get random bytes from the operating system for a certificate serial number")]
    Random,
    /// The certificate or its key is invalid.
    #[error(transparent)]
    Leaf(#[from] LeafError),
    /// A subject or subject alternative name is invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// The stored CA is invalid.
    #[error("failed to load the cluster CA: {reason}")]
    Read {
        /// Description of the failure.
        reason: String,
    },
    /// The current time is outside the CA's validity period.
    #[error(
        "the cluster CA has expired or is not yet valid (valid from {not_before_ms} to {not_after_ms}, current time {now_ms}, in Unix milliseconds); set this machine's clock"
    )]
    NotValidNow {
        /// Start of the validity period.
        not_before_ms: u64,
        /// End of the validity period.
        not_after_ms: u64,
        /// Current time on this machine.
        now_ms: u64,
    },
    /// A timestamp is out of range for X.509.
    #[error("timestamp {ms} (Unix milliseconds) is out of range for a certificate")]
    Time {
        /// The timestamp, in Unix milliseconds.
        ms: u64,
    },
    /// The CSR is malformed or has an invalid signature.
    #[error("invalid certificate signing request: {0}")]
    Request(#[source] rcgen::Error),
    /// The CSR has a subject that the requester is not allowed.
    #[error(
        "the certificate signing request has the common name {requested:?}, but the requester is only allowed {allowed:?}"
    )]
    Subject {
        /// The common name in the CSR.
        requested: String,
        /// The allowed common name.
        allowed: String,
    },
    /// The CSR has no subject alternative name that the requester is allowed.
    #[error(
        "the certificate signing request has no DNS name or IP address that the requester is allowed; rejected: {refused}"
    )]
    NoNames {
        /// The rejected names, comma-separated.
        refused: String,
    },
}

/// A CA certificate with its private key. Cheap to clone.
#[derive(Clone)]
pub struct ClusterCa {
    certificate: CertificateDer<'static>,
    key: Arc<KeyPair>,
    /// Public key of the member to record in serial numbers.
    requester: Option<[u8; 32]>,
    not_before_ms: u64,
    not_after_ms: u64,
}

impl fmt::Debug for ClusterCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterCa")
            .field("not_before_ms", &self.not_before_ms)
            .field("not_after_ms", &self.not_after_ms)
            .finish_non_exhaustive()
    }
}

/// Template of a leaf certificate: everything except its public key.
pub(crate) struct LeafTemplate<'a> {
    pub(crate) subject: &'a ClientSubject,
    pub(crate) names: &'a ServingNames,
    pub(crate) usage: Usage,
    pub(crate) lifetime: Duration,
}

impl ClusterCa {
    /// Generates a CA: ECDSA P-256, valid for ten years, with the subject `CN=engenho-ca@<seconds>, OU=<cluster>`.
    pub fn generate(cluster: &str, now_ms: u64) -> Result<Self, CaError> {
        Self::named("engenho-ca", cluster, now_ms)
    }

    /// Generates the front-proxy CA (`--requestheader-client-ca-file`). It must sign only front-proxy clients, because
    /// their certificates allow asserting any user in request headers.
    pub fn generate_front_proxy(cluster: &str, now_ms: u64) -> Result<Self, CaError> {
        Self::named("engenho-front-proxy-ca", cluster, now_ms)
    }

    fn named(name: &str, cluster: &str, now_ms: u64) -> Result<Self, CaError> {
        let (key, params) = (new_key()?, Self::ca_params(name, cluster, now_ms)?);
        Self::new(params.self_signed(&key).map_err(CaError::Make)?.into(), key)
    }

    /// Generates the CA that replaces this one. Also returns the new CA's certificate cross-signed by this one, in PEM:
    /// a server that sends it is still trusted by clients that have only this CA. A CA with a path length of 0 cannot
    /// cross-sign.
    pub fn successor(&self, cluster: &str, now_ms: u64) -> Result<(Self, Option<String>), CaError> {
        let (key, mut params) = (new_key()?, Self::ca_params("engenho-ca", cluster, now_ms)?);
        let certificate = params.self_signed(&key).map_err(CaError::Make)?;
        let mut cross_signed = None;
        if allows_intermediates(&self.certificate) {
            params.not_after = to_date_time(self.not_after_ms)?;
            params.use_authority_key_identifier_extension = true;
            let issuer = Issuer::from_ca_cert_der(&self.certificate, &*self.key).map_err(CaError::Make)?;
            let signed = params.signed_by(&key, &issuer).map_err(CaError::Make)?;
            cross_signed = Some(crate::leaf::encode_pem("CERTIFICATE", signed.der()));
        }
        Ok((Self::new(certificate.into(), key)?, cross_signed))
    }

    fn ca_params(name: &str, cluster: &str, now_ms: u64) -> Result<CertificateParams, CaError> {
        let mut params = params(now_ms, CA_LIFETIME, u64::MAX, None)?;
        // The founding member's clock may be ahead and get corrected later.
        params.not_before = params.not_before.min(to_date_time(CLOCK_MIN_MS)?);
        params
            .distinguished_name
            .push(DnType::CommonName, format!("{name}@{}", now_ms / 1000));
        params
            .distinguished_name
            .push(DnType::OrganizationalUnitName, cluster.to_owned());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![
            KeyUsagePurpose::DigitalSignature,
            KeyUsagePurpose::KeyCertSign,
            KeyUsagePurpose::CrlSign,
        ];
        Ok(params)
    }

    fn new(certificate: CertificateDer<'static>, key: KeyPair) -> Result<Self, CaError> {
        let read = |reason: String| CaError::Read { reason };
        if !key.is_compatible(&PKCS_ECDSA_P256_SHA256) {
            return Err(read("the private key is not ECDSA P-256".into()));
        }
        let (not_before_ms, not_after_ms) = validity(&certificate)?;
        let (_, parsed) = X509Certificate::from_der(&certificate).map_err(|e| read(e.to_string()))?;
        if !parsed.is_ca() {
            return Err(read("the certificate is not a CA certificate".into()));
        }
        if *parsed.public_key().subject_public_key.data != *key.der_bytes() {
            return Err(read("the private key does not match the certificate".into()));
        }
        Ok(Self {
            certificate,
            key: Arc::new(key),
            requester: None,
            not_before_ms,
            not_after_ms,
        })
    }

    /// Parses the output of [`ClusterCa::to_pem`].
    pub fn from_pem(pem: &str) -> Result<Self, CaError> {
        let certificate =
            CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| CaError::Read { reason: e.to_string() })?;
        let key =
            PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).map_err(|e| CaError::Read { reason: e.to_string() })?;
        let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ECDSA_P256_SHA256)
            .map_err(|e| CaError::Read { reason: e.to_string() })?;
        Self::new(certificate, key)
    }

    /// Returns the certificate and private key in PEM. The result is secret: store it with [`crate::write_private`].
    pub fn to_pem(&self) -> Zeroizing<String> {
        let mut text = Zeroizing::new(self.certificate_pem());
        let key = Zeroizing::new(self.key.serialize_der());
        let key = Zeroizing::new(crate::leaf::encode_pem("PRIVATE KEY", &key));
        text.push_str(&key);
        text
    }

    /// Returns the CA certificate in PEM, for clients to trust.
    pub fn certificate_pem(&self) -> String {
        crate::leaf::encode_pem("CERTIFICATE", &self.certificate)
    }

    /// Returns the CA certificate in DER.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    /// Returns the expiry time, in Unix milliseconds.
    pub fn not_after_ms(&self) -> u64 {
        self.not_after_ms
    }

    /// Signs a message with the CA's key (ECDSA P-256 with SHA-256, DER), for certificates that are built outside this
    /// crate.
    pub fn sign_message(&self, message: &[u8]) -> Result<Vec<u8>, CaError> {
        rcgen::SigningKey::sign(self.key.as_ref(), message).map_err(CaError::Make)
    }

    /// Returns a copy of this CA that records `member`, a public key, in the [`Serial`] of the certificates it issues.
    #[must_use]
    pub fn on_behalf_of(&self, member: &[u8; 32]) -> Self {
        Self {
            requester: Some(*member),
            ..self.clone()
        }
    }

    /// Issues a serving certificate with a new key.
    pub fn issue_serving(
        &self,
        common_name: &str,
        names: &ServingNames,
        lifetime: Duration,
        now_ms: u64,
    ) -> Result<IssuedCertificate, CaError> {
        let subject = ClientSubject::new(common_name, [] as [&str; 0]);
        self.issue(
            &LeafTemplate {
                subject: &subject,
                names,
                usage: Usage::Serving,
                lifetime,
            },
            now_ms,
        )
    }

    /// Issues a client certificate with a new key.
    pub fn issue_client(
        &self,
        subject: &ClientSubject,
        lifetime: Duration,
        now_ms: u64,
    ) -> Result<IssuedCertificate, CaError> {
        self.issue(
            &LeafTemplate {
                subject,
                names: &ServingNames::new(),
                usage: Usage::Client,
                lifetime,
            },
            now_ms,
        )
    }

    fn issue(&self, leaf: &LeafTemplate<'_>, now_ms: u64) -> Result<IssuedCertificate, CaError> {
        let key = new_key()?;
        let certificate = self.sign(leaf, &key, now_ms)?;
        Ok(IssuedCertificate::of(certificate, &key)?)
    }

    /// Signs a leaf certificate for a public key. The certificate expires no later than the CA.
    pub(crate) fn sign(
        &self,
        leaf: &LeafTemplate<'_>,
        key: &impl PublicKeyData,
        now_ms: u64,
    ) -> Result<CertificateDer<'static>, CaError> {
        leaf.subject.check()?;
        leaf.names.check()?;
        if now_ms < self.not_before_ms || now_ms >= self.not_after_ms {
            return Err(CaError::NotValidNow {
                not_before_ms: self.not_before_ms,
                not_after_ms: self.not_after_ms,
                now_ms,
            });
        }
        let mut params = params(now_ms, leaf.lifetime, self.not_after_ms, self.requester.as_ref())?;
        let subject = leaf.subject;
        if let [group] = subject.groups.as_slice() {
            params.distinguished_name.push(DnType::OrganizationName, group.clone());
        }
        params.distinguished_name.push(DnType::CommonName, subject.user.clone());
        params.subject_alt_names = leaf.names.to_sans().map_err(CaError::Make)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match leaf.usage {
            Usage::Serving => vec![ExtendedKeyUsagePurpose::ServerAuth],
            Usage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        let issuer = Issuer::from_ca_cert_der(&self.certificate, &*self.key).map_err(CaError::Make)?;
        let certificate = params.signed_by(key, &issuer).map_err(CaError::Make)?;
        if subject.groups.len() < 2 {
            return Ok(certificate.into());
        }
        der::with_subject(certificate.der(), subject, &*self.key)
            .ok_or(CaError::Make(rcgen::Error::CouldNotParseCertificate))
    }
}

/// Generates an ECDSA P-256 key.
pub(crate) fn new_key() -> Result<KeyPair, CaError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(CaError::Make)
}

/// Converts Unix milliseconds to the `time` crate's type, which rcgen's API requires.
fn to_date_time(ms: u64) -> Result<OffsetDateTime, CaError> {
    i64::try_from(ms / 1000)
        .ok()
        .and_then(|s| OffsetDateTime::from_unix_timestamp(s).ok())
        .ok_or(CaError::Time { ms })
}

/// Returns certificate parameters with only the validity period and serial number set.
fn params(
    now_ms: u64,
    lifetime: Duration,
    not_after_max_ms: u64,
    requester: Option<&[u8; 32]>,
) -> Result<CertificateParams, CaError> {
    let backdate = BACKDATE.min(lifetime / 10);
    let ms = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let mut params = CertificateParams::default();
    params.not_before = to_date_time(now_ms.saturating_sub(ms(backdate)))?;
    // X.509 times are whole seconds, so round up.
    let not_after = now_ms.saturating_add(ms(lifetime)).saturating_add(999);
    params.not_after = to_date_time(not_after.min(not_after_max_ms))?;
    params.distinguished_name = DistinguishedName::new();
    params.serial_number = Some(SerialNumber::from_slice(&Serial::generate(requester)?.0));
    Ok(params)
}
