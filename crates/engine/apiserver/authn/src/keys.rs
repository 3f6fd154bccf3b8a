//! Signing and verification keys for service account tokens.

use std::fmt;

use data_encoding::BASE64URL_NOPAD;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use crate::jose;

/// Maximum number of verification keys.
pub const KEYS_MAX: usize = 16;

/// DER prefix of a P-256 SubjectPublicKeyInfo, up to the point (RFC 5480).
const SPKI_P256: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86, 0x48, 0xce,
    0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
/// Length of an uncompressed point: a tag byte and two coordinates.
const POINT_BYTES: usize = 65;

/// An error from service account token keys. It never includes key material.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    /// Key generation failed.
    #[error("failed to generate a service account signing key")]
    Make,
    /// The stored keys are malformed.
    #[error("failed to parse the service account signing keys: {reason}")]
    Read {
        /// Description of the problem.
        reason: &'static str,
    },
    /// There are more than `KEYS_MAX` keys.
    #[error("there are more than {KEYS_MAX} service account signing keys")]
    TooMany,
    /// Signing failed.
    #[error("failed to sign the token")]
    Sign,
}

/// A P-256 public key.
#[derive(Clone)]
struct PublicKey {
    /// The key ID (`kid`): a hash of the key, from which the key cannot be derived.
    id: String,
    point: [u8; POINT_BYTES],
}

impl PublicKey {
    fn of(point: &[u8]) -> Option<Self> {
        let point: [u8; POINT_BYTES] = point.try_into().ok().filter(|p: &[u8; POINT_BYTES]| p[0] == 4)?;
        let der = [SPKI_P256.as_slice(), &point].concat();
        let id = BASE64URL_NOPAD.encode(digest(&SHA256, &der).as_ref());
        Some(Self { id, point })
    }

    fn jwk(&self) -> Jwk<'_> {
        let (x, y) = self.point[1..].split_at(32);
        Jwk {
            usage: "sig",
            kty: "EC",
            kid: &self.id,
            crv: "P-256",
            alg: "ES256",
            x: BASE64URL_NOPAD.encode(x),
            y: BASE64URL_NOPAD.encode(y),
        }
    }
}

/// A public key as a JSON Web Key (RFC 7517).
#[derive(Serialize)]
struct Jwk<'a> {
    #[serde(rename = "use")]
    usage: &'static str,
    kty: &'static str,
    kid: &'a str,
    crv: &'static str,
    alg: &'static str,
    x: String,
    y: String,
}

#[derive(Serialize)]
struct Jwks<'a> {
    keys: Vec<Jwk<'a>>,
}

/// The stored form of the keys: the PKCS #8 signing key and the public points, in base64url.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Stored {
    signing: String,
    #[serde(default)]
    verifying: Vec<String>,
}

/// The signing key and the verification keys. The first verification key is the signing key's public half.
#[derive(Clone)]
pub struct TokenKeys {
    pkcs8: Zeroizing<Vec<u8>>,
    signing: EncodingKey,
    public: Vec<PublicKey>,
}

impl fmt::Debug for TokenKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<&str> = self.public.iter().map(|key| key.id.as_str()).collect();
        f.debug_tuple("TokenKeys").field(&ids).finish()
    }
}

