//! OIDC token authenticator. A provider's discovery document and JWKS are fetched lazily, when one of its tokens
//! arrives, or when a reload adds the provider.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use engenho_authn::Accepted;
use engenho_authn::structured::{Jwks, JwtAuthenticator, KeyMissing, Provider};
use foundation::task;
use http::{Request, StatusCode, header};
use parking_lot::Mutex;
use revoada_core::env::Clock;
use serde_json::Value;

use super::{JwksFetches, TokenAuthenticator, TokenError};
use crate::metrics::hash_label;
use crate::outbound::endpoint::destination;
use crate::outbound::{Call, External, Outbound, Roots, call};

/// Timeout of one request to the provider.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a new provider's check. The reloads of other files wait for it.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a provider's response.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// Minimum interval between fetches of the JWKS.
const FETCH_INTERVAL_MS_MIN: u64 = 10_000;
/// Age after which the JWKS is fetched again at its next use.
const KEYS_AGE_MS_MAX: u64 = 60 * 60 * 1000;

/// Failure to fetch the JWKS of a new issuer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to fetch the JWKS of issuer {issuer}: {reason}")]
pub struct IssuerError {
    issuer: String,
    reason: String,
}

/// A provider's cached JWKS.
#[derive(Clone, Default)]
struct KeyCache {
    keys: Option<Arc<Jwks>>,
    /// Time of the last fetch attempt.
    attempted_ms: Option<u64>,
    /// Time of the last successful fetch.
    fetched_ms: u64,
    /// Hash of the last fetched JWKS.
    hash: Option<String>,
    /// Time of the last failed fetch.
    failed_ms: Option<u64>,
    /// Whether the keys are from before a reload, which makes a fetch due.
    is_inherited: bool,
}

/// Authenticates the ID tokens of one OIDC provider.
pub struct OidcTokens {
    authenticator: JwtAuthenticator,
    source: Arc<KeySource>,
    /// Held during a fetch of the JWKS.
    fetching: Arc<tokio::sync::Mutex<()>>,
}

/// Fetches and caches a provider's JWKS.
struct KeySource {
    provider: Provider,
    outbound: Arc<dyn Outbound>,
    clock: Arc<dyn Clock>,
    cache: Mutex<KeyCache>,
}

impl OidcTokens {
    /// Creates an authenticator that reaches the provider through `outbound`.
    pub fn new(authenticator: JwtAuthenticator, outbound: Arc<dyn Outbound>, clock: Arc<dyn Clock>) -> Self {
        Self {
            source: Arc::new(KeySource {
                provider: authenticator.provider.clone(),
                outbound,
                clock,
                cache: Mutex::default(),
            }),
            authenticator,
            fetching: Arc::default(),
        }
    }

    /// Prepares this authenticator to replace those of the `previous` configuration. An unchanged provider keeps its
    /// JWKS until a fetch succeeds, so that its outage neither locks its users out nor delays the removal of another.
    ///
    /// # Errors
    /// The provider's URLs or CA are new, and its JWKS cannot be fetched.
    pub async fn take_over(&self, previous: &[Arc<Self>]) -> Result<(), IssuerError> {
        if let Some(same) = previous.iter().find(|other| other.key_source() == self.key_source()) {
            let cache = same.source.cache.lock().clone();
            *self.source.cache.lock() = KeyCache {
                attempted_ms: None,
                is_inherited: true,
                ..cache
            };
            return Ok(());
        }
        let fetched = tokio::time::timeout(CHECK_TIMEOUT, Box::pin(self.source.fetch())).await;
        let fetched = fetched.unwrap_or_else(|_| Err(format!("no response within {CHECK_TIMEOUT:?}")));
        let issuer = self.authenticator.provider.url.clone();
        let found = fetched.map_err(|reason| IssuerError { issuer, reason })?;
        self.source.record(Ok(found));
        Ok(())
    }

    /// Returns the settings that determine the JWKS.
    fn key_source(&self) -> (&str, Option<&str>, Option<&str>) {
        let provider = &self.authenticator.provider;
        (
            &provider.url,
            provider.discovery_url.as_deref(),
            provider.certificate_authority.as_deref(),
        )
    }

    /// Returns the provider's JWKS. `force` requests a refresh because no key verifies a token. Only one fetch runs at a
    /// time, and other callers wait for it only if the cached keys are of no use to them.
    async fn keys(&self, force: bool) -> Option<Arc<Jwks>> {
        let (keys, wanted) = self.source.cache(force);
        if !wanted {
            return keys;
        }
        let fetching = match Arc::clone(&self.fetching).try_lock_owned() {
            Ok(fetching) => fetching,
            Err(_) if keys.is_some() && !force => return keys,
            Err(_) => Arc::clone(&self.fetching).lock_owned().await,
        };
        // Another request may have refreshed the keys meanwhile.
        let (keys, wanted) = self.source.cache(force);
        if !wanted {
            return keys;
        }
        // The fetch outlives its request, so that a client that hangs up can neither cancel it nor pass the rate limit.
        let source = Arc::clone(&self.source);
        let fetch = task::isolated("JWKS fetch", async move {
            let _fetching = fetching;
            source.record(source.fetch().await)
        });
        fetch.spawn().await.unwrap_or(keys)
    }
}

