//! Tokens of service accounts for pods: asked for once, used until they are to be replaced.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec, TokenRequestStatus};
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::PostParams;
use kube::{Api, Client};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::VolumeError;
use crate::api::ask;

/// No token is used longer, however long it is valid.
const USED_SECONDS_MAX: i64 = 24 * 60 * 60;
/// A token is replaced when less than this share of its life is left.
const LEFT_PERCENT: i64 = 20;
/// Tokens that were made together are replaced at different times.
const JITTER_MS_MAX: u64 = 10_000;
/// Pause before a token of an old key is asked for again.
const OLD_KEY_RETRY: SignedDuration = SignedDuration::from_secs(2);
/// How long a token is valid if the pod does not say.
pub(crate) const DEFAULT_SECONDS: i64 = 3600;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    pod_uid: String,
    audience: String,
    seconds: i64,
}

/// A token in use.
#[derive(Debug, Clone)]
pub(crate) struct Token {
    pub status: TokenRequestStatus,
    /// When it is to be replaced.
    pub replace_at: Timestamp,
}

/// The tokens of the pods of this machine.
pub(crate) struct Tokens {
    client: Client,
    jitter: RandomState,
    held: Mutex<HashMap<Key, Token>>,
    /// Id of the key that signs tokens, once that key has been rotated.
    pub signing_key: watch::Sender<Option<String>>,
}

impl Tokens {
    pub fn new(client: Client) -> Self {
        Self {
            client,
            jitter: RandomState::new(),
            held: Mutex::default(),
            signing_key: watch::Sender::new(None),
        }
    }

    fn is_of_old_key(&self, token: &Token) -> bool {
        let wanted = self.signing_key.borrow();
        wanted.is_some() && key_id(&token.status.token) != *wanted
    }

    /// Returns the token, due again in a moment if its key is an old one: the replica that signed it may have been behind.
    fn due_soon_if_old(&self, mut token: Token, now: Timestamp) -> Token {
        if self.is_of_old_key(&token) {
            token.replace_at = now.saturating_add(OLD_KEY_RETRY).unwrap_or(now);
        }
        token
    }

    /// A token of a pod's service account for an audience; "" is the API server.
    ///
    /// # Errors
    /// There is none that is valid, and the API server gives none.
    pub async fn get(&self, pod: &Pod, audience: &str, seconds: Option<i64>) -> Result<Token, VolumeError> {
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
            Ok(status) => {
                let jitter = SignedDuration::from_millis(
                    i64::try_from(self.jitter.hash_one(&key) % JITTER_MS_MAX).unwrap_or_default(),
                );
                // Never at once again, however short the server makes the token's life.
                let soonest = now.saturating_add(SignedDuration::from_secs(1)).unwrap_or(now);
                let replace_at = replace_at(status.expiration_timestamp.0, key.seconds, jitter).max(soonest);
                let token = Token { status, replace_at };
                self.held.lock().insert(key, token.clone());
                Ok(self.due_soon_if_old(token, now))
            }
            Err(error) => match held {
                Some(token) if now < token.status.expiration_timestamp.0 => {
                    tracing::warn!(pod = pod.metadata.name, %error, "the old token is used on: there is no new one");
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

    async fn request(&self, pod: &Pod, key: &Key) -> Result<TokenRequestStatus, VolumeError> {
        let spec = pod.spec.as_ref();
        let account = spec
            .and_then(|spec| spec.service_account_name.as_deref())
            .unwrap_or("default");
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let request = TokenRequest {
            metadata: ObjectMeta::default(),
            spec: TokenRequestSpec {
                audiences: Some(&key.audience)
                    .filter(|audience| !audience.is_empty())
                    .cloned()
                    .into_iter()
                    .collect(),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".into()),
                    kind: Some("Pod".into()),
                    name: pod.metadata.name.clone(),
                    uid: pod.metadata.uid.clone(),
                }),
                expiration_seconds: Some(key.seconds),
            },
            status: None,
        };
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), namespace);
        let answer = ask(api.create_token_request(account, &PostParams::default(), &request)).await;
        let refused = |why: String| VolumeError::Api(format!("failed to fetch token: {why}"));
        let answer = answer.map_err(|error| refused(error.to_string()))?;
        answer.status.ok_or_else(|| refused("the answer has no token".into()))
    }

    /// Forgets the tokens of a pod that ended.
    pub fn forget(&self, pod_uid: &str) {
        self.held.lock().retain(|key, _| key.pod_uid != pod_uid);
    }
}

/// Returns the `kid` in the header of a JWT.
fn key_id(token: &str) -> Option<String> {
    let header = data_encoding::BASE64URL_NOPAD
        .decode(token.split('.').next()?.as_bytes())
        .ok()?;
    let header: serde_json::Value = serde_json::from_slice(&header).ok()?;
    header["kid"].as_str().map(str::to_owned)
}

/// When a token that was asked for `seconds` is to be replaced: near its end, or after a day.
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
    fn tokens_are_replaced_in_time() {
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
