//! Ed25519 release keys in PEM (RFC 8410).

use std::fmt;

use data_encoding::{BASE64, HEXLOWER};
use ed25519_dalek::pkcs8::DecodePrivateKey;
use ed25519_dalek::{Signature, Signer, SigningKey, VerifyingKey};
use sha2::{Digest, Sha256};

use super::{KEY_FILE_BYTES_MAX, KEYS_MAX, Manifest, ReleaseError, SignedManifest, check_size, without_bom};

/// The DER of a SubjectPublicKeyInfo for Ed25519, up to the key's 32 bytes.
const SPKI_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
const PUBLIC_LABEL: &str = "PUBLIC KEY";
const PRIVATE_LABEL: &str = "PRIVATE KEY";

/// A public key that signs releases. It is displayed as its fingerprint: the SHA-256 of its DER.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReleaseKey(pub(super) [u8; 32]);

impl ReleaseKey {
    /// Rejects keys of low order, for which anyone can make a signature.
    pub(super) fn from_bytes(bytes: [u8; 32]) -> Option<Self> {
        let is_strong = VerifyingKey::from_bytes(&bytes).is_ok_and(|key| !key.is_weak());
        is_strong.then_some(Self(bytes))
    }

    /// Returns the distinct keys of a PEM file, which must have at least one, and nothing but public keys.
    pub fn parse_all(pem: &[u8]) -> Result<Vec<Self>, ReleaseError> {
        check_size(pem, KEY_FILE_BYTES_MAX)?;
        let text = String::from_utf8_lossy(without_bom(pem));
        if text.contains(&format!("{PRIVATE_LABEL}-----")) {
            return Err(ReleaseError::PrivateKey);
        }
        let mut keys = Vec::new();
        for der in sections(&text, PUBLIC_LABEL).ok_or(ReleaseError::NotPublicKey)? {
            let bytes = der.strip_prefix(SPKI_PREFIX).and_then(|rest| rest.try_into().ok());
            let key = bytes.and_then(Self::from_bytes).ok_or(ReleaseError::NotPublicKey)?;
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
        match keys.len() {
            0 => Err(ReleaseError::NotPublicKey),
            1..=KEYS_MAX => Ok(keys),
            _ => Err(ReleaseError::TooManyKeys),
        }
    }

    /// Returns the key as `openssl pkey -pubout` prints it.
    pub fn to_pem(&self) -> String {
        let body = BASE64.encode(&self.der());
        format!("-----BEGIN {PUBLIC_LABEL}-----\n{body}\n-----END {PUBLIC_LABEL}-----\n")
    }

    fn der(&self) -> Vec<u8> {
        [SPKI_PREFIX, &self.0[..]].concat()
    }

    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8; 64]) -> bool {
        let signature = Signature::from_bytes(signature);
        VerifyingKey::from_bytes(&self.0).is_ok_and(|key| key.verify_strict(message, &signature).is_ok())
    }
}

impl fmt::Display for ReleaseKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(self.der()))))
    }
}

/// The private half of a release key. It is wiped from memory when dropped.
pub struct ReleaseSigner(SigningKey);

impl ReleaseSigner {
    /// Creates a signer from an Ed25519 seed (RFC 8032, 5.1.5).
    pub fn from_seed(seed: &[u8; 32]) -> Self {
        Self(SigningKey::from_bytes(seed))
    }

    /// Reads an unencrypted PKCS #8 key.
    pub fn from_pem(pem: &[u8]) -> Result<Self, ReleaseError> {
        check_size(pem, KEY_FILE_BYTES_MAX)?;
        let key = match sections(&String::from_utf8_lossy(without_bom(pem)), PRIVATE_LABEL).as_deref() {
            Some([der]) => SigningKey::from_pkcs8_der(der).ok(),
            _ => None,
        };
        key.map(Self).ok_or(ReleaseError::NotPrivateKey)
    }

    /// Returns the public half.
    pub fn key(&self) -> ReleaseKey {
        ReleaseKey(self.0.verifying_key().to_bytes())
    }

    /// Signs a manifest. Fails if a verifier would reject its text, or read another manifest from it.
    pub fn sign(&self, manifest: &Manifest) -> Result<SignedManifest, ReleaseError> {
        let text = manifest.to_string();
        let signature = self.0.sign(text.as_bytes()).to_bytes();
        let signed = SignedManifest::verify(text.as_bytes(), &signature, &[self.key()])?;
        match signed.manifest() == manifest {
            true => Ok(signed),
            false => Err(ReleaseError::NotManifest),
        }
    }
}

/// Returns the content of each PEM section, or `None` if one is malformed or has another label. Text between sections is
/// ignored.
fn sections(text: &str, label: &str) -> Option<Vec<Vec<u8>>> {
    let (begin, end) = (format!("{label}-----"), format!("-----END {label}-----"));
    let decode = |section: &str| {
        let (body, _) = section.strip_prefix(begin.as_str())?.split_once(end.as_str())?;
        let body = String::from_iter(body.split_ascii_whitespace());
        BASE64.decode(body.as_bytes()).ok()
    };
    text.split("-----BEGIN ").skip(1).map(decode).collect()
}