impl TokenKeys {
    /// Generates a P-256 signing key.
    pub fn generate() -> Result<Self, KeysError> {
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new())
            .map_err(|_| KeysError::Make)?;
        Self::of(pkcs8.as_ref().to_vec())
    }

    fn of(pkcs8: Vec<u8>) -> Result<Self, KeysError> {
        jose::install();
        let unreadable = |_| KeysError::Read {
            reason: "the signing key is not a P-256 key",
        };
        let pkcs8 = Zeroizing::new(pkcs8);
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &pkcs8, &SystemRandom::new())
            .map_err(unreadable)?;
        let public = PublicKey::of(pair.public_key().as_ref()).ok_or(KeysError::Make)?;
        Ok(Self {
            signing: EncodingKey::from_ec_der(&pkcs8),
            pkcs8,
            public: vec![public],
        })
    }

    /// Loads an existing P-256 signing key from PKCS #8.
    pub fn from_pkcs8(key: &[u8]) -> Result<Self, KeysError> {
        Self::of(key.to_vec())
    }

    /// Returns a new signing key together with the current verification keys, so that existing tokens stay valid.
    pub fn rotated(&self) -> Result<Self, KeysError> {
        Self::generate()?.accepting(self)
    }

    /// Adds the verification keys of `other`, so that its tokens are accepted too.
    pub fn accepting(mut self, other: &Self) -> Result<Self, KeysError> {
        self.public.extend(other.public.iter().cloned());
        if self.public.len() > KEYS_MAX {
            return Err(KeysError::TooMany);
        }
        Ok(self)
    }

    /// Drops all verification keys except that of the signing key.
    #[must_use]
    pub fn without_old_keys(mut self) -> Self {
        self.public.truncate(1);
        self
    }

    /// Returns the ID of the signing key, which is the `kid` of its tokens.
    pub fn signing_id(&self) -> &str {
        &self.public[0].id
    }

    /// Parses the output of [`TokenKeys::to_json`].
    pub fn from_json(text: &str) -> Result<Self, KeysError> {
        let read = |reason| KeysError::Read { reason };
        let stored: Stored = serde_json::from_str(text).map_err(|_| read("not a valid JSON key file"))?;
        let decode = |text: &str| {
            let bytes = BASE64URL_NOPAD.decode(text.as_bytes());
            bytes.map_err(|_| read("a key is not valid base64"))
        };
        let mut keys = Self::of(decode(&stored.signing)?)?;
        if stored.verifying.len() >= KEYS_MAX {
            return Err(KeysError::TooMany);
        }
        for text in &stored.verifying {
            let key =
                PublicKey::of(&decode(text)?).ok_or_else(|| read("a public key is not an uncompressed P-256 point"))?;
            if keys.public.iter().all(|known| known.id != key.id) {
                keys.public.push(key);
            }
        }
        Ok(keys)
    }

    /// Serialises all keys. The result contains the private key.
    pub fn to_json(&self) -> Zeroizing<String> {
        let stored = Stored {
            signing: BASE64URL_NOPAD.encode(&self.pkcs8),
            verifying: self.public[1..]
                .iter()
                .map(|key| BASE64URL_NOPAD.encode(&key.point))
                .collect(),
        };
        Zeroizing::new(serde_json::to_string(&stored).unwrap_or_default())
    }

    /// Returns the public keys as a JSON Web Key Set.
    pub fn jwks(&self) -> String {
        let keys = self.public.iter().map(PublicKey::jwk).collect();
        serde_json::to_string(&Jwks { keys }).unwrap_or_default()
    }

    /// Returns the signature algorithms in use.
    pub fn algorithms(&self) -> &'static [&'static str] {
        &["ES256"]
    }

    /// Signs `claims` and returns the JWT.
    pub fn sign(&self, claims: &Value) -> Result<String, KeysError> {
        let mut header = Header::new(Algorithm::ES256);
        header.typ = None;
        header.kid = Some(self.public[0].id.clone());
        jsonwebtoken::encode(&header, claims, &self.signing).map_err(|_| KeysError::Sign)
    }

    /// Verifies the signature and returns the claims, or upstream's error message. Returns `None` if the token is not a
    /// JWT.
    pub(crate) fn verify(&self, token: &str) -> Option<Result<Map<String, Value>, &'static str>> {
        let header = jsonwebtoken::decode_header(token).ok()?;
        let named = header.kid.as_deref().filter(|id| !id.is_empty());
        let mut candidates = self
            .public
            .iter()
            .filter(|key| named.is_none_or(|id| id == key.id))
            .peekable();
        if candidates.peek().is_none() {
            return Some(Err("invalid signature, no keys found"));
        }
        for key in candidates {
            let mut validation = Validation::new(Algorithm::ES256);
            // The caller checks times and audiences, because this crate has no clock.
            validation.required_spec_claims.clear();
            validation.validate_exp = false;
            validation.validate_aud = false;
            let decoded =
                jsonwebtoken::decode::<Map<String, Value>>(token, &DecodingKey::from_ec_der(&key.point), &validation);
            if let Ok(decoded) = decoded {
                return Some(Ok(decoded.claims));
            }
        }
        Some(Err("go-jose/go-jose: error in cryptographic primitive"))
    }

    /// Returns the OIDC discovery document (`/.well-known/openid-configuration`).
    pub fn openid_configuration(&self, issuer: &str, jwks_uri: &str) -> String {
        #[derive(Serialize)]
        struct Configuration<'a> {
            issuer: &'a str,
            jwks_uri: &'a str,
            response_types_supported: [&'static str; 1],
            subject_types_supported: [&'static str; 1],
            id_token_signing_alg_values_supported: &'static [&'static str],
        }
        let configuration = Configuration {
            issuer,
            jwks_uri,
            response_types_supported: ["id_token"],
            subject_types_supported: ["public"],
            id_token_signing_alg_values_supported: self.algorithms(),
        };
        serde_json::to_string(&configuration).unwrap_or_default()
    }
}

