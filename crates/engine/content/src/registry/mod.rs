//! Registry client: the pull side of the OCI [distribution
//! specification](https://github.com/opencontainers/distribution-spec/blob/main/spec.md).

mod authorization;
mod clamp;
pub(crate) mod credentials;
pub(crate) mod endpoints;
pub(crate) mod file;
mod os;
mod retry;
mod transport;

use std::collections::HashMap;
use std::io::Read as _;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use async_trait::async_trait;
use engenho_http::redirect::{self, REDIRECTS_MAX, is_same_party};
use engenho_http::{Client, Error, Response, Url};
use futures_util::StreamExt as _;
use http::header::{ACCEPT, ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_RANGE, RANGE};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use serde::Deserialize;
use tokio::sync::Mutex;

use self::authorization::{Challenge, TOKEN_BYTES_MAX, bearer, challenge, initial_authorization, secret};
use self::clamp::WindowClamp;
use self::credentials::Credentials;
use self::endpoints::Endpoint;
use self::transport::{REMEDIES, SETTINGS};
use crate::digest::Digest;
use crate::manifest::{MANIFEST_BYTES_MAX, MANIFEST_TYPES};
use crate::reference::Version;
use crate::source::{BlobStream, Source, SourceError};
use crate::unpack::decode::unpacked;

/// Maximum size of an error response body.
const ERROR_BYTES_MAX: u64 = 64 << 10;
/// Maximum length of a registry's error message that is passed on to users.
const REASON_CHARACTERS_MAX: usize = 300;

/// Maximum number of origins whose tokens are kept.
const ORIGINS_MAX: usize = 16;

/// Client for one repository on one registry or mirror.
pub(crate) struct Registry {
    endpoint: Endpoint,
    repository: String,
    client: Client,
    /// Index of the scheme in use, into `endpoint.schemes`.
    scheme: AtomicUsize,
    has_responded: AtomicBool,
    /// The `Authorization` header that answered each origin's challenge.
    authorizations: Mutex<HashMap<String, HeaderValue>>,
}

impl Registry {
    /// Creates the client without sending a request. Blocks briefly to load the system's CA certificates.
    pub(crate) fn new(endpoint: Endpoint, repository: &str) -> Result<Registry, SourceError> {
        let client = transport::client(&endpoint);
        let client = client.map_err(|error| SourceError::Failed(format!("{}: {error}", endpoint.name)))?;
        Ok(Registry {
            authorizations: Mutex::default(),
            repository: endpoint.rewrite(repository),
            endpoint,
            client,
            scheme: AtomicUsize::new(0),
            has_responded: AtomicBool::new(false),
        })
    }

