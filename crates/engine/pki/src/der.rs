//! DER encoding (X.690) of the parts of X.509 certificates (RFC 5280) that rcgen cannot write.

use rcgen::SigningKey;
use rustls_pki_types::CertificateDer;
use x509_parser::asn1_rs::Header;
use x509_parser::prelude::{FromDer, X509Certificate};
use yasna::DERWriter;
use yasna::models::ObjectIdentifier;

use crate::names::ClientSubject;

const COMMON_NAME: &[u64] = &[2, 5, 4, 3];
const ORGANIZATION: &[u64] = &[2, 5, 4, 10];

/// The encoded `AlgorithmIdentifier` of ecdsa-with-SHA256 (RFC 5758), the only algorithm that the cluster's CAs sign with.
pub const ECDSA_SHA256: [u8; 12] = [0x30, 0x0a, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02];

/// Encodes a certificate from an encoded `TBSCertificate` and its [`ECDSA_SHA256`] signature.
pub fn signed_certificate(tbs: &[u8], signature: &[u8]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|certificate| {
            certificate.next().write_der(tbs);
            certificate.next().write_der(&ECDSA_SHA256);
            certificate.next().write_bitvec_bytes(signature, 8 * signature.len());
        });
    })
}

/// Writes an `RDNSequence`: one organisation for each group, then the user as the common name.
fn write_subject(writer: DERWriter<'_>, subject: &ClientSubject) {
    writer.write_sequence(|names| {
        for group in &subject.groups {
            write_attribute(names.next(), ORGANIZATION, group);
        }
        write_attribute(names.next(), COMMON_NAME, &subject.user);
    });
}

/// Writes a `RelativeDistinguishedName` of one attribute.
fn write_attribute(writer: DERWriter<'_>, oid: &[u64], value: &str) {
    writer.write_set_of(|set| {
        set.next().write_sequence(|attribute| {
            attribute.next().write_oid(&ObjectIdentifier::from_slice(oid));
            attribute.next().write_utf8_string(value);
        });
    });
}

/// Replaces the subject of a certificate and signs it again with `key`. Returns `None` if the certificate cannot be
/// parsed or signed.
///
/// Kubernetes takes every organisation for a group, but rcgen writes at most one attribute of each type.
pub(crate) fn with_subject(
    certificate: &CertificateDer<'_>,
    subject: &ClientSubject,
    key: &impl SigningKey,
) -> Option<CertificateDer<'static>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let tbs: &[u8] = parsed.tbs_certificate.as_ref();
    let old = parsed.subject().as_raw();
    // Both are slices of the certificate, so their distance is the offset of the subject.
    let at = (old.as_ptr() as usize).checked_sub(tbs.as_ptr() as usize)?;
    let (content, _) = Header::from_der(tbs).ok()?;
    let content_at = tbs.len() - content.len();
    let (before, after) = (tbs.get(content_at..at)?, tbs.get(at + old.len()..)?);
    let tbs = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_der(before);
            write_subject(fields.next(), subject);
            fields.next().write_der(after);
        });
    });
    let signature = key.sign(&tbs).ok()?;
    Some(CertificateDer::from(signed_certificate(&tbs, &signature)))
}
