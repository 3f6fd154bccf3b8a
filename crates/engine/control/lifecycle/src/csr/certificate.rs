//! X.509 certificate construction for the CSR signer (X.690 DER, RFC 5280).
//!
//! The subject, public key and subject alternative names are copied verbatim from the request, so any key type and
//! subject work. Everything else is set here; in particular, the request's other extensions are ignored.

use engenho_pki::der::{ECDSA_SHA256, signed_certificate};
use k8s_openapi::jiff::Timestamp;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::cri_attributes::ParsedCriAttribute;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate};
use yasna::models::{ObjectIdentifier, TaggedDerValue};
use yasna::tags::{TAG_GENERALIZEDTIME, TAG_UTCTIME};
use yasna::{DERWriter, Tag, construct_der};

use super::authority::{Authority, AuthorityError};

/// The value of the `version` field for X.509 v3.
const VERSION_3: u8 = 2;
/// The last arcs of the extensions' object identifiers, under 2.5.29.
const KEY_USAGE: u64 = 15;
const SUBJECT_ALT_NAME: u64 = 17;
const BASIC_CONSTRAINTS: u64 = 19;
const AUTHORITY_KEY_IDENTIFIER: u64 = 35;
const EXTENDED_KEY_USAGE: u64 = 37;
/// Start of 2050, from which times are encoded as `GeneralizedTime`.
const GENERALIZED_FROM_S: i64 = 2_524_608_000;

/// API usage names and their bits in the keyUsage extension.
const KEY_USAGES: [(&str, u32); 10] = [
    ("signing", 0),
    ("digital signature", 0),
    ("content commitment", 1),
    ("key encipherment", 2),
    ("data encipherment", 3),
    ("key agreement", 4),
    ("cert sign", 5),
    ("crl sign", 6),
    ("encipher only", 7),
    ("decipher only", 8),
];
/// API usage names and their extKeyUsage OIDs.
const PURPOSES: [(&str, &[u64]); 13] = [
    ("any", &[2, 5, 29, 37, 0]),
    ("server auth", &[1, 3, 6, 1, 5, 5, 7, 3, 1]),
    ("client auth", &[1, 3, 6, 1, 5, 5, 7, 3, 2]),
    ("code signing", &[1, 3, 6, 1, 5, 5, 7, 3, 3]),
    ("email protection", &[1, 3, 6, 1, 5, 5, 7, 3, 4]),
    ("s/mime", &[1, 3, 6, 1, 5, 5, 7, 3, 4]),
    ("ipsec end system", &[1, 3, 6, 1, 5, 5, 7, 3, 5]),
    ("ipsec tunnel", &[1, 3, 6, 1, 5, 5, 7, 3, 6]),
    ("ipsec user", &[1, 3, 6, 1, 5, 5, 7, 3, 7]),
    ("timestamping", &[1, 3, 6, 1, 5, 5, 7, 3, 8]),
    ("ocsp signing", &[1, 3, 6, 1, 5, 5, 7, 3, 9]),
    ("microsoft sgc", &[1, 3, 6, 1, 4, 1, 311, 10, 3, 3]),
    ("netscape sgc", &[2, 16, 840, 1, 113730, 4, 1]),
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
    let not_a_ca = construct_der(|writer| writer.write_sequence(|_| {}));
    extensions.extend(extension(BASIC_CONSTRAINTS, true, &not_a_ca));
    if let Some(id) = key_id(&issuer) {
        extensions.extend(extension(
            AUTHORITY_KEY_IDENTIFIER,
            false,
            &authority_key_identifier(id),
        ));
    }
    if let Some(names) = names(&request) {
        extensions.extend(extension(SUBJECT_ALT_NAME, is_nameless, names));
    }

    let not_after_s = terms.not_after_s.min(issuer.validity().not_after.timestamp());
    let mut serial = terms.serial;
    // Make the serial number positive and exactly 16 bytes long.
    serial[0] = (serial[0] & 0x7f) | 0x40;
    let tbs = construct_der(|writer| {
        writer.write_sequence(|tbs| {
            tbs.next()
                .write_tagged(Tag::context(0), |version| version.write_u8(VERSION_3));
            tbs.next().write_bigint_bytes(&serial, true);
            tbs.next().write_der(&ECDSA_SHA256);
            tbs.next().write_der(issuer.subject().as_raw());
            tbs.next().write_sequence(|validity| {
                write_time(validity.next(), terms.not_before_s);
                write_time(validity.next(), not_after_s);
            });
            tbs.next().write_der(asked.subject.as_raw());
            tbs.next().write_der(asked.subject_pki.raw);
            tbs.next().write_tagged(Tag::context(3), |tagged| {
                tagged.write_sequence(|list| list.next().write_der(&extensions));
            });
        });
    });
    let signature = authority.sign(&tbs)?;
    Ok(signed_certificate(&tbs, &signature))
}

