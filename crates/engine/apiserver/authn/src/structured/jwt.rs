//! The JWT authenticator for one OIDC provider.

use engenho_apimachinery::quote::go_quoted_list;
use engenho_apimachinery::time;
use serde_json::{Map, Value};

use super::jwks::Jwks;
use super::mapping::Claims;
use crate::TOKEN_BYTES_MAX;
use crate::jws::Jws;
use crate::keys::unverified;
use crate::verdict::Accepted;

/// Allowed clock skew for the `nbf` claim, in seconds.
const NOT_BEFORE_LEEWAY_S: i64 = 5 * 60;

/// The `issuer` settings of a JWT authenticator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Provider {
    /// The issuer URL, which must match the `iss` claim.
    pub url: String,
    /// URL of the discovery document, if it is not under the issuer URL.
    pub discovery_url: Option<String>,
    /// PEM CA bundle for connections to the provider. `None` uses the host's trust store.
    pub certificate_authority: Option<String>,
    /// A token must have one of these audiences.
    pub audiences: Vec<String>,
}

impl Provider {
    /// Returns the URL of the OIDC discovery document.
    pub fn configuration_url(&self) -> String {
        match &self.discovery_url {
            Some(url) => url.clone(),
            None => format!("{}/.well-known/openid-configuration", self.url.trim_end_matches('/')),
        }
    }
}

/// No key in the JWKS verifies the token. The provider may have a new key, also under an old key ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyMissing;

/// Authenticates the ID tokens of one OIDC provider.
#[derive(Debug)]
pub struct JwtAuthenticator {
    /// The provider's settings.
    pub provider: Provider,
    pub(super) claims: Claims,
}

impl JwtAuthenticator {
    /// Returns true if the token's unverified `iss` claim is this provider's issuer URL.
    pub fn matches_issuer(&self, token: &str) -> bool {
        token.len() <= TOKEN_BYTES_MAX
            && unverified(token)
                .is_some_and(|claims| claims.get("iss").and_then(Value::as_str) == Some(self.provider.url.as_str()))
    }

    /// Authenticates a token. The inner error is upstream's rejection message.
    pub fn authenticate(&self, token: &str, keys: &Jwks, now_s: i64) -> Result<Result<Accepted, String>, KeyMissing> {
        let refused = |reason: String| Ok(Err(format!("oidc: verify token: {reason}")));
        let Some(token) = Jws::parse(token) else {
            return refused("oidc: malformed jwt".to_owned());
        };
        if !token.is_supported() {
            return refused("failed to verify signature: failed to verify id token signature".to_owned());
        }
        if !keys.verifies(&token) {
            return Err(KeyMissing);
        }
        let claims = token.into_claims();
        if let Err(reason) = self.check(&claims, now_s) {
            return refused(reason);
        }
        Ok(self.claims.identity(&claims).map(|identity| Accepted {
            identity,
            ..Accepted::default()
        }))
    }

    /// Checks the issuer, the audience and the validity period.
    fn check(&self, claims: &Map<String, Value>, now_s: i64) -> Result<(), String> {
        let issuer = claims.get("iss").and_then(Value::as_str).unwrap_or_default();
        if issuer != self.provider.url {
            return Err(format!(
                "oidc: id token issued by a different provider, expected {:?} got {issuer:?}",
                self.provider.url
            ));
        }
        let audiences: Vec<&str> = match claims.get("aud") {
            Some(Value::String(one)) => vec![one],
            Some(Value::Array(several)) => several.iter().filter_map(Value::as_str).collect(),
            _ => Vec::new(),
        };
        if !audiences
            .iter()
            .any(|audience| self.provider.audiences.iter().any(|own| own == audience))
        {
            let mut expected: Vec<&str> = self.provider.audiences.iter().map(String::as_str).collect();
            expected.sort_unstable();
            return Err(format!(
                "oidc: expected audience in {} got {}",
                go_quoted_list(&expected),
                go_quoted_list(&audiences)
            ));
        }
        let time = |claim: &str| claims.get(claim).and_then(Value::as_f64).map(|seconds| seconds as i64);
        // A token without `exp` counts as expired.
        let expires = time("exp").unwrap_or(0);
        if expires <= now_s {
            return Err(format!(
                "oidc: token is expired (Token Expiry: {})",
                time::go_string(expires)
            ));
        }
        if let Some(from) = time("nbf")
            && now_s.saturating_add(NOT_BEFORE_LEEWAY_S) < from
        {
            return Err(format!(
                "oidc: current time {} before the nbf (not before) time: {}",
                time::go_string(now_s),
                time::go_string(from)
            ));
        }
        Ok(())
    }
}
