//! Certificate signing requests (CSRs, PKCS #10) of members that do not hold the CA key. The member generates a key and
//! a CSR, and a replica signs it for the names that the member is allowed.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use rcgen::{
    CertificateParams, CertificateSigningRequestParams, DnType, DnValue, KeyPair, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls_pki_types::{CertificateDer, CertificateSigningRequestDer};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};
use zeroize::Zeroizing;

use crate::ca::{CaError, ClusterCa, LeafTemplate, new_key};
use crate::leaf::{IssuedCertificate, LeafError};
use crate::names::{ClientSubject, ServingNames};

/// Maximum size of a CSR, in bytes.
pub const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// Extended key usage of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Usage {
    /// TLS server.
    Serving,
    /// TLS client.
    Client,
}

/// A new private key and a CSR for it.
pub struct CertificateRequest {
    key: KeyPair,
    request: Vec<u8>,
}

impl fmt::Debug for CertificateRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateRequest").finish_non_exhaustive()
    }
}

impl CertificateRequest {
    /// Generates a key and a CSR with `common_name` and the SANs `names`.
    pub fn generate(common_name: &str, names: &ServingNames) -> Result<Self, CaError> {
        names.check()?;
        let key = new_key()?;
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, common_name.to_owned());
        params.subject_alt_names = names.to_sans().map_err(CaError::Make)?;
        let request = params.serialize_request(&key).map_err(CaError::Make)?;
        Ok(Self {
            request: request.der().to_vec(),
            key,
        })
    }

    /// Returns the CSR in DER.
    pub fn der(&self) -> &[u8] {
        &self.request
    }

    /// Pairs the signed certificate with the private key. Fails if the certificate is for another key.
    pub fn complete(self, certificate: CertificateDer<'static>) -> Result<IssuedCertificate, LeafError> {
        IssuedCertificate::new(certificate, Zeroizing::new(self.key.serialize_der()))
    }
}

/// Limits on the certificate that is issued for a CSR.
#[derive(Debug, Clone)]
pub struct RequestPolicy {
    /// Subject of the issued certificate. The CSR's common name must be this user, or absent.
    pub subject: ClientSubject,
    /// Allowed SANs.
    pub names: ServingNames,
    /// Extended key usage of the issued certificate.
    pub usage: Usage,
    /// Validity period of the issued certificate.
    pub lifetime: Duration,
}

/// Result of signing a CSR.
#[derive(Debug, Clone)]
pub struct SignedCertificate {
    /// The issued certificate.
    pub certificate: CertificateDer<'static>,
    /// Requested SANs that the policy rejected. Callers should log them as a warning.
    pub refused: Vec<String>,
}

impl ClusterCa {
    /// Signs a CSR (DER) within the limits of `policy`, omitting SANs that the policy does not allow. Other requested
    /// extensions and the requested validity are never copied.
    pub fn sign_request(
        &self,
        request: &[u8],
        policy: &RequestPolicy,
        now_ms: u64,
    ) -> Result<SignedCertificate, CaError> {
        if request.len() > REQUEST_BYTES_MAX {
            return Err(CaError::Request(rcgen::Error::CouldNotParseCertificationRequest));
        }
        let parsed = CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(request))
            .map_err(CaError::Request)?;
        if *parsed.public_key.algorithm() != PKCS_ECDSA_P256_SHA256 {
            return Err(CaError::Request(rcgen::Error::UnsupportedSignatureAlgorithm));
        }
        let requested = match parsed.params.distinguished_name.get(&DnType::CommonName) {
            None => "",
            Some(DnValue::Utf8String(text)) => text,
            Some(DnValue::PrintableString(text)) => text.as_str(),
            Some(DnValue::Ia5String(text)) => text.as_str(),
            Some(_) => "(unsupported string type)",
        };
        if !requested.is_empty() && requested != policy.subject.user {
            return Err(CaError::Subject {
                requested: requested.to_owned(),
                allowed: policy.subject.user.clone(),
            });
        }
        let mut refused = Vec::new();
        let mut wanted = ServingNames::new();
        for san in &parsed.params.subject_alt_names {
            match san {
                SanType::DnsName(name) if wanted.add_dns(name.as_str()).is_ok() => {}
                SanType::IpAddress(ip) => wanted.add_ip(*ip),
                SanType::DnsName(name) | SanType::Rfc822Name(name) | SanType::URI(name) => {
                    refused.push(format!("{:?}", name.as_str()))
                }
                _ => refused.push("a name of another type".to_owned()),
            }
        }
        let (names, rest) = wanted.split(&policy.names);
        refused.extend(rest.dns().map(str::to_owned));
        refused.extend(rest.ips().map(|ip| ip.to_string()));
        if policy.usage == Usage::Serving && names.is_empty() {
            return Err(CaError::NoNames {
                refused: refused.join(", "),
            });
        }
        let leaf = LeafTemplate {
            subject: &policy.subject,
            names: &names,
            usage: policy.usage,
            lifetime: policy.lifetime,
        };
        Ok(SignedCertificate {
            certificate: self.sign(&leaf, &parsed.public_key, now_ms)?,
            refused,
        })
    }
}

/// Returns the DNS and IP SANs of a certificate.
pub(crate) fn names_of(certificate: &[u8]) -> Result<ServingNames, LeafError> {
    let malformed = |reason: String| LeafError::Certificate { reason };
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|e| malformed(e.to_string()))?;
    let mut names = ServingNames::new();
    let sans = parsed
        .subject_alternative_name()
        .map_err(|e| malformed(e.to_string()))?;
    for name in sans.iter().flat_map(|s| &s.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.add_dns(name).map_err(|e| malformed(e.to_string()))?,
            GeneralName::IPAddress(bytes) => {
                let ip = <[u8; 4]>::try_from(*bytes)
                    .map(IpAddr::from)
                    .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                    .map_err(|_| malformed("an IP address SAN has an invalid length".into()))?;
                names.add_ip(ip);
            }
            _ => {}
        }
    }
    Ok(names)
}
