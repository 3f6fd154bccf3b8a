//! Signing and verification keys for service account tokens.

use std::fmt;

use data_encoding::BASE64URL_NOPAD;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header};
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, RsaKeyPair};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::RSAPublicKey;
use zeroize::Zeroizing;

use crate::jose;
use crate::jws::Jws;
use crate::key_files::{self, Key};

/// Maximum number of verification keys.
pub(crate) const KEYS_MAX: usize = 16;

/// Length of an uncompressed point: a tag byte and two coordinates.
const POINT_BYTES: usize = 65;
/// Size of the smallest RSA modulus that can verify.
const MODULUS_BYTES_MIN: usize = 256;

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

const UNSUPPORTED: KeysError = KeysError::Read {
    reason: "a key is neither P-256 nor RSA of 2048 to 4096 bits",
};

/// A public key.
#[derive(Clone)]
struct PublicKey {
    /// The key ID (`kid`): a hash of the key, from which the key cannot be derived.
    id: String,
    /// An uncompressed P-256 point, or an RSAPublicKey.
    bits: Vec<u8>,
    algorithm: Algorithm,
    parameters: Parameters,
}

impl PublicKey {
    fn of(point: &[u8]) -> Option<Self> {
        if point.len() != POINT_BYTES || point[0] != 4 {
            return None;
        }
        let (x, y) = point[1..].split_at(32);
        let parameters = Parameters::Ec {
            crv: "P-256",
            alg: "ES256",
            x: BASE64URL_NOPAD.encode(x),
            y: BASE64URL_NOPAD.encode(y),
        };
        Self::new(point, Algorithm::ES256, parameters)
    }

    fn rsa(bits: &[u8]) -> Option<Self> {
        let (_, key) = RSAPublicKey::from_der(bits).ok()?;
        let modulus = jose::significant(key.modulus);
        let parameters = Parameters::Rsa {
            alg: "RS256",
            n: BASE64URL_NOPAD.encode(modulus),
            e: BASE64URL_NOPAD.encode(jose::significant(key.exponent)),
        };
        Self::new(bits, Algorithm::RS256, parameters).filter(|_| modulus.len() >= MODULUS_BYTES_MIN)
    }

    fn new(bits: &[u8], algorithm: Algorithm, parameters: Parameters) -> Option<Self> {
        let der = key_files::public_key_info(algorithm == Algorithm::RS256, bits)?;
        Some(Self {
            id: BASE64URL_NOPAD.encode(digest(&SHA256, &der).as_ref()),
            bits: bits.to_vec(),
            algorithm,
            parameters,
        })
    }

    fn is_rsa(&self) -> bool {
        self.algorithm == Algorithm::RS256
    }

    fn jwk(&self) -> Jwk<'_> {
        Jwk {
            usage: "sig",
            kty: if self.is_rsa() { "RSA" } else { "EC" },
            kid: &self.id,
            parameters: &self.parameters,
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
    #[serde(flatten)]
    parameters: &'a Parameters,
}

#[derive(Clone, Serialize)]
#[serde(untagged)]
enum Parameters {
    Ec {
        crv: &'static str,
        alg: &'static str,
        x: String,
        y: String,
    },
    Rsa {
        alg: &'static str,
        n: String,
        e: String,
    },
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

    /// Loads the first private key of a PEM file, which is a P-256 or an RSA key. [`Self::from_json`] cannot read RSA
    /// keys back.
    pub fn from_pem(pem: &[u8]) -> Result<Self, KeysError> {
        let private = pem_keys(pem)?.into_iter().find_map(|key| match key {
            Key::Private(pkcs8) => Some(pkcs8),
            Key::Public(_) => None,
        });
        Self::of_any_type(private.ok_or(KeysError::Read {
            reason: "the file has no private key",
        })?)
    }

    fn of_any_type(pkcs8: Vec<u8>) -> Result<Self, KeysError> {
        let Ok(pair) = RsaKeyPair::from_pkcs8(&pkcs8) else {
            return Self::of(pkcs8).map_err(|_| UNSUPPORTED);
        };
        jose::install();
        Ok(Self {
            public: vec![PublicKey::rsa(pair.public().as_ref()).ok_or(UNSUPPORTED)?],
            signing: EncodingKey::from_rsa_der(&pkcs8),
            pkcs8: Zeroizing::new(pkcs8),
        })
    }

    /// Adds the public keys, private keys and certificates of a PEM file as verification keys.
    pub fn accepting_pem(mut self, pem: &[u8]) -> Result<Self, KeysError> {
        for key in pem_keys(pem)? {
            let key = match key {
                Key::Private(pkcs8) => Self::of_any_type(pkcs8)?.public.pop(),
                Key::Public(bits) => PublicKey::of(&bits).or_else(|| PublicKey::rsa(&bits)),
            };
            let key = key.ok_or(UNSUPPORTED)?;
            if self.public.iter().all(|known| known.id != key.id) {
                self.public.push(key);
            }
            if self.public.len() > KEYS_MAX {
                return Err(KeysError::TooMany);
            }
        }
        Ok(self)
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
                .map(|key| BASE64URL_NOPAD.encode(&key.bits))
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
        match self.public.iter().filter(|key| key.is_rsa()).count() {
            0 => &["ES256"],
            count if count == self.public.len() => &["RS256"],
            _ => &["ES256", "RS256"],
        }
    }

    /// Signs `claims` and returns the JWT.
    pub fn sign(&self, claims: &Value) -> Result<String, KeysError> {
        let mut header = Header::new(self.public[0].algorithm);
        header.typ = None;
        header.kid = Some(self.public[0].id.clone());
        jsonwebtoken::encode(&header, claims, &self.signing).map_err(|_| KeysError::Sign)
    }

    /// Verifies the signature and returns the claims, or upstream's error message. Returns `None` if the token is not a
    /// JWT.
    pub(crate) fn verify(&self, token: &str) -> Option<Result<Map<String, Value>, &'static str>> {
        let token = Jws::parse(token)?;
        let mut candidates = self.public.iter().filter(|key| token.fits(&key.id)).peekable();
        if candidates.peek().is_none() {
            return Some(Err("invalid signature, no keys found"));
        }
        let decoding = |key: &PublicKey| match key.is_rsa() {
            true => DecodingKey::from_rsa_der(&key.bits),
            false => DecodingKey::from_ec_der(&key.bits),
        };
        if candidates.any(|key| token.is_signed_by(&decoding(key))) {
            return Some(Ok(token.into_claims()));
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

fn pem_keys(pem: &[u8]) -> Result<Vec<Key>, KeysError> {
    let keys = key_files::keys(pem).filter(|keys| !keys.is_empty());
    keys.ok_or(KeysError::Read {
        reason: "the file has no valid PEM key",
    })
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
