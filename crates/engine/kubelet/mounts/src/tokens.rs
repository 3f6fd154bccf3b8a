//! Cache of pods' service account tokens (TokenRequest), refreshed before they expire.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use engenho_client::Client;
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::VolumeError;
use crate::api::with_timeout;

/// Maximum age of a token in use, regardless of its expiry.
const USED_SECONDS_MAX: i64 = 24 * 60 * 60;
/// A token is refreshed when less than this share of its lifetime remains.
const LEFT_PERCENT: i64 = 20;
/// Maximum jitter, so that tokens issued together are refreshed at different times.
const JITTER_MS_MAX: u64 = 10_000;
/// Delay before a token that was signed with an old key is requested again.
const OLD_KEY_RETRY: SignedDuration = SignedDuration::from_secs(2);
/// Default `expirationSeconds`.
pub(crate) const DEFAULT_SECONDS: i64 = 3600;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    pod_uid: String,
    audience: String,
    seconds: i64,
}

/// A cached token.
#[derive(Debug, Clone)]
pub(crate) struct Token {
    pub jwt: String,
    pub expires: Time,
    /// Time at which to refresh the token.
    pub replace_at: Timestamp,
}

/// Token cache for the pods on this node.
pub(crate) struct Tokens {
    client: Client,
    jitter: RandomState,
    held: Mutex<HashMap<Key, Token>>,
    /// ID of the current signing key, once that key has been rotated.
    pub signing_key: watch::Sender<Option<String>>,
}

impl Tokens {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            jitter: RandomState::new(),
            held: Mutex::default(),
            signing_key: watch::Sender::new(None),
        }
    }

    fn is_of_old_key(&self, token: &Token) -> bool {
        let wanted = self.signing_key.borrow();
        wanted.is_some() && key_id(&token.jwt) != *wanted
    }

    /// Schedules an early refresh if the token was signed with an old key: the issuing replica may have been behind.
    fn due_soon_if_old(&self, mut token: Token, now: Timestamp) -> Token {
        if self.is_of_old_key(&token) {
            token.replace_at = now.saturating_add(OLD_KEY_RETRY).unwrap_or(now);
        }
        token
    }

    /// Returns a token of the pod's service account for `audience`; "" means the API server.
    ///
    /// # Errors
    /// The TokenRequest failed and no valid token is cached.
    pub(crate) async fn get(&self, pod: &Pod, audience: &str, seconds: Option<i64>) -> Result<Token, VolumeError> {
        let key = Key {
            pod_uid: pod.metadata.uid.clone().unwrap_or_default(),
            audience: audience.to_owned(),
            seconds: seconds.unwrap_or(DEFAULT_SECONDS),
        };
        let held = self.held.lock().get(&key).cloned();
        let now = Timestamp::now();
        if let Some(token) = held
            .as_ref()
            .filter(|token| now < token.replace_at && !self.is_of_old_key(token))
        {
            return Ok(token.clone());
        }
        match self.request(pod, &key).await {
            Ok((jwt, expires)) => {
                let jitter = SignedDuration::from_millis(
                    i64::try_from(self.jitter.hash_one(&key) % JITTER_MS_MAX).unwrap_or_default(),
                );
                // Never refresh immediately, however short a lifetime the server grants.
                let soonest = now.saturating_add(SignedDuration::from_secs(1)).unwrap_or(now);
                let replace_at = replace_at(expires.0, key.seconds, jitter).max(soonest);
                let token = Token {
                    jwt,
                    expires,
                    replace_at,
                };
                self.held.lock().insert(key, token.clone());
                Ok(self.due_soon_if_old(token, now))
            }
            Err(error) => match held {
                Some(token) if now < token.expires.0 => {
                    tracing::warn!(
                        pod = pod.metadata.name,
                        %error,
                        "failed to refresh service account token; keeping the current one"
                    );
                    let again = now.saturating_add(SignedDuration::from_mins(1)).unwrap_or(now);
                    let token = Token {
                        replace_at: again,
                        ..token
                    };
                    Ok(self.due_soon_if_old(token, now))
                }
                _ => Err(error),
            },
        }
    }

    /// Returns a new token and its expiry.
    async fn request(&self, pod: &Pod, key: &Key) -> Result<(String, Time), VolumeError> {
        let spec = pod.spec.as_ref();
        let account = spec
            .and_then(|spec| spec.service_account_name.as_deref())
            .unwrap_or("default");
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let audience = (!key.audience.is_empty()).then(|| key.audience.clone());
        let request = TokenRequest {
            metadata: ObjectMeta::default(),
            spec: Some(TokenRequestSpec {
                audiences: Some(audience.into_iter().collect()),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".into()),
                    kind: Some("Pod".into()),
                    name: pod.metadata.name.clone(),
                    uid: pod.metadata.uid.clone(),
                }),
                expiration_seconds: Some(key.seconds),
                attestations: None,
            }),
            status: None,
        };
        let accounts = self.client.namespaced::<ServiceAccount>(namespace);
        let answer = with_timeout(accounts.create_subresource(account, "token", &request)).await;
        let refused = |why: String| VolumeError::Api(format!("failed to fetch token: {why}"));
        let answer = answer.map_err(|error| refused(error.to_string()))?;
        answer
            .status
            .and_then(|status| status.token.zip(status.expiration_timestamp))
            .ok_or_else(|| refused("TokenRequest response has no token".into()))
    }

    /// Drops the tokens of a terminated pod.
    pub(crate) fn forget(&self, pod_uid: &str) {
        self.held.lock().retain(|key, _| key.pod_uid != pod_uid);
    }
}

/// Returns the `kid` in the header of a JWT.
fn key_id(token: &str) -> Option<String> {
    let header = URL_SAFE_NO_PAD.decode(token.split('.').next()?).ok()?;
    let header: serde_json::Value = serde_json::from_slice(&header).ok()?;
    header["kid"].as_str().map(str::to_owned)
}

/// Returns the refresh time of a token with a requested lifetime of `seconds`: near its expiry, or after a day.
fn replace_at(expires: Timestamp, seconds: i64, jitter: SignedDuration) -> Timestamp {
    let after = |time: Timestamp, seconds: i64| {
        let moved = time.saturating_add(SignedDuration::from_secs(seconds));
        moved.unwrap_or(time)
    };
    let near_end = after(expires, -(seconds.max(0).saturating_mul(LEFT_PERCENT) / 100));
    let day_old = after(after(expires, seconds.saturating_neg()), USED_SECONDS_MAX);
    let earlier = near_end.min(day_old);
    earlier.saturating_sub(jitter).unwrap_or(earlier)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_refreshed_before_expiry_or_after_a_day() {
        let made = Timestamp::from_second(1_000_000).unwrap();
        let hours = |hours: i64| SignedDuration::from_hours(hours);
        let none = SignedDuration::ZERO;
        let of = |seconds: i64| {
            let expires = made.checked_add(SignedDuration::from_secs(seconds)).unwrap();
            replace_at(expires, seconds, none).duration_since(made)
        };
        assert_eq!(of(3600), SignedDuration::from_secs(2880));
        assert_eq!(of(10 * 3600), hours(8));
        assert_eq!(of(365 * 24 * 3600), hours(24));
        let expires = made.checked_add(hours(1)).unwrap();
        let jittered = replace_at(expires, 3600, SignedDuration::from_secs(10));
        assert_eq!(jittered.duration_since(made), SignedDuration::from_secs(2870));
    }
}
