//! Webhook authorizer: sends SubjectAccessReviews and caches the responses.

use std::sync::Arc;
use std::time::Duration;

use engenho_authz::structured::{FailurePolicy, ReviewVersion, WebhookConfig};
use engenho_authz::{Attributes, Decision};
use http::{StatusCode, header};
use parking_lot::Mutex;
use revoada_core::env::{Clock, Entropy};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::metrics::AuthorizerMetrics;
use crate::base::random;
use crate::base::ttl_cache::TtlCache;
use crate::outbound::endpoint::{Endpoint, ResolvedEndpoint};
use crate::outbound::{Call, Outbound, OutboundError, call, webhook_client};

/// Maximum number of cached responses.
const CACHE_ENTRIES_MAX: usize = 8192;
/// Responses are not cached if the request's attributes total this many bytes or more (upstream's limit).
const ATTRIBUTE_BYTES_MAX: usize = 10_000;
/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of attempts per review.
const ATTEMPTS: u32 = 5;
/// Initial backoff between attempts. It grows by a factor of 1.5.
const BACKOFF_MS: u64 = 500;
/// Timeout of all attempts together.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// `evaluationError` of a SelfSubjectRulesReview that reaches a webhook authorizer.
pub(super) const NO_RULES: &str = "webhook authorizer does not support user rule resolution";

/// Dependencies of webhook authorizers.
#[derive(Clone)]
pub struct WebhookDeps {
    /// Egress transport.
    pub outbound: Arc<dyn Outbound>,
    /// Wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// Random source for backoff jitter.
    pub entropy: Arc<dyn Entropy>,
}

/// One authorization webhook.
pub(super) struct WebhookAuthorizer {
    name: String,
    config: WebhookConfig,
    target: ResolvedEndpoint,
    /// URL with the `timeout` parameter, for error messages.
    shown: String,
    query: String,
    deps: WebhookDeps,
    metrics: Arc<AuthorizerMetrics>,
    cache: Mutex<TtlCache<ReviewStatus>>,
}

/// Status of a SubjectAccessReview.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ReviewStatus {
    allowed: bool,
    denied: bool,
    reason: String,
}

/// A SubjectAccessReview to send to the webhook.
pub(super) struct PendingReview {
    spec: Value,
    key: [u8; 32],
    is_cacheable: bool,
}

/// Result of checking the match conditions and the cache.
pub(super) enum Lookup {
    Decided(Decision),
    Pending(PendingReview),
}

/// A failed webhook call.
struct Failure {
    text: String,
    is_timeout: bool,
    is_transient: bool,
}

impl WebhookAuthorizer {
    /// Creates the authorizer. Fails if the endpoint is invalid.
    pub(crate) fn new(
        name: String,
        config: WebhookConfig,
        endpoint: &Endpoint,
        deps: WebhookDeps,
        metrics: Arc<AuthorizerMetrics>,
    ) -> Result<Self, String> {
        let query = match config.timeout_ms {
            whole if whole.is_multiple_of(1000) => format!("?timeout={}s", whole / 1000),
            part => format!("?timeout={part}ms"),
        };
        Ok(Self {
            name,
            config,
            target: endpoint.resolve()?,
            shown: format!("{}{query}", endpoint.url),
            query,
            deps,
            metrics,
            cache: Mutex::new(TtlCache::new(CACHE_ENTRIES_MAX)),
        })
    }

    fn failed(&self, error: impl Into<String>) -> Decision {
        match self.config.failure_policy {
            FailurePolicy::NoOpinion => Decision::no_opinion("").with_error(error),
            FailurePolicy::Deny => Decision::deny("").with_error(error),
        }
    }

    /// Evaluates the match conditions and looks the request up in the cache.
    pub(crate) fn lookup(&self, attributes: &Attributes) -> Lookup {
        let spec = super::spec(attributes);
        if !self.config.conditions.is_empty() {
            let begun = Instant::now();
            let held = self.config.conditions.matches(&spec);
            let result = held.as_ref().map(|holds| *holds).map_err(|_| ());
            self.metrics.matched(&self.name, result, begun.elapsed().as_secs_f64());
            match held {
                Ok(true) => {}
                Ok(false) => return Lookup::Decided(Decision::no_opinion("")),
                Err(error) => return Lookup::Decided(self.failed(error)),
            }
        }
        let key = *blake3::hash(spec.to_string().as_bytes()).as_bytes();
        let cached = self.cache.lock().get(&key, self.deps.clock.unix_ms());
        match cached {
            Some(response) => Lookup::Decided(response.decision()),
            None => Lookup::Pending(PendingReview {
                spec,
                key,
                is_cacheable: is_cacheable(attributes),
            }),
        }
    }

    /// Calls the webhook, retrying transient failures, and caches the response.
    pub(crate) async fn send_review(&self, question: PendingReview) -> Decision {
        let attempted = tokio::time::timeout(WAIT_MAX, self.attempts(&question.spec)).await;
        let (result, outcome) = match attempted {
            Ok(Ok(response)) => ("success", Ok(response)),
            Ok(Err(failure)) => (failure.result(), Err(failure.text)),
            Err(_) => ("canceled", Err("context deadline exceeded".to_owned())),
        };
        let response = match outcome {
            Ok(response) => response,
            Err(error) => {
                tracing::warn!(name = self.name, error, "failed to call authorization webhook");
                if self.config.failure_policy == FailurePolicy::NoOpinion && result != "canceled" {
                    self.metrics.failed_open(&self.name, result);
                }
                return self.failed(error);
            }
        };
        let cache_ttl_ms = if response.allowed {
            self.config.authorized_ms
        } else {
            self.config.unauthorized_ms
        };
        if question.is_cacheable && cache_ttl_ms > 0 {
            let until_ms = self.deps.clock.unix_ms().saturating_add(cache_ttl_ms);
            self.cache.lock().put(question.key, response.clone(), until_ms);
        }
        response.decision()
    }

