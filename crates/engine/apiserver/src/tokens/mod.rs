//! Bearer tokens and their external authenticators: OIDC providers and the TokenReview webhook.

mod oidc;
mod webhook;

use async_trait::async_trait;
use engenho_authn::Accepted;
use http::{HeaderMap, header};

pub use self::oidc::OidcTokens;
pub use self::webhook::{WebhookSettings, WebhookTokens};

/// Why a bearer token names nobody.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Nothing is known of it: somebody else may know more.
    #[error("the bearer token is unknown")]
    Unknown,
    /// It is known not to be valid.
    #[error("the bearer token is not valid: {reason}")]
    Invalid {
        /// Why, as clients of a TokenReview are told.
        reason: String,
    },
    /// It cannot be judged now.
    #[error("the bearer token cannot be checked: {reason}")]
    Unavailable {
        /// Why, for people.
        reason: String,
    },
}

/// Finds who stands behind a bearer token.
#[async_trait]
pub trait TokenAuthenticator: Send + Sync + 'static {
    /// Whose token it is. An answer without audiences is good for those of the API. Bounded in time.
    async fn authenticate(&self, token: &str, audiences: &[String]) -> Result<Accepted, TokenError>;
}

/// A request's bearer token, whose owner the server is to find. Travels in the request's extensions.
#[derive(Clone)]
pub struct BearerToken(String);

impl BearerToken {
    /// This token; `None` if it can be none, for it has blanks or signs that no header carries.
    pub fn new(token: impl Into<String>) -> Option<Self> {
        let token = token.into();
        let visible = |byte: u8| byte.is_ascii_graphic();
        (!token.is_empty() && token.bytes().all(visible)).then_some(Self(token))
    }

    /// Takes the token out of the headers of a request.
    pub fn take(headers: &mut HeaderMap) -> Option<Self> {
        let value = headers.remove(header::AUTHORIZATION)?;
        let Header::Token(token) = Header::read(value.to_str().ok()?) else {
            return None;
        };
        Self::new(token)
    }

    /// Puts the token into the headers of a request that another member judges.
    pub(crate) fn put(&self, headers: &mut HeaderMap) {
        if let Ok(mut value) = http::HeaderValue::from_str(&format!("Bearer {}", self.0)) {
            value.set_sensitive(true);
            headers.insert(header::AUTHORIZATION, value);
        }
    }

    /// The token itself.
    pub fn text(&self) -> &str {
        &self.0
    }
}

/// What an `Authorization` header says.
pub(crate) enum Header<'a> {
    /// A bearer token.
    Token(&'a str),
    /// A bearer token that is overlooked, for there is more than one space before it.
    Spaced,
    /// Something else.
    Other,
}

impl<'a> Header<'a> {
    /// Reads the header as upstream does.
    pub fn read(value: &'a str) -> Self {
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
    fn headers_are_read_as_upstream_reads_them() {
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
