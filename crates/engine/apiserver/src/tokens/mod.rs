//! Bearer tokens and their external authenticators: OIDC providers and the TokenReview webhook.

mod oidc;
mod webhook;

use async_trait::async_trait;
use engenho_authn::Accepted;
use http::{HeaderMap, header};

pub use self::oidc::{IssuerError, OidcTokens};
pub use self::webhook::{WebhookSettings, WebhookTokens};
use crate::metrics::ConfigLoads;

/// Failure to authenticate a bearer token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// This authenticator does not recognise the token. The next one is tried.
    #[error("the bearer token is unknown")]
    Unknown,
    /// The authenticator recognises the token and rejects it.
    #[error("the bearer token is not valid: {reason}")]
    Invalid {
        /// The cause, as reported in a TokenReview.
        reason: String,
    },
    /// The token cannot be verified at the moment.
    #[error("the bearer token cannot be checked: {reason}")]
    Unavailable {
        /// Human-readable cause.
        reason: String,
    },
}

/// Authenticates bearer tokens.
#[async_trait]
pub trait TokenAuthenticator: Send + Sync + 'static {
    /// Returns the token's user, within a bounded time. A result without audiences is valid for the API server's
    /// audiences.
    async fn authenticate(&self, token: &str, audiences: &[String]) -> Result<Accepted, TokenError>;

    /// Returns the JWKS fetches of the OIDC providers behind this authenticator, for `/metrics`.
    fn jwks_fetches(&self) -> Vec<JwksFetches> {
        Vec::new()
    }

    /// Returns the loads of the AuthenticationConfiguration that this authenticator comes from, for `/metrics`.
    fn config_loads(&self) -> Option<&ConfigLoads> {
        None
    }
}

/// The latest fetches of one OIDC provider's JWKS.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JwksFetches {
    /// URL of the issuer.
    pub issuer: String,
    /// Time of the last successful fetch in Unix milliseconds, and the key set's hash as `sha256:HEX`.
    pub success: Option<(u64, String)>,
    /// Time of the last failed fetch.
    pub failure_unix_ms: Option<u64>,
}

/// Request extension with a bearer token that the API server has yet to authenticate.
#[derive(Clone)]
pub struct BearerToken(String);

impl BearerToken {
    /// Wraps a token; `None` if it is empty or has characters other than visible ASCII.
    pub fn new(token: impl Into<String>) -> Option<Self> {
        let token = token.into();
        let visible = |byte: u8| byte.is_ascii_graphic();
        (!token.is_empty() && token.bytes().all(visible)).then_some(Self(token))
    }

    /// Removes the `Authorization` header and returns its bearer token.
    pub fn take(headers: &mut HeaderMap) -> Option<Self> {
        let value = headers.remove(header::AUTHORIZATION)?;
        let Header::Token(token) = Header::read(value.to_str().ok()?) else {
            return None;
        };
        Self::new(token)
    }

    /// Sets the `Authorization` header of a request that is forwarded to another member.
    pub(crate) fn put(&self, headers: &mut HeaderMap) {
        if let Ok(mut value) = http::HeaderValue::from_str(&format!("Bearer {}", self.0)) {
            value.set_sensitive(true);
            headers.insert(header::AUTHORIZATION, value);
        }
    }

    /// Returns the token.
    pub fn text(&self) -> &str {
        &self.0
    }
}

/// A parsed `Authorization` header.
pub(crate) enum Header<'a> {
    /// A bearer token.
    Token(&'a str),
    /// A bearer token that is ignored, because more than one space precedes it.
    Spaced,
    /// Another scheme, or a malformed header.
    Other,
}

impl<'a> Header<'a> {
    /// Parses the header as upstream does.
    pub(crate) fn read(value: &'a str) -> Self {
        let mut parts = value.trim().splitn(3, ' ');
        let bearer = parts.next().is_some_and(|scheme| scheme.eq_ignore_ascii_case("bearer"));
        match (parts.next().filter(|_| bearer), parts.next()) {
            (Some(""), Some(_)) => Self::Spaced,
            (Some(token), _) if !token.is_empty() => Self::Token(token),
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorization_header_is_parsed_like_upstream() {
        let token = |value: &str| match Header::read(value) {
            Header::Token(token) => Some(token.to_owned()),
            Header::Spaced => Some("spaced".to_owned()),
            Header::Other => None,
        };
        for (value, expected) in [
            ("Bearer a", Some("a")),
            (" bEARER a b ", Some("a")),
            ("Bearer  a", Some("spaced")),
            ("Bearer ", None),
            ("Bearer", None),
            ("Basic a", None),
            ("", None),
        ] {
            assert_eq!(token(value).as_deref(), expected, "{value:?}");
        }
    }
}
