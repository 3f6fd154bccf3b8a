//! Signed tokens in the compact form of JWS (RFC 7515), read as upstream's go-jose reads them.

use data_encoding::BASE64URL_NOPAD;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::{es512, jose};

/// Upstream's signature algorithms, and EdDSA. HMAC is excluded, because anyone with the verification key could sign.
const ALGORITHMS: [&str; 10] = [
    "RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "PS256", "PS384", "PS512", "EdDSA",
];

/// The header fields that affect verification. Any other is ignored, whatever its type.
#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// The extensions that a reader must understand.
    crit: Option<Vec<String>>,
    /// False if the signature is that of the decoded payload (RFC 7797).
    b64: Option<bool>,
}

/// A token whose signature is not verified yet.
pub(crate) struct Jws<'a> {
    header: Header,
    /// The bytes that were signed.
    message: Vec<u8>,
    signature: &'a str,
    claims: Map<String, Value>,
}

impl<'a> Jws<'a> {
    /// Returns `None` if the token is not a signed JWT.
    pub(crate) fn parse(token: &'a str) -> Option<Self> {
        let decode = |part: &str| BASE64URL_NOPAD.decode(part.as_bytes()).ok();
        let (signed, signature) = token.rsplit_once('.')?;
        let (protected, payload) = signed.split_once('.')?;
        let header: Header = serde_json::from_slice(&decode(protected)?).ok()?;
        if header.alg == "none" {
            return None;
        }
        let payload = decode(payload)?;
        Some(Self {
            message: match header.b64 {
                Some(false) => [protected.as_bytes(), b".".as_slice(), payload.as_slice()].concat(),
                _ => signed.as_bytes().to_vec(),
            },
            claims: serde_json::from_slice(&payload).ok()?,
            header,
            signature,
        })
    }

    /// Returns whether the token names this key ID, or none.
    pub(crate) fn fits(&self, key_id: &str) -> bool {
        let named = self.header.kid.as_deref();
        named.is_none_or(|named| named.is_empty() || named == key_id)
    }

    /// Returns whether its algorithm and its critical extensions are supported.
    pub(crate) fn is_supported(&self) -> bool {
        ALGORITHMS.contains(&self.header.alg.as_str()) && self.header.crit.iter().flatten().all(|name| name == "b64")
    }

    pub(crate) fn is_signed_by(&self, key: &DecodingKey) -> bool {
        if !self.is_supported() {
            return false;
        }
        if self.header.alg == "ES512" {
            let signature = BASE64URL_NOPAD.decode(self.signature.as_bytes());
            return key.family() == AlgorithmFamily::Ec
                && signature.is_ok_and(|signature| es512::verifies(key.as_bytes(), &self.message, &signature));
        }
        jose::install();
        let verify = |algorithm| jsonwebtoken::crypto::verify(self.signature, &self.message, key, algorithm);
        matches!(self.header.alg.parse::<Algorithm>().and_then(verify), Ok(true))
    }

    /// Returns the claims, which can be trusted only after [`Self::is_signed_by`].
    pub(crate) fn into_claims(self) -> Map<String, Value> {
        self.claims
    }
}