    fn scheme(&self) -> &'static str {
        self.endpoint.schemes[self.scheme.load(Ordering::Relaxed)]
    }

    fn url(&self, path: &str) -> String {
        let (scheme, base, repository) = (self.scheme(), &self.endpoint.base, &self.repository);
        match &self.endpoint.mirrored {
            None => format!("{scheme}://{base}{repository}/{path}"),
            // A mirror of several registries needs `ns` to identify the upstream.
            Some(registry) => format!("{scheme}://{base}{repository}/{path}?ns={registry}"),
        }
    }

    /// Switches to the next scheme if the current one seems wrong, and returns true if there is one to try. A TLS
    /// server responds to plain HTTP with 400, if at all.
    fn try_next_scheme(&self, answer: &Result<Response, Error>) -> bool {
        let is_wrong = match answer {
            Ok(response) => response.status() == StatusCode::BAD_REQUEST,
            Err(error) => !error.is_timeout(),
        };
        let next = self.scheme.load(Ordering::Relaxed) + 1;
        let has_next = next < self.endpoint.schemes.len();
        if is_wrong {
            self.scheme.store(if has_next { next } else { 0 }, Ordering::Relaxed);
        }
        is_wrong && has_next
    }

    /// Returns the credentials for a URL. Only the registry's own origin has any, not the targets of its redirects.
    fn credentials_for(&self, url: &Url) -> Option<&Credentials> {
        self.endpoint.credentials.as_ref().filter(|_| self.is_own(url))
    }

    fn is_own(&self, url: &Url) -> bool {
        Url::parse(&self.url("")).is_ok_and(|own| is_same_party(&own, url))
    }

    /// Returns the target if a response is a redirect, and counts it.
    fn redirect(&self, from: &Url, response: &Response, count: &mut usize) -> Result<Option<Url>, SourceError> {
        let target = redirect::target(from, response.status(), response.headers()).transpose();
        let target = target.map_err(|error| self.failed(error.to_string()))?;
        *count += usize::from(target.is_some());
        match *count > REDIRECTS_MAX {
            true => Err(self.failed(format!("the request has more than {REDIRECTS_MAX} redirects"))),
            false => Ok(target),
        }
    }

    /// Sends a request and follows its redirects. Retries after an authentication challenge, and if the registry is
    /// throttling or unavailable.
    async fn send(&self, method: Method, path: &str, headers: HeaderMap) -> Result<Response, SourceError> {
        let (mut redirected, mut redirects) = (None, 0);
        let (mut asked, mut retries) = (false, 0);
        loop {
            let url = match redirected.clone() {
                Some(url) => url,
                None => Url::parse(&self.url(path)).map_err(|error| self.failed(format!("invalid URL: {error}")))?,
            };
            let known = self.authorizations.lock().await.get(&origin(&url)).cloned();
            let authorization = known.or_else(|| initial_authorization(self.credentials_for(&url)));
            let mut headers = headers.clone();
            if let Some(authorization) = &authorization {
                headers.insert(AUTHORIZATION, authorization.clone());
            }
            let request = self
                .client
                .request(method.clone(), url.clone())
                .headers(headers)
                .header(ACCEPT_ENCODING, "identity");
            let answer = self.client.send(request).await;
            let is_scheme_known = redirected.is_some() || self.has_responded.load(Ordering::Relaxed);
            if !is_scheme_known && self.try_next_scheme(&answer) {
                continue;
            }
            let is_last = self.endpoint.mirrored.is_none();
            if let Some(delay) = answer
                .as_ref()
                .err()
                .and_then(|error| retry::after_error(error, retries, is_last))
            {
                retries += 1;
                tokio::time::sleep(delay).await;
                continue;
            }
            let response = answer.map_err(|error| match &redirected {
                Some(url) => self.failed(format!("redirect to {}: {}", origin(url), REMEDIES.describe(error))),
                None => self.failed(REMEDIES.describe(error)),
            })?;
            self.has_responded.store(true, Ordering::Relaxed);
            if let Some(target) = self.redirect(&url, &response, &mut redirects)? {
                (redirected, asked) = (Some(target), false);
                continue;
            }
            if let Some(delay) = retry::delay(response.status(), response.headers(), retries, is_last) {
                drop(response);
                retries += 1;
                tokio::time::sleep(delay).await;
                continue;
            }
            if response.status() != StatusCode::UNAUTHORIZED || asked {
                return Ok(response);
            }
            asked = true;
            self.authorize(&url, response.headers(), authorization).await?;
        }
    }

    /// Answers the challenge of `url`, and stores the header that replaces the `refused` one for its origin.
    async fn authorize(&self, url: &Url, headers: &HeaderMap, refused: Option<HeaderValue>) -> Result<(), SourceError> {
        let (mut known, origin) = (self.authorizations.lock().await, origin(url));
        if known.get(&origin).is_some_and(|newer| Some(newer) != refused.as_ref()) {
            return Ok(());
        }
        let credentials = self.credentials_for(url);
        let unauthorized = |reason: &str| SourceError::Unauthorized(format!("{}: {reason}", self.endpoint.name));
        let new = match (challenge(headers), credentials) {
            (_, Some(Credentials::RegistryToken(_))) => return Err(unauthorized("the registry token was rejected")),
            (Some(Challenge::Bearer { realm, service, scope }), _) => {
                let scope = authorization::scopes(scope.as_deref(), &self.repository);
                let realm = Url::parse(&realm)
                    .map_err(|error| self.failed(format!("invalid token realm {realm:?}: {error}")))?;
                if credentials.is_some() && realm.scheme() != "https" && url.scheme() == "https" {
                    return Err(self.failed(format!(
                        "refusing to send credentials to token realm {:?}, which does not use HTTPS",
                        realm.as_str()
                    )));
                }
                self.token(realm, credentials, service.as_deref(), &scope).await?
            }
            (Some(Challenge::Basic), Some(Credentials::Basic { username, password })) => {
                let pair = data_encoding::BASE64.encode(format!("{username}:{password}").as_bytes());
                secret(&format!("Basic {pair}"))
                    .ok_or_else(|| unauthorized("the credentials are not valid in an HTTP header"))?
            }
            (Some(Challenge::Basic), None) if self.endpoint.credentials.is_some() => {
                return Err(unauthorized(&format!(
                    "it redirects to {origin}, which requires a password but does not get the registry's"
                )));
            }
            (Some(Challenge::Basic), _) => return Err(unauthorized("a username and password are required")),
            (None, _) if !self.is_own(url) => return Err(self.blocked(url, StatusCode::UNAUTHORIZED)),
            (None, _) => {
                return Err(unauthorized(
                    "authentication is required, but no supported scheme (Basic, Bearer) is offered",
                ));
            }
        };
        if known.len() >= ORIGINS_MAX {
            known.clear();
        }
        known.insert(origin, new);
        Ok(())
    }

    /// Fetches a bearer token from the token server `realm`. The credentials do not follow a redirect to another
    /// origin.
    async fn token(
        &self,
        realm: Url,
        credentials: Option<&Credentials>,
        service: Option<&str>,
        scope: &str,
    ) -> Result<HeaderValue, SourceError> {
        let (mut url, mut redirects) = (realm.clone(), 0);
        if !matches!(credentials, Some(Credentials::IdentityToken(_))) {
            url.query_pairs_mut()
                .extend_pairs(service.map(|service| ("service", service)))
                .extend_pairs(scope.split(' ').map(|scope| ("scope", scope)));
        }
        let post = |url: &Url, grant: &[(&str, &str)]| {
            let mut form = form_urlencoded::Serializer::new(String::new());
            form.extend_pairs(grant)
                .append_pair("client_id", "engenho")
                .append_pair("service", service.unwrap_or_default())
                .append_pair("scope", scope);
            let request = self.client.post(url.clone()).body(form.finish());
            request.header(http::header::CONTENT_TYPE, "application/x-www-form-urlencoded")
        };
        // Some servers take a password only in OAuth's POST.
        let mut is_oauth = false;
        let has_password = matches!(credentials, Some(Credentials::Basic { .. }));
        let response = loop {
            let request = match (credentials, is_same_party(&realm, &url)) {
                (Some(Credentials::IdentityToken(token)), true) => post(
                    &url,
                    &[("grant_type", "refresh_token"), ("refresh_token", token.as_str())],
                ),
                (Some(Credentials::Basic { username, password }), true) if is_oauth => post(
                    &url,
                    &[
                        ("grant_type", "password"),
                        ("username", username.as_str()),
                        ("password", password.as_str()),
                    ],
                ),
                (Some(Credentials::IdentityToken(_)), false) => {
                    return Err(self.failed(format!(
                        "refusing to send the identity token to {}, to which the token server redirects",
                        origin(&url)
                    )));
                }
                (Some(Credentials::Basic { username, password }), true) => {
                    self.client.get(url.clone()).basic_auth(username, Some(password))
                }
                _ => self.client.get(url.clone()),
            };
            let response =
                self.client.send(request).await.map_err(|error| {
                    self.failed(format!("token server {}: {}", origin(&url), REMEDIES.describe(error)))
                })?;
            match self.redirect(&url, &response, &mut redirects)? {
                Some(target) => url = target,
                None if has_password && !is_oauth && matches!(response.status().as_u16(), 400 | 404 | 405) => {
                    (url, is_oauth) = (realm.clone(), true);
                }
                None => break response,
            }
        };
        if !response.status().is_success() {
            return Err(match self.status_error(response, false).await {
                // A 404 from the token server does not mean that the image is missing.
                SourceError::NotFound(reason) => SourceError::Unauthorized(reason),
                error => error,
            });
        }
        let answer = self.read(response, TOKEN_BYTES_MAX).await?;
        bearer(&answer).ok_or_else(|| self.failed("the token server's response has no valid token".to_owned()))
    }

    /// Fetches a manifest or index.
    async fn document(&self, path: &str) -> Result<Vec<u8>, SourceError> {
        let response = self.send(Method::GET, path, accept_manifests()).await?;
        match response.status() {
            status if status.is_success() => self.read(response, MANIFEST_BYTES_MAX).await,
            _ => Err(self.content_error(response).await),
        }
    }

    /// Reads a response body of at most `bytes_max` bytes.
    async fn read(&self, mut response: Response, bytes_max: u64) -> Result<Vec<u8>, SourceError> {
        let too_large = || self.failed(format!("the response is larger than {bytes_max} bytes"));
        let content = engenho_http::read_past(&mut response, usize::try_from(bytes_max).unwrap_or(usize::MAX)).await;
        let content = content.map_err(|error| self.failed(REMEDIES.describe(error)))?;
        if content.len() as u64 > bytes_max {
            return Err(too_large());
        }
        if !response.headers().contains_key(CONTENT_ENCODING) {
            return Ok(content);
        }
        // Object stores send a document in the encoding that it was uploaded with.
        let mut decoded = Vec::new();
        let read = unpacked(content.as_slice()).and_then(|body| body.take(bytes_max + 1).read_to_end(&mut decoded));
        match read {
            Ok(bytes) if bytes as u64 <= bytes_max => Ok(decoded),
            Ok(_) => Err(too_large()),
            Err(error) => Err(self.failed(format!("failed to decompress the response: {error}"))),
        }
    }

    /// Converts an unexpected response to a request for a manifest or a blob to an error.
    async fn content_error(&self, response: Response) -> SourceError {
        let is_redirected = !self.is_own(response.url());
        self.status_error(response, is_redirected).await
    }

    /// Converts a response with an unexpected status to an error. `is_redirected` means that the registry has sent the
    /// request on to another origin.
    async fn status_error(&self, response: Response, is_redirected: bool) -> SourceError {
        let status = response.status();
        let url = response.url().clone();
        let content = self.read(response, ERROR_BYTES_MAX).await.unwrap_or_default();
        let reason = format!("{}: {}", self.endpoint.name, reason(status, &content));
        let is_web_page = content.trim_ascii_start().starts_with(b"<");
        match status {
            StatusCode::NOT_FOUND => SourceError::NotFound(reason),
            StatusCode::FORBIDDEN if (is_redirected || is_web_page) && message(&content).is_none() => {
                self.blocked(&url, status)
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => SourceError::Unauthorized(reason),
            // Go and nginx both name the protocol when a TLS port gets plain HTTP.
            StatusCode::BAD_REQUEST
                if self.scheme() == "http" && String::from_utf8_lossy(&content).contains("HTTPS") =>
            {
                SourceError::Failed(format!(
                    "{reason}: the server expects HTTPS; remove plainHttp or http:// {SETTINGS}"
                ))
            }
            _ => SourceError::Failed(reason),
        }
    }

    /// Returns the error for a refusal by a CDN, an object store or a firewall, which other credentials would not change.
    fn blocked(&self, url: &Url, status: StatusCode) -> SourceError {
        self.failed(format!(
            "{} responded with {status}: check whether a CDN, proxy or firewall blocks this node",
            origin(url)
        ))
    }

    fn failed(&self, reason: String) -> SourceError {
        SourceError::Failed(format!("{}: {reason}", self.endpoint.name))
    }
}