impl KeySource {
    /// Records the result of a fetch, and returns the JWKS in effect.
    fn record(&self, found: Result<(Jwks, String), String>) -> Option<Arc<Jwks>> {
        let mut cache = self.cache.lock();
        cache.attempted_ms = Some(self.clock.unix_ms());
        match found {
            Ok((keys, hash)) => {
                cache.hash = Some(hash);
                cache.keys = Some(Arc::new(keys));
                cache.fetched_ms = self.clock.unix_ms();
                cache.is_inherited = false;
            }
            Err(error) => {
                cache.failed_ms = Some(self.clock.unix_ms());
                let provider = &self.provider.url;
                tracing::warn!(provider, error, "failed to fetch JWKS of OIDC provider");
            }
        }
        cache.keys.clone()
    }

    /// Returns the cached JWKS, and whether a fetch is due.
    fn cache(&self, force: bool) -> (Option<Arc<Jwks>>, bool) {
        let cache = self.cache.lock();
        let now_ms = self.clock.unix_ms();
        let is_old = cache.is_inherited || now_ms.abs_diff(cache.fetched_ms) > KEYS_AGE_MS_MAX;
        let rested = cache
            .attempted_ms
            .is_none_or(|at| now_ms.abs_diff(at) >= FETCH_INTERVAL_MS_MIN);
        (cache.keys.clone(), (cache.keys.is_none() || force || is_old) && rested)
    }

    /// Returns the JWKS and its hash.
    async fn fetch(&self) -> Result<(Jwks, String), String> {
        let provider = &self.provider;
        let body = self.get(&provider.configuration_url()).await?;
        let body: Value = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
        if body["issuer"] != provider.url.as_str() {
            return Err(format!(
                "oidc: issuer did not match the issuer returned by provider, expected {:?} got {}",
                provider.url, body["issuer"]
            ));
        }
        let uri = body["jwks_uri"]
            .as_str()
            .ok_or("the OIDC discovery document has no jwks_uri")?;
        let keys = self.get(uri).await?;
        let parsed = Jwks::parse(&keys).map_err(|error| error.to_string())?;
        Ok((parsed, hash_label(&keys)))
    }

    async fn get(&self, url: &str) -> Result<Bytes, String> {
        let roots = match &self.provider.certificate_authority {
            Some(pem) => Roots::Bundle(Bytes::from(pem.clone())),
            None => Roots::System,
        };
        let (to, path) = destination(url, roots)?;
        let request = Request::get(path)
            .extension(External)
            .header(header::ACCEPT, "application/json, */*")
            .body(Bytes::new())
            .map_err(|error| error.to_string())?;
        let outgoing = Call {
            to: &to,
            request,
            timeout: TIMEOUT,
            response_bytes_max: RESPONSE_BYTES_MAX,
        };
        let response = call(&*self.outbound, outgoing).await;
        let response = response.map_err(|error| format!("Get {url:?}: {error}"))?;
        if response.status() != StatusCode::OK {
            return Err(format!("Get {url:?}: {}", response.status()));
        }
        Ok(response.into_body())
    }
}

#[async_trait]
impl TokenAuthenticator for OidcTokens {
    async fn authenticate(&self, token: &str, _: &[String]) -> Result<Accepted, TokenError> {
        if !self.authenticator.matches_issuer(token) {
            return Err(TokenError::Unknown);
        }
        let invalid = |reason: &str| TokenError::Invalid {
            reason: reason.to_owned(),
        };
        for force in [false, true] {
            let Some(keys) = self.keys(force).await else {
                return Err(invalid("oidc: authenticator not initialized"));
            };
            let now_s = (self.source.clock.unix_ms() / 1000).cast_signed();
            match self.authenticator.authenticate(token, &keys, now_s) {
                Ok(Ok(accepted)) => return Ok(accepted),
                Ok(Err(reason)) => return Err(invalid(&reason)),
                Err(KeyMissing) => {}
            }
        }
        Err(invalid(
            "oidc: verify token: failed to verify signature: failed to verify id token signature",
        ))
    }

    fn jwks_fetches(&self) -> Vec<JwksFetches> {
        let cache = self.source.cache.lock();
        vec![JwksFetches {
            issuer: self.authenticator.provider.url.clone(),
            success: cache.hash.clone().map(|hash| (cache.fetched_ms, hash)),
            failure_unix_ms: cache.failed_ms,
        }]
    }
}
