//! Kubelet authentication and authorization: client certificates, TokenReview and SubjectAccessReview, with TTL caches.

use std::time::{Duration, Instant};

use engenho_authz::{Identity, identity_from_certificate};
use engenho_client::{Client, Kind};
use http::{HeaderMap, Method, Request, StatusCode, header};
use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{
    NonResourceAttributes, ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use moka::Expiry;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use rustls::pki_types::CertificateDer;
use sha2::{Digest, Sha256};

use super::response::RequestError;

/// Cache TTLs of reviews, as upstream.
const TOKEN_TTL: Duration = Duration::from_secs(120);
const ALLOWED_TTL: Duration = Duration::from_secs(300);
const DENIED_TTL: Duration = Duration::from_secs(30);
/// Timeout of one review request.
const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// Capacity of each cache.
const CACHE_CAPACITY: u64 = 1024;
/// The group of all authenticated users.
const AUTHENTICATED: &str = "system:authenticated";

/// Node subresources for each kubelet path.
const SUBRESOURCES: [(&str, &[&str]); 10] = [
    ("/pods", &["pods", "proxy"]),
    ("/runningpods", &["pods", "proxy"]),
    ("/healthz", &["healthz", "proxy"]),
    ("/configz", &["configz", "proxy"]),
    ("/flagz", &["configz"]),
    ("/statusz", &["statusz"]),
    ("/stats", &["stats"]),
    ("/metrics", &["metrics"]),
    ("/logs", &["log"]),
    ("/checkpoint", &["checkpoint"]),
];

/// The result of a review.
#[derive(Clone)]
enum Review {
    /// The user of a token; `None` if the token is invalid.
    Token(Option<Identity>),
    /// The decision of a SubjectAccessReview.
    Access { is_allowed: bool },
}

/// Reviews by the SHA-256 of the token or of the SubjectAccessReview, with their TTLs.
type ReviewCache = Cache<[u8; 32], (Duration, Review)>;

/// Expires each entry after its own TTL.
struct EntryTtl;

impl Expiry<[u8; 32], (Duration, Review)> for EntryTtl {
    fn expire_after_create(&self, _: &[u8; 32], entry: &(Duration, Review), _: Instant) -> Option<Duration> {
        Some(entry.0)
    }

    fn expire_after_update(
        &self,
        _: &[u8; 32],
        entry: &(Duration, Review),
        _: Instant,
        _: Option<Duration>,
    ) -> Option<Duration> {
        Some(entry.0)
    }
}

fn review_cache() -> ReviewCache {
    Cache::builder()
        .max_capacity(CACHE_CAPACITY)
        .eviction_policy(EvictionPolicy::lru())
        .expire_after(EntryTtl)
        .build()
}

/// Authenticates and authorises requests through the API server.
pub(super) struct Auth {
    client: Client,
    tokens: ReviewCache,
    decisions: ReviewCache,
}

impl Auth {
    /// `client` must be allowed to create TokenReviews and SubjectAccessReviews, as nodes are.
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            tokens: review_cache(),
            decisions: review_cache(),
        }
    }

    /// Authenticates and authorises a request.
    ///
    /// # Errors
    /// 401 if the user is not authenticated, 403 if the request is denied, 500 if the SubjectAccessReview fails.
    pub(crate) async fn check<B>(
        &self,
        node: &str,
        request: &Request<B>,
        certificate: Option<&CertificateDer<'static>>,
    ) -> Result<(), RequestError> {
        let identity = self.identify(request.headers(), certificate).await?;
        let (verb, subresources) = (verb(request.method()), subresources(request.uri().path()));
        for subresource in subresources {
            let resource = ResourceAttributes {
                verb: Some(verb.to_owned()),
                version: Some("v1".to_owned()),
                resource: Some("nodes".to_owned()),
                subresource: Some((*subresource).to_owned()),
                name: Some(node.to_owned()),
                ..ResourceAttributes::default()
            };
            let allowed = self.authorize(&identity, Some(resource), None).await;
            let allowed = allowed.map_err(|problem| {
                tracing::warn!(
                    problem,
                    user = identity.user,
                    "SubjectAccessReview failed; rejecting the request"
                );
                let user = &identity.user;
                RequestError::internal(format!(
                    "Authorization error (user={user}, verb={verb}, resource=nodes, subresource={subresource})"
                ))
            })?;
            if allowed {
                return Ok(());
            }
        }
        let message = format!(
            "Forbidden (user={}, verb={verb}, resource=nodes, subresource(s)=[{}])\n",
            identity.user,
            subresources.join(" ")
        );
        Err(RequestError::Plain(StatusCode::FORBIDDEN, message))
    }

    /// Like [`Self::check`], for a request to a non-resource URL.
    pub(crate) async fn check_path(
        &self,
        request: &http::request::Parts,
        certificate: Option<&CertificateDer<'static>>,
    ) -> Result<(), RequestError> {
        let identity = self.identify(&request.headers, certificate).await?;
        let (verb, path) = (request.method.as_str().to_lowercase(), request.uri.path());
        let subject = format!("(user={}, verb={verb}, path={path})", identity.user);
        let url = NonResourceAttributes {
            path: Some(path.to_owned()),
            verb: Some(verb),
        };
        match self.authorize(&identity, None, Some(url)).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(RequestError::Plain(
                StatusCode::FORBIDDEN,
                format!("Forbidden {subject}\n"),
            )),
            Err(problem) => {
                tracing::warn!(
                    problem,
                    user = identity.user,
                    "SubjectAccessReview failed; rejecting the request"
                );
                Err(RequestError::internal(format!("Authorization error {subject}")))
            }
        }
    }

    async fn identify(
        &self,
        headers: &HeaderMap,
        certificate: Option<&CertificateDer<'static>>,
    ) -> Result<Identity, RequestError> {
        let unauthorized = || RequestError::Plain(StatusCode::UNAUTHORIZED, "Unauthorized".to_owned());
        let mut identity = self.authenticate(headers, certificate).await.ok_or_else(unauthorized)?;
        if !identity.groups.iter().any(|group| group == AUTHENTICATED) {
            identity.groups.push(AUTHENTICATED.to_owned());
        }
        Ok(identity)
    }

    async fn authenticate(
        &self,
        headers: &HeaderMap,
        certificate: Option<&CertificateDer<'static>>,
    ) -> Option<Identity> {
        match certificate.map(|certificate| identity_from_certificate(certificate)) {
            Some(Ok(identity)) => return Some(identity),
            Some(Err(error)) => tracing::debug!(%error, "failed to read the user from the client certificate"),
            None => {}
        }
        let token = bearer(headers)?;
        let key: [u8; 32] = Sha256::digest(token).into();
        if let Some((_, Review::Token(identity))) = self.tokens.get(&key) {
            return identity;
        }
        match self.review_token(token).await {
            Ok(identity) => {
                self.tokens.insert(key, (TOKEN_TTL, Review::Token(identity.clone())));
                identity
            }
            Err(problem) => {
                tracing::warn!(problem, "TokenReview failed; treating the request as unauthenticated");
                None
            }
        }
    }

    async fn review_token(&self, token: &str) -> Result<Option<Identity>, String> {
        let review = TokenReview {
            metadata: ObjectMeta::default(),
            spec: TokenReviewSpec {
                token: token.to_owned(),
                audiences: None,
            },
            status: None,
        };
        let status = self.create_review(&review).await?.status.unwrap_or_default();
        let user = status.user.filter(|_| status.authenticated == Some(true));
        Ok(user.map(|user| Identity {
            user: user.username.unwrap_or_default(),
            uid: user.uid.unwrap_or_default(),
            groups: user.groups.unwrap_or_default(),
            extra: user.extra.unwrap_or_default().into_iter().collect(),
        }))
    }

    async fn authorize(
        &self,
        identity: &Identity,
        resource_attributes: Option<ResourceAttributes>,
        non_resource_attributes: Option<NonResourceAttributes>,
    ) -> Result<bool, String> {
        let spec = SubjectAccessReviewSpec {
            user: Some(identity.user.clone()),
            uid: Some(identity.uid.clone()).filter(|uid| !uid.is_empty()),
            groups: Some(identity.groups.clone()),
            extra: Some(identity.extra.clone().into_iter().collect()),
            resource_attributes,
            non_resource_attributes,
        };
        let review = SubjectAccessReview {
            metadata: ObjectMeta::default(),
            spec,
            status: None,
        };
        let key: [u8; 32] = Sha256::digest(review.to_json().map_err(|error| error.to_string())?).into();
        if let Some((_, Review::Access { is_allowed })) = self.decisions.get(&key) {
            return Ok(is_allowed);
        }
        let allowed = self
            .create_review(&review)
            .await?
            .status
            .is_some_and(|status| status.allowed);
        let ttl = if allowed { ALLOWED_TTL } else { DENIED_TTL };
        self.decisions
            .insert(key, (ttl, Review::Access { is_allowed: allowed }));
        Ok(allowed)
    }

    async fn create_review<K: Kind>(&self, review: &K) -> Result<K, String> {
        let asked = tokio::time::timeout(REVIEW_TIMEOUT, self.client.all::<K>().create(review)).await;
        match asked {
            Ok(answered) => answered.map_err(|error| error.to_string()),
            Err(_) => Err("request to the API server timed out".to_owned()),
        }
    }
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let token = token.trim();
    (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then_some(token)
}