#[async_trait]
impl Source for Registry {
    fn name(&self) -> &str {
        &self.endpoint.name
    }

    fn has_responded(&self) -> bool {
        self.has_responded.load(Ordering::Relaxed)
    }

    async fn digest(&self, version: &Version) -> Result<Option<Digest>, SourceError> {
        let response = self
            .send(Method::HEAD, &manifest_path(version), accept_manifests())
            .await?;
        match response.status() {
            StatusCode::OK => {
                let digest = response.headers().get("docker-content-digest");
                Ok(digest.and_then(|digest| digest.to_str().ok()?.parse().ok()))
            }
            // Not every registry supports HEAD, and the response has no body with an error message.
            _ => Ok(None),
        }
    }

    async fn manifest(&self, version: &Version) -> Result<Vec<u8>, SourceError> {
        match (self.document(&manifest_path(version)).await, version) {
            // Some registries serve the manifests of an index only as blobs.
            (Err(missing @ SourceError::NotFound(_)), Version::Digest(digest)) => {
                self.document(&format!("blobs/{digest}")).await.map_err(|_| missing)
            }
            (document, _) => document,
        }
    }

    async fn referrers(&self, subject: &Digest) -> Result<Vec<u8>, SourceError> {
        self.document(&format!("referrers/{subject}")).await
    }

