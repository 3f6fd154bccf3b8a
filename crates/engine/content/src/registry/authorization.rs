//! Registry authentication: `WWW-Authenticate` challenges for [bearer
//! tokens](https://distribution.github.io/distribution/spec/auth/token/) and HTTP Basic.

use http::header::WWW_AUTHENTICATE;
use http::{HeaderMap, HeaderValue};
use http_auth::parser::ChallengeParser;
use serde::Deserialize;

use super::credentials::Credentials;

/// Maximum size of a token response.
pub(super) const TOKEN_BYTES_MAX: u64 = 1 << 20;

/// An authentication challenge of a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Challenge {
    /// The registry requires a token from a token server.
    Bearer {
        /// URL of the token server.
        realm: String,
        /// The registry's name at the token server.
        service: Option<String>,
        /// The access that the token must grant.
        scope: Option<String>,
    },
    /// The registry requires a username and password.
    Basic,
}

/// Parses the challenge of a 401 response. Bearer is preferred to Basic.
pub(super) fn challenge(headers: &HeaderMap) -> Option<Challenge> {
    let texts = headers
        .get_all(WWW_AUTHENTICATE)
        .iter()
        .filter_map(|value| value.to_str().ok());
    let mut basic = None;
    for challenge in texts.flat_map(|text| ChallengeParser::new(text).map_while(Result::ok)) {
        let value = |name: &str| {
            let mut values = challenge
                .params
                .iter()
                .filter(|(key, _)| key.eq_ignore_ascii_case(name));
            values.next().map(|(_, value)| value.to_unescaped())
        };
        if challenge.scheme.eq_ignore_ascii_case("basic") {
            basic = Some(Challenge::Basic);
        } else if challenge.scheme.eq_ignore_ascii_case("bearer")
            && let Some(realm) = value("realm")
        {
            return Some(Challenge::Bearer {
                realm,
                service: value("service"),
                scope: value("scope"),
            });
        }
    }
    basic
}

/// A token response. Servers use either field name.
#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

/// Returns the `Authorization` header for the body of a token response.
pub(super) fn bearer(answer: &[u8]) -> Option<HeaderValue> {
    let answer: Token = serde_json::from_slice(answer).ok()?;
    let token = answer.token.or(answer.access_token).filter(|token| !token.is_empty())?;
    secret(&format!("Bearer {token}"))
}

/// Returns the `Authorization` header to send before any challenge, if the credentials are a registry token.
pub(super) fn initial_authorization(credentials: Option<&Credentials>) -> Option<HeaderValue> {
    match credentials {
        Some(Credentials::RegistryToken(token)) => secret(&format!("Bearer {token}")),
        _ => None,
    }
}

/// Returns a header value marked as sensitive, which keeps it out of logs.
pub(super) fn secret(text: &str) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_str(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_parsed_and_bearer_is_preferred() {
        let asked = |texts: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for text in texts {
                headers.append(WWW_AUTHENTICATE, HeaderValue::from_static(text));
            }
            challenge(&headers)
        };
        let token = r#"Bearer realm="https://auth/token",service="hub",scope="repository:a/b:pull""#;
        let bearer = Challenge::Bearer {
            realm: "https://auth/token".to_owned(),
            service: Some("hub".to_owned()),
            scope: Some("repository:a/b:pull".to_owned()),
        };
        assert_eq!(asked(&[token]), Some(bearer.clone()));
        assert_eq!(asked(&["Basic realm=\"x\"", token]), Some(bearer));
        assert_eq!(asked(&["basic realm=\"x\""]), Some(Challenge::Basic));
        assert_eq!(asked(&["Negotiate"]), None);
        assert_eq!(asked(&["Bearer service=\"x\""]), None);
        assert_eq!(asked(&[]), None);
    }

    #[test]
    fn token_response_becomes_a_bearer_header() {
        let read = |answer: &str| bearer(answer.as_bytes()).map(|value| value.to_str().unwrap().to_owned());
        assert_eq!(read(r#"{"token":"a","expires_in":300}"#).as_deref(), Some("Bearer a"));
        assert_eq!(read(r#"{"access_token":"b"}"#).as_deref(), Some("Bearer b"));
        assert_eq!(read(r#"{"token":""}"#), None);
        assert_eq!(read("{\"token\":\"a\\nb\"}"), None);
    }
}