/// Encodes a certificate as PEM (RFC 7468).
pub(super) fn pem(der: &[u8]) -> String {
    let config = ::pem::EncodeConfig::new().set_line_ending(::pem::LineEnding::LF);
    ::pem::encode_config(&::pem::Pem::new("CERTIFICATE", der), config)
}

/// Encodes the extension 2.5.29.`arc` with an encoded value.
fn extension(arc: u64, is_critical: bool, value: &[u8]) -> Vec<u8> {
    construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_oid(&ObjectIdentifier::from_slice(&[2, 5, 29, arc]));
            if is_critical {
                fields.next().write_bool(true);
            }
            fields.next().write_bytes(value);
        });
    })
}

/// Encodes an `AuthorityKeyIdentifier` that holds only the key identifier.
fn authority_key_identifier(id: &[u8]) -> Vec<u8> {
    construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields
                .next()
                .write_tagged_implicit(Tag::context(0), |field| field.write_bytes(id));
        });
    })
}

/// Encodes the keyUsage and extKeyUsage extensions.
fn usages(usages: &[String]) -> Result<Vec<u8>, CertificateError> {
    let mut bits = 0_u16;
    let mut purposes: Vec<&[u64]> = Vec::new();
    for usage in usages {
        if let Some((_, bit)) = KEY_USAGES.iter().find(|(name, _)| name == usage) {
            bits |= 0x8000 >> bit;
        } else if let Some((_, purpose)) = PURPOSES.iter().find(|(name, _)| name == usage) {
            if !purposes.contains(purpose) {
                purposes.push(purpose);
            }
        } else {
            return Err(CertificateError::Usage(usage.clone()));
        }
    }
    let mut extensions = Vec::new();
    if bits != 0 {
        // DER leaves out the trailing zeros of a named bit list.
        let length = (u16::BITS - bits.trailing_zeros()) as usize;
        let bytes = bits.to_be_bytes();
        let value = construct_der(|writer| writer.write_bitvec_bytes(&bytes[..length.div_ceil(8)], length));
        extensions.extend(extension(KEY_USAGE, true, &value));
    }
    if !purposes.is_empty() {
        let value = construct_der(|writer| {
            writer.write_sequence(|list| {
                for purpose in &purposes {
                    list.next().write_oid(&ObjectIdentifier::from_slice(purpose));
                }
            });
        });
        extensions.extend(extension(EXTENDED_KEY_USAGE, false, &value));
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

/// Writes a validity bound as `UTCTime`, or from 2050 on as `GeneralizedTime`.
fn write_time(writer: DERWriter<'_>, unix_s: i64) {
    let at = Timestamp::from_second(unix_s).unwrap_or(Timestamp::MAX);
    let (tag, format) = if unix_s < GENERALIZED_FROM_S {
        (TAG_UTCTIME, "%y%m%d%H%M%SZ")
    } else {
        (TAG_GENERALIZEDTIME, "%Y%m%d%H%M%SZ")
    };
    let text = at.strftime(format).to_string();
    writer.write_tagged_der(&TaggedDerValue::from_tag_and_bytes(tag, text.into_bytes()));
}

#[cfg(test)]
#[path = "certificate_tests.rs"]
mod tests;
