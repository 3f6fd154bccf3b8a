//! X.509 certificates (RFC 5280) that rcgen cannot write.

use der::asn1::{Any, AnyRef, BitStringRef, ObjectIdentifier, Utf8StringRef};
use der::oid::db::rfc4519::{COMMON_NAME, ORGANIZATION_NAME};
use der::oid::db::rfc5912::ECDSA_WITH_SHA_256;
use der::{Decode, Encode, Sequence};
use rcgen::SigningKey;
use rustls_pki_types::CertificateDer;
use x509_cert::Version;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::ext::Extension;
use x509_cert::name::{RdnSequence, RelativeDistinguishedName};
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::AlgorithmIdentifierRef;
use x509_cert::time::Validity;

use crate::names::ClientSubject;

/// The only algorithm that the cluster's CAs sign with (RFC 5758).
pub const ECDSA_SHA256: AlgorithmIdentifierRef<'static> = AlgorithmIdentifierRef {
    oid: ECDSA_WITH_SHA_256,
    parameters: None,
};

/// A `TBSCertificate` whose names and key stay verbatim.
///
/// x509-cert's own would sort the attributes of a name, and refuse a repeated one, which Go writes.
#[derive(Sequence)]
pub struct TbsCertificate<'a> {
    /// The version, which is 3 with extensions.
    #[asn1(context_specific = "0")]
    pub version: Version,
    /// The serial number.
    pub serial_number: SerialNumber,
    /// The algorithm of the signature.
    pub signature: AlgorithmIdentifierRef<'a>,
    /// The `Name` of the CA.
    pub issuer: AnyRef<'a>,
    /// The period of validity.
    pub validity: Validity,
    /// The `Name` of the holder.
    pub subject: AnyRef<'a>,
    /// The `SubjectPublicKeyInfo`.
    pub public_key: AnyRef<'a>,
    /// The extensions.
    #[asn1(context_specific = "3")]
    pub extensions: Vec<Extension>,
}

#[derive(Sequence)]
struct Certificate<'a> {
    tbs: AnyRef<'a>,
    algorithm: AlgorithmIdentifierRef<'a>,
    signature: BitStringRef<'a>,
}

/// Encodes a certificate from an encoded [`TbsCertificate`] and its [`ECDSA_SHA256`] signature.
pub fn signed_certificate(tbs: &[u8], signature: &[u8]) -> der::Result<Vec<u8>> {
    let certificate = Certificate {
        tbs: AnyRef::from_der(tbs)?,
        algorithm: ECDSA_SHA256,
        signature: BitStringRef::from_bytes(signature)?,
    };
    certificate.to_der()
}

/// Returns one organisation for each group, then the user as the common name.
fn name(subject: &ClientSubject) -> der::Result<Any> {
    let attribute = |oid: ObjectIdentifier, text: &str| {
        let value = Utf8StringRef::new(text)?.into();
        RelativeDistinguishedName::try_from(vec![AttributeTypeAndValue { oid, value }])
    };
    let groups = subject.groups.iter().map(|group| attribute(ORGANIZATION_NAME, group));
    let attributes = groups.chain([attribute(COMMON_NAME, &subject.user)]);
    Any::encode_from(&RdnSequence(attributes.collect::<der::Result<_>>()?))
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
    let name = name(subject).ok()?;
    let mut tbs: TbsCertificate<'_> = Certificate::from_der(certificate).ok()?.tbs.decode_as().ok()?;
    tbs.subject = AnyRef::from(&name);
    let tbs = tbs.to_der().ok()?;
    let signature = key.sign(&tbs).ok()?;
    signed_certificate(&tbs, &signature).ok().map(CertificateDer::from)
}
