//! Validation of a PodCertificateRequest's spec.

use engenho_apimachinery::json::{optional_int, same, text};
use engenho_features::Features;
use serde_json::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::x509::{self, KeyType};
use crate::errors::Errors;
use crate::gojson::{self, Shape};
use crate::names::dns_subdomain;
use crate::scalars::signers::{LIFETIME_SECONDS_MIN, lifetime_seconds_max, signer_name, user_annotations};
use crate::{FieldError, Path, pem};

pub(super) const STUB: &str = "spec.stubPKCS10Request";
/// With [`PROOF`], the deprecated alternative to [`STUB`], which only v1beta1 has.
pub(super) const PUBLIC_KEY: &str = "spec.pkixPublicKey";
const PROOF: &str = "spec.proofOfPossession";
pub(super) const MALFORMED_STUB: &str = "must be a valid PKCS#10 CSR";
pub(super) const MALFORMED_KEY: &str = "must be a valid PKIX-serialized public key";
const UNKNOWN_KEY: &str = "unknown public key type; supported types are Ed25519, ECDSA, and RSA";
/// Maximum size of each of [`STUB`], [`PUBLIC_KEY`] and [`PROOF`].
const DER_BYTES_MAX: usize = 10 * 1024;
const UID_BYTES_MAX: usize = 128;

const SPEC: Shape = Shape::Struct(&[
    ("SignerName", "signerName", Shape::Text),
    ("PodName", "podName", Shape::Text),
    ("PodUID", "podUID", Shape::Text),
    ("ServiceAccountName", "serviceAccountName", Shape::Text),
    ("ServiceAccountUID", "serviceAccountUID", Shape::Text),
    ("NodeName", "nodeName", Shape::Text),
    ("NodeUID", "nodeUID", Shape::Text),
    ("MaxExpirationSeconds", "maxExpirationSeconds", Shape::Same),
    ("PKIXPublicKey", "pkixPublicKey", Shape::Same),
    ("ProofOfPossession", "proofOfPossession", Shape::Same),
    ("StubPKCS10Request", "stubPKCS10Request", Shape::Same),
    ("UnverifiedUserAnnotations", "unverifiedUserAnnotations", Shape::Same),
]);

/// Validates a PodCertificateRequest on create.
pub(crate) fn create(request: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| {
        let spec = &request["spec"];
        let path = Path::Root.child("spec");
        let signer = text(&spec["signerName"]);
        errors.extend(signer_name(signer, &path.child("signerName")));
        let annotations = "unverifiedUserAnnotations";
        errors.extend(user_annotations(&spec[annotations], &path.child(annotations)));
        for (name, uid) in [
            ("podName", "podUID"),
            ("serviceAccountName", "serviceAccountUID"),
            ("nodeName", "nodeUID"),
        ] {
            errors.check(dns_subdomain, text(&spec[name]), &path.child(name));
            match text(&spec[uid]).len() {
                0 => errors.invalid(path.child(uid), "", "must not be empty"),
                1..=UID_BYTES_MAX => {}
                _ => errors.push(FieldError::too_long(path.child(uid), UID_BYTES_MAX)),
            }
        }
        let lifetime = path.child("maxExpirationSeconds");
        let Some(seconds) = optional_int(&spec["maxExpirationSeconds"]) else {
            return errors.required(lifetime, "must be set");
        };
        let seconds_max = lifetime_seconds_max(signer);
        if !(LIFETIME_SECONDS_MIN..=seconds_max).contains(&seconds) {
            let detail = format!("must be in the range [{LIFETIME_SECONDS_MIN}, {seconds_max}]");
            errors.invalid(lifetime, seconds, &detail);
        }
        errors.extend(possession(spec).err());
    })
}

/// Validates an update, which may change only metadata.
pub(crate) fn update(new: &Value, old: &Value, _features: Features) -> Vec<FieldError> {
    let changed = !same(&new["spec"], &old["spec"]);
    Vec::from_iter(changed.then(|| gojson::invalid("spec", &SPEC, &new["spec"], "field is immutable")))
}

/// Decodes a field of bytes.
pub(super) fn bytes(field: &Value) -> Vec<u8> {
    pem::base64(text(field)).unwrap_or_default()
}

/// Checks the key's type, and that the requester holds its private half.
fn possession(spec: &Value) -> Result<(), FieldError> {
    let stub = bytes(&spec["stubPKCS10Request"]);
    let key = bytes(&spec["pkixPublicKey"]);
    let proof = bytes(&spec["proofOfPossession"]);
    if stub.is_empty() == key.is_empty() || key.is_empty() != proof.is_empty() {
        let detail = "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set";
        return Err(FieldError::invalid_unprinted("spec", detail));
    }
    let fields = [(STUB, &stub), (PUBLIC_KEY, &key), (PROOF, &proof)];
    if let Some((field, _)) = fields.into_iter().find(|(_, der)| der.len() > DER_BYTES_MAX) {
        return Err(FieldError::too_long(field, DER_BYTES_MAX));
    }
    if stub.is_empty() {
        return deprecated_proof(spec, &key, &proof);
    }
    let invalid = |detail| FieldError::invalid_unprinted(STUB, detail);
    let request: X509CertificationRequest<'_> = x509::whole(&stub).ok_or_else(|| invalid(MALFORMED_STUB))?;
    match KeyType::of(&request.certification_request_info.subject_pki) {
        KeyType::Unknown => Err(invalid(UNKNOWN_KEY)),
        known => strength(known, STUB, "P256, P384, or P521"),
    }?;
    x509::is_self_signed(&request)
        .then_some(())
        .ok_or_else(|| invalid("invalid signature"))
}

fn deprecated_proof(spec: &Value, key: &[u8], proof: &[u8]) -> Result<(), FieldError> {
    let invalid = |detail| FieldError::invalid(PUBLIC_KEY, spec["pkixPublicKey"].clone(), detail);
    let key: SubjectPublicKeyInfo<'_> = x509::whole(key).ok_or_else(|| invalid(MALFORMED_KEY))?;
    match KeyType::of(&key) {
        KeyType::Unknown => Err(invalid(UNKNOWN_KEY)),
        known => strength(known, PUBLIC_KEY, "P256 or P384"),
    }?;
    x509::proves_possession(&key, text(&spec["podUID"]).as_bytes(), proof)
        .then_some(())
        .ok_or_else(|| FieldError::invalid_unprinted(PROOF, "could not verify proof-of-possession signature"))
}

/// Refuses the key sizes that no `keyType` has. Upstream's list of `curves` differs by field.
fn strength(key: KeyType, field: &str, curves: &str) -> Result<(), FieldError> {
    match key {
        KeyType::P224 => {
            let detail = format!("elliptic public keys must use curve {curves}");
            Err(FieldError::invalid(field, "curve P-224", &detail))
        }
        KeyType::Rsa(bits) if bits != 3072 && bits != 4096 => {
            let detail = "RSA keys must have modulus size 3072 or 4096";
            Err(FieldError::invalid(field, format!("{bits}-bit modulus"), detail))
        }
        _ => Ok(()),
    }
}
