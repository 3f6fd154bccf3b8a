//! Webhook token authenticator: sends TokenReviews and caches the responses.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use engenho_authn::{Accepted, common_audiences};
use engenho_authz::Identity;
use parking_lot::Mutex;
use revoada_core::env::Clock;
use serde_json::{Value, json};

use super::{TokenAuthenticator, TokenError};
use crate::base::ttl_cache::TtlCache;
use crate::outbound::endpoint::{Endpoint, ResolvedEndpoint};
use crate::outbound::{Call, Outbound, call};

/// Timeout of one TokenReview.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of cached responses.
const CACHE_ENTRIES_MAX: usize = 4096;

/// Settings of the token authentication webhook.
#[derive(Debug, Clone)]
pub struct WebhookSettings {
    /// Connection settings.
    pub endpoint: Endpoint,
    /// TokenReview version, `v1` or `v1beta1`.
    pub version: String,
    /// Time for which responses are cached, in milliseconds.
    pub cache_ttl_ms: u64,
}

/// Authenticates bearer tokens through a TokenReview webhook.
pub struct WebhookTokens {
    settings: WebhookSettings,
    target: ResolvedEndpoint,
    /// The API server's audiences.
    audiences: Vec<String>,
    outbound: Arc<dyn Outbound>,
    clock: Arc<dyn Clock>,
    cache: Mutex<TtlCache<Result<Accepted, TokenError>>>,
}

impl WebhookTokens {
    /// Creates the authenticator. `audiences` are the API server's. Fails if the endpoint is invalid.
    pub fn new(
        settings: WebhookSettings,
        audiences: Vec<String>,
        outbound: Arc<dyn Outbound>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, String> {
        Ok(Self {
            target: settings.endpoint.resolve()?,
            settings,
            audiences,
            outbound,
            clock,
            cache: Mutex::new(TtlCache::new(CACHE_ENTRIES_MAX)),
        })
    }

    async fn send_review(&self, token: &str, wanted: &[String]) -> Result<Value, String> {
        let api_version = format!("authentication.k8s.io/{}", self.settings.version);
        let mut review = json!({"kind": "TokenReview", "apiVersion": api_version, "spec": {"token": token}});
        if !wanted.is_empty() {
            review["spec"]["audiences"] = json!(wanted);
        }
        let outgoing = Call {
            to: &self.target.to,
            request: self.target.request("", &review).map_err(|error| error.to_string())?,
            timeout: TIMEOUT,
            response_bytes_max: RESPONSE_BYTES_MAX,
        };
        let response = call(&*self.outbound, outgoing)
            .await
            .map_err(|error| error.to_string())?;
        if !response.status().is_success() {
            return Err(format!("the webhook responded with {}", response.status()));
        }
        serde_json::from_slice(response.body()).map_err(|error| error.to_string())
    }
}

/// Converts the `status` of a TokenReview to an authentication result.
fn interpret_status(status: &Value, wanted: &[String], own: &[String]) -> Result<Accepted, TokenError> {
    let texts = |value: &Value| -> Vec<String> {
        let texts = value.as_array().into_iter().flatten();
        texts.filter_map(|text| text.as_str().map(str::to_owned)).collect()
    };
    if status["authenticated"] != true {
        return Err(match status["error"].as_str().filter(|error| !error.is_empty()) {
            Some(error) => TokenError::Invalid {
                reason: error.to_owned(),
            },
            None => TokenError::Unknown,
        });
    }
    let returned = texts(&status["audiences"]);
    // A webhook that returns no audiences is audience-agnostic. Its tokens are valid for the API server's audiences.
    let audiences = common_audiences(if returned.is_empty() { own } else { &returned }, wanted);
    if audiences.is_empty() && !wanted.is_empty() {
        return Err(TokenError::Unknown);
    }
    let user = &status["user"];
    let text = |key: &str| user[key].as_str().unwrap_or_default().to_owned();
    let extra = user["extra"].as_object().into_iter().flatten();
    Ok(Accepted {
        identity: Identity {
            user: text("username"),
            uid: text("uid"),
            groups: texts(&user["groups"]),
            extra: extra.map(|(key, values)| (key.clone(), texts(values))).collect(),
        },
        audiences,
        ..Accepted::default()
    })
}

#[async_trait]
impl TokenAuthenticator for WebhookTokens {
    async fn authenticate(&self, token: &str, wanted: &[String]) -> Result<Accepted, TokenError> {
        let mut hasher = blake3::Hasher::new();
        hasher.update(token.as_bytes());
        for audience in wanted {
            hasher.update(&[0]).update(audience.as_bytes());
        }
        let key = *hasher.finalize().as_bytes();
        let now_ms = self.clock.unix_ms();
        if let Some(cached) = self.cache.lock().get(&key, now_ms) {
            return cached;
        }
        let review = self.send_review(token, wanted).await.map_err(|reason| {
            tracing::warn!(reason, "TokenReview webhook failed; treating the token as invalid");
            TokenError::Invalid { reason }
        })?;
        let response = interpret_status(&review["status"], wanted, &self.audiences);
        let until_ms = now_ms.saturating_add(self.settings.cache_ttl_ms);
        self.cache.lock().put(key, response.clone(), until_ms);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_review_status_is_interpreted_like_upstream() {
        let own = ["api".to_owned()];
        let user = json!({"username": "jane", "groups": ["dev"], "extra": {"a": ["b"]}});
        let yes = json!({"authenticated": true, "user": user});
        let accepted = interpret_status(&yes, &own, &own).expect("accepted");
        assert_eq!(
            (accepted.identity.user.as_str(), &accepted.audiences),
            ("jane", &own.to_vec())
        );
        assert_eq!(accepted.identity.extra["a"], ["b"]);
        assert_eq!(
            interpret_status(&yes, &["vault".into()], &own),
            Err(TokenError::Unknown)
        );
        let mut vault = yes.clone();
        vault["audiences"] = json!(["vault"]);
        assert_eq!(
            interpret_status(&vault, &["vault".into()], &own)
                .expect("accepted")
                .audiences,
            ["vault"]
        );
        assert_eq!(interpret_status(&vault, &own, &own), Err(TokenError::Unknown));
        let no = json!({"authenticated": false, "error": "gone"});
        assert_eq!(
            interpret_status(&no, &own, &own),
            Err(TokenError::Invalid { reason: "gone".into() })
        );
        assert_eq!(interpret_status(&Value::Null, &own, &own), Err(TokenError::Unknown));
    }
}