    async fn blob(&self, digest: &Digest, offset: u64) -> Result<BlobStream, SourceError> {
        let path = format!("blobs/{digest}");
        let mut headers = HeaderMap::new();
        if offset > 0 {
            headers.insert(RANGE, range(offset));
        }
        let mut response = self.send(Method::GET, &path, headers).await?;
        if response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
            response = self.send(Method::GET, &path, HeaderMap::new()).await?;
        }
        let offset = match response.status() {
            StatusCode::OK | StatusCode::NON_AUTHORITATIVE_INFORMATION => 0,
            StatusCode::PARTIAL_CONTENT => match first_byte(response.headers()) {
                Some(first) if first == offset => first,
                _ => {
                    return Err(
                        self.failed("the response's Content-Range does not match the requested range".to_owned())
                    );
                }
            },
            _ => return Err(self.content_error(response).await),
        };
        let (name, clamp) = (self.endpoint.name.clone(), WindowClamp::of(&response).await);
        let pieces = response
            .bytes_stream()
            .inspect(move |_| clamp.iter().for_each(WindowClamp::renew));
        let pieces = pieces.map(move |piece| {
            piece.map_err(|error| SourceError::Failed(format!("{name}: {}", REMEDIES.describe(error))))
        });
        Ok(BlobStream {
            offset,
            pieces: pieces.boxed(),
        })
    }
}