    async fn attempts(&self, spec: &Value) -> Result<ReviewStatus, Failure> {
        let review = self.review(spec);
        let mut backoff_ms = BACKOFF_MS;
        let mut attempt = 1;
        loop {
            let begun = Instant::now();
            let outcome = self.post(&review).await;
            let result = outcome.as_ref().map_or_else(Failure::result, |_| "success");
            self.metrics.called(&self.name, result, begun.elapsed().as_secs_f64());
            match outcome {
                Err(failure) if failure.is_transient && attempt < ATTEMPTS => {}
                outcome => return outcome,
            }
            attempt += 1;
            let jitter = random::below(&*self.deps.entropy, (backoff_ms / 5) as usize);
            tokio::time::sleep(Duration::from_millis(backoff_ms + jitter as u64)).await;
            backoff_ms += backoff_ms / 2;
        }
    }

    fn review(&self, spec: &Value) -> Value {
        let mut spec = spec.clone();
        let version = match self.config.version {
            ReviewVersion::V1 => "v1",
            ReviewVersion::V1beta1 => {
                if let Some(fields) = spec.as_object_mut()
                    && let Some(groups) = fields.remove("groups")
                {
                    fields.insert("group".to_owned(), groups);
                }
                "v1beta1"
            }
        };
        json!({
            "kind": "SubjectAccessReview",
            "apiVersion": format!("authorization.k8s.io/{version}"),
            "metadata": {},
            "spec": spec,
            "status": {"allowed": false},
        })
    }

    async fn post(&self, review: &Value) -> Result<ReviewStatus, Failure> {
        let request = self.target.request(&self.query, review);
        let outgoing = Call {
            to: &self.target.to,
            request: request.map_err(|error| Failure::lasting(error.to_string()))?,
            timeout: Duration::from_millis(self.config.timeout_ms),
            response_bytes_max: RESPONSE_BYTES_MAX,
        };
        let response = match call(&*self.deps.outbound, outgoing).await {
            Ok(response) => response,
            Err(error) => {
                let text = format!("Post {:?}: {error}", self.shown);
                return Err(Failure {
                    is_timeout: error == OutboundError::Deadline,
                    is_transient: error == OutboundError::Reset,
                    text,
                });
            }
        };
        let code = response.status();
        let header_value = |name| response.headers().get(name).and_then(|value| value.to_str().ok());
        let kind = header_value(header::CONTENT_TYPE).unwrap_or_default();
        let later = header_value(header::RETRY_AFTER).and_then(|value| value.trim().parse::<u64>().ok());
        let read = webhook_client::read(code, kind, response.body()).and_then(|response| self.read(&response));
        read.map_err(|text| Failure {
            text,
            is_timeout: code == StatusCode::GATEWAY_TIMEOUT,
            is_transient: matches!(code.as_u16(), 429 | 500 | 504)
                || (!code.is_success() && later.is_some_and(|seconds| seconds > 0)),
        })
    }

    fn read(&self, review: &Value) -> Result<ReviewStatus, String> {
        let version = match self.config.version {
            ReviewVersion::V1 => "v1",
            ReviewVersion::V1beta1 => "v1beta1",
        };
        let wanted = format!("authorization.k8s.io/{version}");
        let (kind, api_version) = (review["kind"].as_str(), review["apiVersion"].as_str());
        // A missing kind or apiVersion defaults to that of the request.
        if kind.is_some_and(|kind| kind != "SubjectAccessReview")
            || api_version.is_some_and(|header_value| header_value != wanted)
        {
            return Err(format!(
                "no kind {:?} is registered for version {:?} in the webhook response; expected a SubjectAccessReview of {wanted}",
                kind.unwrap_or_default(),
                api_version.unwrap_or_default()
            ));
        }
        let status = &review["status"];
        let flag = |key: &str| match status.get(key) {
            None | Some(Value::Null) => Ok(false),
            Some(Value::Bool(flag)) => Ok(*flag),
            Some(_) => Err(format!(
                "json: cannot unmarshal status.{key} of the webhook response into bool"
            )),
        };
        Ok(ReviewStatus {
            allowed: flag("allowed")?,
            denied: flag("denied")?,
            reason: status["reason"].as_str().unwrap_or_default().to_owned(),
        })
    }
}

impl Failure {
    fn lasting(text: String) -> Self {
        Self {
            text,
            is_timeout: false,
            is_transient: false,
        }
    }

    fn result(&self) -> &'static str {
        if self.is_timeout { "timeout" } else { "error" }
    }
}

impl ReviewStatus {
    fn decision(&self) -> Decision {
        match (self.denied, self.allowed) {
            (true, true) => Decision::deny(&self.reason)
                .with_error("webhook subject access review returned both allow and deny response"),
            (true, false) => Decision::deny(&self.reason),
            (false, true) => Decision::allow(&self.reason),
            (false, false) => Decision::no_opinion(&self.reason),
        }
    }
}

/// Returns whether the client-controlled attributes are short enough to cache the response.
fn is_cacheable(a: &Attributes) -> bool {
    let parts = [
        &a.namespace,
        &a.verb,
        &a.group,
        &a.version,
        &a.resource,
        &a.subresource,
        &a.name,
        &a.path,
    ];
    parts.iter().map(|part| part.len()).sum::<usize>() < ATTRIBUTE_BYTES_MAX
}