/// Returns the authorization verb for an HTTP method, or an empty string for other methods.
fn verb(method: &Method) -> &'static str {
    match *method {
        Method::GET => "get",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "",
    }
}

/// Returns the Node subresources for a path; access to any one of them suffices. Unknown paths need `proxy`, the most
/// powerful.
fn subresources(path: &str) -> &'static [&'static str] {
    let is_below = |known: &str| {
        let rest = path.strip_prefix(known);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let found = SUBRESOURCES.iter().find(|(known, _)| is_below(known));
    found.map_or(&["proxy"], |(_, subresources)| subresources)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_map_to_node_subresources() {
        for (path, expected) in [
            ("/pods", &["pods", "proxy"][..]),
            ("/runningpods/", &["pods", "proxy"]),
            ("/metrics/cadvisor", &["metrics"]),
            ("/metricsx", &["proxy"]),
            ("/logs/syslog", &["log"]),
            ("/exec/n/p/c", &["proxy"]),
            // The path is not percent-decoded here, so an encoded path cannot select a weaker subresource.
            ("/%73tats/summary", &["proxy"]),
        ] {
            assert_eq!(subresources(path), expected, "{path}");
        }
    }

    #[test]
    fn cached_reviews_expire_and_are_bounded() {
        let cache = review_cache();
        let entry = |ttl| (ttl, Review::Access { is_allowed: true });
        cache.insert([1; 32], entry(Duration::ZERO));
        cache.insert([2; 32], entry(Duration::from_secs(60)));
        assert!(cache.get(&[1; 32]).is_none() && cache.get(&[2; 32]).is_some());
        cache.insert([2; 32], entry(Duration::ZERO));
        assert!(cache.get(&[2; 32]).is_none());
        for number in 0..2 * CACHE_CAPACITY {
            let mut key = [0; 32];
            key[..8].copy_from_slice(&number.to_le_bytes());
            cache.insert(key, entry(Duration::from_secs(60)));
        }
        cache.run_pending_tasks();
        assert!(cache.entry_count() <= CACHE_CAPACITY);
    }

    #[test]
    fn bearer_token_is_read_from_the_authorization_header() {
        let token = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::AUTHORIZATION, value.parse().unwrap());
            bearer(&headers).map(str::to_owned)
        };
        assert_eq!(token("bearer  abc"), Some("abc".to_owned()));
        assert_eq!((token("Basic abc"), token("Bearer "), token("abc")), (None, None, None));
    }
}