/// Returns a token's claims without verifying its signature. Use them only to select the authenticator.
pub(crate) fn unverified(token: &str) -> Option<Map<String, Value>> {
    let mut parts = token.split('.');
    let (_, payload, _) = (parts.next()?, parts.next()?, parts.next()?);
    if parts.next().is_some() {
        return None;
    }
    let payload = BASE64URL_NOPAD.decode(payload.as_bytes()).ok()?;
    serde_json::from_slice(&payload).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn stored_keys_verify_tokens_signed_before_and_after_rotation() {
        let keys = TokenKeys::generate().expect("keys");
        let old = keys.sign(&json!({"iss": "x"})).expect("a token");
        let rotated = keys.rotated().expect("keys");
        let read = TokenKeys::from_json(&rotated.to_json()).expect("keys");
        let new = read.sign(&json!({"iss": "y"})).expect("a token");
        for (token, issuer) in [(&old, "x"), (&new, "y")] {
            let claims = read.verify(token).expect("a token").expect("valid");
            assert_eq!(claims["iss"], issuer);
        }
        let refused = keys.verify(&new).expect("a token");
        assert_eq!(refused, Err("invalid signature, no keys found"));
        let set: Value = serde_json::from_str(&read.jwks()).expect("JSON");
        assert_eq!(set["keys"].as_array().map(Vec::len), Some(2));
        assert!(!format!("{read:?}").contains(&*BASE64URL_NOPAD.encode(&read.pkcs8)));
    }

    #[test]
    fn modified_tokens_and_other_algorithms_are_rejected() {
        let keys = TokenKeys::generate().expect("keys");
        let token = keys.sign(&json!({"iss": "x", "sub": "a"})).expect("a token");
        let parts: Vec<&str> = token.split('.').collect();
        let header = BASE64URL_NOPAD.decode(parts[0].as_bytes()).expect("base64");
        let header: Value = serde_json::from_slice(&header).expect("JSON");
        assert_eq!((&header["alg"], header.get("typ")), (&json!("ES256"), None));
        let payload = BASE64URL_NOPAD.encode(br#"{"iss":"x","sub":"b"}"#);
        let forged = format!("{}.{payload}.{}", parts[0], parts[2]);
        let text = "go-jose/go-jose: error in cryptographic primitive";
        assert_eq!(keys.verify(&forged), Some(Err(text)));
        let none = BASE64URL_NOPAD.encode(br#"{"alg":"none"}"#);
        assert_eq!(keys.verify(&format!("{none}.{payload}.")), None);
        let shared = BASE64URL_NOPAD.encode(br#"{"alg":"HS256"}"#);
        assert_eq!(keys.verify(&format!("{shared}.{payload}.AAAA")), Some(Err(text)));
        for text in ["", ".", "..", "a.b.c", "....", "e30.e30.e30"] {
            assert!(!matches!(keys.verify(text), Some(Ok(_))), "{text}");
        }
    }

    #[test]
    fn malformed_keys_are_a_read_error() {
        for text in ["", "{}", r#"{"signing":"AAAA"}"#, r#"{"signing":"?"}"#] {
            assert!(
                matches!(TokenKeys::from_json(text), Err(KeysError::Read { .. })),
                "{text}"
            );
        }
    }
}
