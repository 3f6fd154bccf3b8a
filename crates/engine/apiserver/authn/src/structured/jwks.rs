//! The JSON Web Key Set (JWKS, RFC 7517) of an OIDC provider.

use jsonwebtoken::DecodingKey;
use serde_json::Value;

use crate::jws::Jws;

/// Maximum number of keys per provider. Further keys are ignored.
pub(crate) const KEYS_MAX: usize = 256;

/// A malformed JWKS.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to parse the JWKS: {reason}")]
pub struct JwksError {
    /// Description of the problem.
    pub reason: String,
}

#[derive(Clone)]
struct Key {
    /// Empty if it has none.
    id: String,
    key: DecodingKey,
}

impl Key {
    /// Reads a JWK. As upstream, its `alg` does not limit the algorithms of its tokens.
    fn read(jwk: &Value) -> Option<Self> {
        if jwk["use"] == "enc" {
            return None;
        }
        let number = |name: &str| Some(jwk[name].as_str()?.trim_end_matches('='));
        let key = match (jwk["kty"].as_str()?, jwk["crv"].as_str()) {
            ("RSA", _) => DecodingKey::from_rsa_components(number("n")?, number("e")?),
            ("EC", Some("P-256" | "P-384" | "P-521")) => DecodingKey::from_ec_components(number("x")?, number("y")?),
            ("OKP", Some("Ed25519")) => DecodingKey::from_ed_components(number("x")?),
            _ => return None,
        };
        Some(Self {
            id: jwk["kid"].as_str().unwrap_or_default().to_owned(),
            key: key.ok()?,
        })
    }
}

/// A provider's verification keys.
#[derive(Clone, Default)]
pub struct Jwks {
    keys: Vec<Key>,
}

impl Jwks {
    /// Parses a JWKS. Symmetric keys, encryption keys and keys of unknown types are skipped.
    pub fn parse(text: &[u8]) -> Result<Self, JwksError> {
        let set: Value = serde_json::from_slice(text).map_err(|error| JwksError {
            reason: error.to_string(),
        })?;
        let keys = set["keys"].as_array().ok_or_else(|| JwksError {
            reason: "missing keys array".to_owned(),
        })?;
        Ok(Self {
            keys: keys.iter().filter_map(Key::read).take(KEYS_MAX).collect(),
        })
    }

    /// Returns whether one of the keys has signed the token.
    pub(super) fn verifies(&self, token: &Jws<'_>) -> bool {
        let mut candidates = self.keys.iter().filter(|key| token.fits(&key.id));
        candidates.any(|key| token.is_signed_by(&key.key))
    }
}
