//! Certificates, public keys and signatures, as far as ClusterTrustBundles and PodCertificateRequests need them.

use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::{digest, signature};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::oid_registry::{
    OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ECDSA_WITH_SHA256, OID_SIG_ECDSA_WITH_SHA384,
    OID_SIG_ECDSA_WITH_SHA512, OID_SIG_ED25519,
};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

/// The algorithm and size of a public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyType {
    Ed25519,
    P256,
    P384,
    P521,
    /// P-224, which is the only other curve that Go's parser knows.
    P224,
    /// The size of the modulus in bits, rounded up to whole bytes.
    Rsa(usize),
    Unknown,
}

impl KeyType {
    pub(super) fn of(key: &SubjectPublicKeyInfo<'_>) -> Self {
        const P224: &str = "1.3.132.0.33";
        let curve = key.algorithm.parameters.as_ref().and_then(|curve| curve.as_oid().ok());
        match (key.parsed(), curve) {
            _ if key.algorithm.algorithm == OID_SIG_ED25519 => Self::Ed25519,
            (Ok(PublicKey::RSA(rsa)), _) => Self::Rsa(8 * rsa.modulus.iter().skip_while(|byte| **byte == 0).count()),
            (Ok(PublicKey::EC(_)), Some(curve)) if curve == OID_EC_P256 => Self::P256,
            (Ok(PublicKey::EC(_)), Some(curve)) if curve == OID_NIST_EC_P384 => Self::P384,
            (Ok(PublicKey::EC(_)), Some(curve)) if curve == OID_NIST_EC_P521 => Self::P521,
            (Ok(PublicKey::EC(_)), Some(curve)) if curve.to_id_string() == P224 => Self::P224,
            _ => Self::Unknown,
        }
    }
}

/// Parses a DER structure that has no trailing bytes.
pub(super) fn whole<'a, T: FromDer<'a, E>, E>(der: &'a [u8]) -> Option<T> {
    let (rest, parsed) = T::from_der(der).ok()?;
    rest.is_empty().then_some(parsed)
}

/// Parses a certificate. As in Go, a repeated extension and malformed constraints or names are errors.
pub(super) fn certificate(der: &[u8]) -> Option<X509Certificate<'_>> {
    let parsed: X509Certificate<'_> = whole(der)?;
    let is_sound = parsed.extensions_map().is_ok()
        && parsed.basic_constraints().is_ok()
        && parsed.subject_alternative_name().is_ok();
    is_sound.then_some(parsed)
}

/// Returns whether two keys are the same, however their algorithms' parameters are encoded.
pub(super) fn is_same_key(one: &SubjectPublicKeyInfo<'_>, other: &SubjectPublicKeyInfo<'_>) -> bool {
    KeyType::of(one) == KeyType::of(other) && one.subject_public_key.data == other.subject_public_key.data
}

/// Returns whether a PKCS #10 request is signed with its own key.
pub(super) fn is_self_signed(request: &X509CertificationRequest<'_>) -> bool {
    let info = &request.certification_request_info;
    if KeyType::of(&info.subject_pki) != KeyType::P521 {
        return request.verify_signature().is_ok();
    }
    let hashes = [
        (OID_SIG_ECDSA_WITH_SHA256, &digest::SHA256),
        (OID_SIG_ECDSA_WITH_SHA384, &digest::SHA384),
        (OID_SIG_ECDSA_WITH_SHA512, &digest::SHA512),
    ];
    hashes.into_iter().any(|(algorithm, hash)| {
        algorithm == request.signature_algorithm.algorithm
            && verifies_p521(
                &info.subject_pki,
                digest::digest(hash, info.raw),
                &request.signature_value.data,
            )
    })
}

/// Returns whether `proof` is the key's signature of `message`, in the scheme of `spec.proofOfPossession`.
pub(super) fn proves_possession(key: &SubjectPublicKeyInfo<'_>, message: &[u8], proof: &[u8]) -> bool {
    let algorithm: &dyn signature::VerificationAlgorithm = match KeyType::of(key) {
        KeyType::Ed25519 => &signature::ED25519,
        KeyType::P256 => &signature::ECDSA_P256_SHA256_ASN1,
        KeyType::P384 => &signature::ECDSA_P384_SHA256_ASN1,
        KeyType::Rsa(_) => &signature::RSA_PSS_2048_8192_SHA256,
        KeyType::P521 => return verifies_p521(key, digest::digest(&digest::SHA256, message), proof),
        KeyType::P224 | KeyType::Unknown => return false,
    };
    let key = signature::UnparsedPublicKey::new(algorithm, &key.subject_public_key.data);
    key.verify(message, proof).is_ok()
}

/// Verifies an ECDSA signature in DER on P-521, which ring lacks.
fn verifies_p521(key: &SubjectPublicKeyInfo<'_>, hash: digest::Digest, signature: &[u8]) -> bool {
    let verified = p521::ecdsa::VerifyingKey::from_sec1_bytes(&key.subject_public_key.data)
        .and_then(|key| key.verify_prehash(hash.as_ref(), &p521::ecdsa::Signature::from_der(signature)?));
    verified.is_ok()
}
