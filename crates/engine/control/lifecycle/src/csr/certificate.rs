//! X.509 certificate construction for the CSR signer (RFC 5280).
//!
//! The subject, public key and subject alternative names are copied verbatim from the request, so any key type and
//! subject work. Everything else is set here; in particular, the request's other extensions are ignored.

use std::time::Duration;

use der::asn1::{AnyRef, GeneralizedTime, ObjectIdentifier, OctetString, UtcTime};
use der::flagset::FlagSet;
use der::oid::AssociatedOid;
use der::{Decode, Encode};
use engenho_pki::der::{ECDSA_SHA256, TbsCertificate, signed_certificate};
use x509_cert::Version;
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, KeyUsages, SubjectAltName,
};
use x509_cert::serial_number::SerialNumber;
use x509_cert::time::{Time, Validity};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::authority::{Authority, AuthorityError};

/// API usage names and their bits in the keyUsage extension.
const KEY_USAGES: [(&str, KeyUsages); 10] = [
    ("signing", KeyUsages::DigitalSignature),
    ("digital signature", KeyUsages::DigitalSignature),
    ("content commitment", KeyUsages::NonRepudiation),
    ("key encipherment", KeyUsages::KeyEncipherment),
    ("data encipherment", KeyUsages::DataEncipherment),
    ("key agreement", KeyUsages::KeyAgreement),
    ("cert sign", KeyUsages::KeyCertSign),
    ("crl sign", KeyUsages::CRLSign),
    ("encipher only", KeyUsages::EncipherOnly),
    ("decipher only", KeyUsages::DecipherOnly),
];
/// API usage names and their extKeyUsage OIDs.
const PURPOSES: [(&str, ObjectIdentifier); 13] = [
    ("any", ObjectIdentifier::new_unwrap("2.5.29.37.0")),
    ("server auth", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1")),
    ("client auth", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.2")),
    ("code signing", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.3")),
    ("email protection", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.4")),
    ("s/mime", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.4")),
    ("ipsec end system", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.5")),
    ("ipsec tunnel", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.6")),
    ("ipsec user", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.7")),
    ("timestamping", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.8")),
    ("ocsp signing", ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.9")),
    ("microsoft sgc", ObjectIdentifier::new_unwrap("1.3.6.1.4.1.311.10.3.3")),
    ("netscape sgc", ObjectIdentifier::new_unwrap("2.16.840.1.113730.4.1")),
];

/// Error of issuing a certificate.
#[derive(Debug, thiserror::Error)]
pub(super) enum CertificateError {
    /// The request is malformed or its signature is invalid.
    #[error("unable to verify certificate request signature: {0}")]
    Request(String),
    /// A usage is unknown.
    #[error("unrecognized usage values: [{0:?}]")]
    Usage(String),
    /// The CA certificate is missing on this member or cannot be parsed.
    #[error("no usable cluster CA certificate on this member")]
    NoAuthority,
    /// A field has a value that a certificate cannot hold.
    #[error("failed to encode the certificate: {0}")]
    Encoding(#[from] der::Error),
    /// Signing failed.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
}

/// Certificate fields that do not come from the PKCS #10 request.
pub(super) struct CertificateTerms<'a> {
    /// The CSR's `spec.usages`.
    pub usages: &'a [String],
    /// `notBefore` in Unix seconds.
    pub not_before_s: i64,
    /// `notAfter` in Unix seconds. It is capped at the CA's expiry.
    pub not_after_s: i64,
    /// Serial number, unique per CA.
    pub serial: [u8; 16],
}

/// Issues a certificate for a PKCS #10 request (DER), as DER.
pub(super) fn issue(
    request: &[u8],
    terms: &CertificateTerms<'_>,
    authority: &dyn Authority,
) -> Result<Vec<u8>, CertificateError> {
    let csr_error = |error: &dyn std::fmt::Display| CertificateError::Request(error.to_string());
    let (_, request) = X509CertificationRequest::from_der(request).map_err(|error| csr_error(&error))?;
    request.verify_signature().map_err(|error| csr_error(&error))?;
    let issuer = authority.certificate().ok_or(CertificateError::NoAuthority)?;
    let (_, issuer) = X509Certificate::from_der(&issuer).map_err(|_| CertificateError::NoAuthority)?;

    let asked = &request.certification_request_info;
    let is_nameless = asked.subject.iter_attributes().next().is_none();
    let mut extensions = usages(terms.usages)?;
    let not_a_ca = BasicConstraints {
        ca: false,
        path_len_constraint: None,
    };
    extensions.push(extension(&not_a_ca, true)?);
    if let Some(id) = key_id(&issuer) {
        let identifier = AuthorityKeyIdentifier {
            key_identifier: Some(OctetString::new(id)?),
            authority_cert_issuer: None,
            authority_cert_serial_number: None,
        };
        extensions.push(extension(&identifier, false)?);
    }
    if let Some(names) = names(&request) {
        extensions.push(Extension {
            extn_id: SubjectAltName::OID,
            critical: is_nameless,
            extn_value: OctetString::new(names)?,
        });
    }

    let not_after_s = terms.not_after_s.min(issuer.validity().not_after.timestamp());
    let mut serial = terms.serial;
    // Make the serial number positive and exactly 16 bytes long.
    serial[0] = (serial[0] & 0x7f) | 0x40;
    let tbs = TbsCertificate {
        version: Version::V3,
        serial_number: SerialNumber::new(&serial)?,
        signature: ECDSA_SHA256,
        issuer: AnyRef::from_der(issuer.subject().as_raw())?,
        validity: Validity {
            not_before: time(terms.not_before_s)?,
            not_after: time(not_after_s)?,
        },
        subject: AnyRef::from_der(asked.subject.as_raw()).map_err(|error| csr_error(&error))?,
        public_key: AnyRef::from_der(asked.subject_pki.raw).map_err(|error| csr_error(&error))?,
        extensions,
    };
    let tbs = tbs.to_der()?;
    let signature = authority.sign(&tbs)?;
    Ok(signed_certificate(&tbs, &signature)?)
}

/// Encodes a certificate as PEM (RFC 7468).
pub(super) fn pem(der: &[u8]) -> String {
    let config = ::pem::EncodeConfig::new().set_line_ending(::pem::LineEnding::LF);
    ::pem::encode_config(&::pem::Pem::new("CERTIFICATE", der), config)
}

fn extension<T: AssociatedOid + Encode>(value: &T, critical: bool) -> der::Result<Extension> {
    Ok(Extension {
        extn_id: T::OID,
        critical,
        extn_value: OctetString::new(value.to_der()?)?,
    })
}

/// Returns the keyUsage and extKeyUsage extensions.
fn usages(usages: &[String]) -> Result<Vec<Extension>, CertificateError> {
    let mut bits = FlagSet::<KeyUsages>::default();
    let mut purposes = Vec::new();
    for usage in usages {
        if let Some((_, bit)) = KEY_USAGES.iter().find(|(name, _)| name == usage) {
            bits |= *bit;
        } else if let Some((_, purpose)) = PURPOSES.iter().find(|(name, _)| name == usage) {
            if !purposes.contains(purpose) {
                purposes.push(*purpose);
            }
        } else {
            return Err(CertificateError::Usage(usage.clone()));
        }
    }
    let mut extensions = Vec::new();
    if !bits.is_empty() {
        extensions.push(extension(&KeyUsage(bits), true)?);
    }
    if !purposes.is_empty() {
        extensions.push(extension(&ExtendedKeyUsage(purposes), false)?);
    }
    Ok(extensions)
}

/// Returns the subject key identifier of the CA certificate.
fn key_id<'a>(issuer: &X509Certificate<'a>) -> Option<&'a [u8]> {
    issuer
        .extensions()
        .iter()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
            _ => None,
        })
}

/// Returns the encoded value of the request's subjectAltName extension.
fn names<'a>(request: &'a X509CertificationRequest<'_>) -> Option<&'a [u8]> {
    request
        .certification_request_info
        .iter_attributes()
        .find_map(|attribute| {
            let ParsedCriAttribute::ExtensionRequest(asked) = attribute.parsed_attribute() else {
                return None;
            };
            let is_names = |value: &ParsedExtension<'_>| matches!(value, ParsedExtension::SubjectAlternativeName(_));
            let names = asked
                .extensions
                .iter()
                .find(|extension| is_names(extension.parsed_extension()));
            names.map(|names| names.value)
        })
}

/// Returns a validity bound as `UTCTime`, or from 2050 on as `GeneralizedTime`.
fn time(unix_s: i64) -> der::Result<Time> {
    let since_1970 = Duration::from_secs(u64::try_from(unix_s).unwrap_or(0));
    let short = UtcTime::from_unix_duration(since_1970).map(Time::from);
    short.or_else(|_| GeneralizedTime::from_unix_duration(since_1970).map(Time::from))
}

#[cfg(test)]
#[path = "certificate_tests.rs"]
mod tests;
