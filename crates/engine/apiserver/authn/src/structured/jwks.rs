//! The JSON Web Key Set (JWKS, RFC 7517) of an OIDC provider.

use std::str::FromStr as _;

use jsonwebtoken::jwk::{AlgorithmParameters, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde_json::{Map, Value};

use crate::jose;

/// Maximum number of keys per provider. Further keys are ignored.
pub const KEYS_MAX: usize = 256;

/// A malformed JWKS.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to parse the JWKS: {reason}")]
pub struct JwksError {
    /// Description of the problem.
    pub reason: String,
}

#[derive(Clone)]
struct Key {
    id: Option<String>,
    /// The key's `alg`, if it has one.
    algorithm: Option<Algorithm>,
    key: DecodingKey,
}

/// A provider's verification keys.
#[derive(Clone, Default)]
pub struct Jwks {
    keys: Vec<Key>,
}

/// The result of verifying a token's signature.
#[derive(Debug, PartialEq)]
pub(super) enum Verified {
    /// The signature is valid. Holds the claims.
    Yes(Map<String, Value>),
    /// No key has the token's key ID.
    NoKey,
    /// The signature is invalid, or its algorithm is not accepted.
    No,
}

impl Jwks {
    /// Parses a JWKS. Symmetric keys, encryption keys and keys of unknown types are skipped.
    pub fn parse(text: &[u8]) -> Result<Self, JwksError> {
        jose::install();
        let set: Value = serde_json::from_slice(text).map_err(|error| JwksError {
            reason: error.to_string(),
        })?;
        let keys = set["keys"].as_array().ok_or_else(|| JwksError {
            reason: "missing keys array".to_owned(),
        })?;
        let read = |value: &Value| {
            let jwk: Jwk = serde_json::from_value(value.clone()).ok()?;
            if matches!(jwk.algorithm, AlgorithmParameters::OctetKey(_))
                || matches!(jwk.common.public_key_use, Some(PublicKeyUse::Encryption))
            {
                return None;
            }
            let algorithm = match &jwk.common.key_algorithm {
                // Skip a key with an unknown algorithm.
                Some(name) => Some(Algorithm::from_str(&name.to_string()).ok()?),
                None => None,
            };
            Some(Key {
                id: jwk.common.key_id.clone(),
                algorithm,
                key: DecodingKey::from_jwk(&jwk).ok()?,
            })
        };
        Ok(Self {
            keys: keys.iter().filter_map(read).take(KEYS_MAX).collect(),
        })
    }

    pub(super) fn verify(&self, token: &str) -> Option<Verified> {
        let header = jsonwebtoken::decode_header(token).ok()?;
        if !jose::ALGORITHMS.contains(&header.alg) {
            return Some(Verified::No);
        }
        let named = header.kid.as_deref().filter(|id| !id.is_empty());
        let mut tried = false;
        for key in &self.keys {
            if named.is_some_and(|id| key.id.as_deref() != Some(id)) {
                continue;
            }
            tried = true;
            if key.algorithm.is_some_and(|algorithm| algorithm != header.alg) {
                continue;
            }
            let mut validation = Validation::new(header.alg);
            // The caller checks times and audiences, because this crate has no clock.
            validation.required_spec_claims.clear();
            validation.validate_exp = false;
            validation.validate_aud = false;
            if let Ok(decoded) = jsonwebtoken::decode::<Map<String, Value>>(token, &key.key, &validation) {
                return Some(Verified::Yes(decoded.claims));
            }
        }
        Some(if tried { Verified::No } else { Verified::NoKey })
    }
}