/// Returns a URL's scheme, host and port.
fn origin(url: &Url) -> String {
    url.origin().ascii_serialization()
}

fn manifest_path(version: &Version) -> String {
    match version {
        Version::Tag(tag) => format!("manifests/{tag}"),
        Version::Digest(digest) => format!("manifests/{digest}"),
    }
}

fn accept_manifests() -> HeaderMap {
    let mut headers = HeaderMap::new();
    // One line, because some servers read only the first.
    if let Ok(types) = HeaderValue::try_from(MANIFEST_TYPES.join(", ") + ", */*") {
        headers.insert(ACCEPT, types);
    }
    headers
}

fn range(first: u64) -> HeaderValue {
    // The conversion cannot fail: the value is plain ASCII.
    HeaderValue::try_from(format!("bytes={first}-")).unwrap_or_else(|_| HeaderValue::from_static("bytes=0-"))
}

/// Returns the first byte position of a `Content-Range` header such as `bytes 100-199/200`.
fn first_byte(headers: &HeaderMap) -> Option<u64> {
    let range = headers.get(CONTENT_RANGE)?.to_str().ok()?;
    range.strip_prefix("bytes ")?.split('-').next()?.parse().ok()
}

/// Returns the message of an error body in the specification's format.
fn message(content: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct ErrorBody {
        errors: Vec<ErrorEntry>,
    }
    #[derive(Deserialize)]
    struct ErrorEntry {
        code: Option<String>,
        message: Option<String>,
    }
    let problem = serde_json::from_slice::<ErrorBody>(content)
        .ok()?
        .errors
        .into_iter()
        .next()?;
    problem.message.filter(|message| !message.is_empty()).or(problem.code)
}

/// Returns the registry's error message, or else the HTTP status.
fn reason(status: StatusCode, content: &[u8]) -> String {
    let Some(text) = message(content) else {
        return status.to_string();
    };
    let text: String = text
        .chars()
        .filter(|letter| !letter.is_control())
        .take(REASON_CHARACTERS_MAX)
        .collect();
    match status {
        StatusCode::TOO_MANY_REQUESTS => format!("too many requests: {text}"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_message_is_taken_from_the_response_body() {
        let said = |status, content: &str| reason(status, content.as_bytes());
        let unknown = r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown","detail":{"Tag":"x"}}]}"#;
        assert_eq!(said(StatusCode::NOT_FOUND, unknown), "manifest unknown");
        assert_eq!(
            said(StatusCode::NOT_FOUND, r#"{"errors":[{"code":"NAME_UNKNOWN"}]}"#),
            "NAME_UNKNOWN"
        );
        assert_eq!(said(StatusCode::BAD_GATEWAY, "<html>"), "502 Bad Gateway");
        assert_eq!(said(StatusCode::NOT_FOUND, r#"{"errors":[]}"#), "404 Not Found");
        let limit = r#"{"errors":[{"code":"TOOMANYREQUESTS","message":"slow\ndown"}]}"#;
        assert_eq!(
            said(StatusCode::TOO_MANY_REQUESTS, limit),
            "too many requests: slowdown"
        );
    }

    #[test]
    fn range_headers_are_parsed_and_formatted() {
        let first = |text| first_byte(&HeaderMap::from_iter([(CONTENT_RANGE, HeaderValue::from_static(text))]));
        assert_eq!(first("bytes 100-199/200"), Some(100));
        assert_eq!(first("bytes */200"), None);
        assert_eq!(range(7), "bytes=7-");
    }
}
