//! Registries of images: the pulling half of the
//! [distribution specification](https://github.com/opencontainers/distribution-spec/blob/main/spec.md).

mod authorization;
mod clamp;
pub(crate) mod credentials;
pub(crate) mod endpoints;
pub(crate) mod file;
mod os;
mod retry;
mod transport;

use std::error::Error as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt as _;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_RANGE, RANGE};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use reqwest::{Client, Response, Url};
use serde::Deserialize;
use tokio::sync::Mutex;

use self::authorization::{Challenge, TOKEN_BYTES_MAX, at_first, bearer, challenge, secret};
use self::clamp::Clamp;
use self::credentials::Credentials;
use self::endpoints::Endpoint;
use crate::digest::Digest;
use crate::manifest::{MANIFEST_BYTES_MAX, MANIFEST_TYPES};
use crate::reference::Version;
use crate::source::{Arriving, Source, SourceError};

/// How long a connection may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a registry may say nothing.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Most bytes of an answer that says why there is no other.
const REFUSAL_BYTES_MAX: u64 = 64 << 10;
/// Most characters of what a registry says that are passed on.
const REASON_CHARACTERS_MAX: usize = 300;

/// One repository on one server.
pub(crate) struct Registry {
    endpoint: Endpoint,
    repository: String,
    client: Client,
    /// Which of the endpoint's schemes is in use.
    scheme: AtomicUsize,
    /// What every request shows, once it is known.
    authorization: Mutex<Option<HeaderValue>>,
}

impl Registry {
    /// Prepares for requests, and makes none. Reads the certificates that the machine trusts, which takes a moment.
    pub(crate) fn new(endpoint: Endpoint, repository: &str) -> Result<Registry, SourceError> {
        let failed = |reason: String| SourceError::Failed(format!("{}: {reason}", endpoint.name));
        let client = transport::builder(&endpoint)
            .map_err(failed)?
            .user_agent(concat!("engenho/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(SILENCE_MAX)
            .referer(false)
            .build()
            .map_err(|error| failed(explain(&error)))?;
        Ok(Registry {
            authorization: Mutex::new(at_first(endpoint.credentials.as_ref())),
            repository: endpoint.rewrite(repository),
            endpoint,
            client,
            scheme: AtomicUsize::new(0),
        })
    }

    fn scheme(&self) -> &'static str {
        self.endpoint.schemes[self.scheme.load(Ordering::Relaxed)]
    }

    fn url(&self, path: &str) -> String {
        let (scheme, base, repository) = (self.scheme(), &self.endpoint.base, &self.repository);
        match &self.endpoint.mirrored {
            None => format!("{scheme}://{base}{repository}/{path}"),
            // Mirrors of several registries have to know which one is meant.
            Some(registry) => format!("{scheme}://{base}{repository}/{path}?ns={registry}"),
        }
    }

    /// Whether there is another scheme to try. Servers that speak TLS answer to plain HTTP, if at all, that the request
    /// is bad.
    fn try_next_scheme(&self, answer: &reqwest::Result<Response>) -> bool {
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

    /// Sends a request, and again if the registry asks for credentials or is busy.
    async fn send(&self, method: Method, path: &str, headers: HeaderMap) -> Result<Response, SourceError> {
        let mut authorization = self.authorization.lock().await.clone();
        let (mut asked, mut retries) = (false, 0);
        loop {
            let mut headers = headers.clone();
            if let Some(authorization) = &authorization {
                headers.insert(AUTHORIZATION, authorization.clone());
            }
            let request = self.client.request(method.clone(), self.url(path)).headers(headers);
            let answer = request.send().await;
            if self.try_next_scheme(&answer) {
                continue;
            }
            let response = answer.map_err(|error| self.failed(explain(&error)))?;
            let is_last = self.endpoint.mirrored.is_none();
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
            authorization = Some(self.authorize(response.headers(), authorization).await?);
        }
    }

    /// Gets what the registry asks for in place of what it `refused`.
    async fn authorize(&self, headers: &HeaderMap, refused: Option<HeaderValue>) -> Result<HeaderValue, SourceError> {
        let mut current = self.authorization.lock().await;
        if let Some(newer) = current.as_ref().filter(|_| *current != refused) {
            return Ok(newer.clone());
        }
        let credentials = self.endpoint.credentials.as_ref();
        let unauthorized = |reason: &str| SourceError::Unauthorized(format!("{}: {reason}", self.endpoint.name));
        let new = match (challenge(headers), credentials) {
            (_, Some(Credentials::RegistryToken(_))) => return Err(unauthorized("it refuses the token")),
            (Some(Challenge::Bearer { realm, service, scope }), _) => {
                let scope = scope.unwrap_or_else(|| format!("repository:{}:pull", self.repository));
                self.token(&realm, service.as_deref(), &scope).await?
            }
            (Some(Challenge::Basic), Some(Credentials::Basic { username, password })) => {
                let pair = data_encoding::BASE64.encode(format!("{username}:{password}").as_bytes());
                secret(&format!("Basic {pair}")).ok_or_else(|| unauthorized("the credentials cannot be sent"))?
            }
            (Some(Challenge::Basic), _) => return Err(unauthorized("it wants a name and a password")),
            (None, _) => return Err(unauthorized("it wants to know who pulls, in no way that is known here")),
        };
        *current = Some(new.clone());
        Ok(new)
    }

    /// Gets a token from the server that the registry names.
    async fn token(&self, realm: &str, service: Option<&str>, scope: &str) -> Result<HeaderValue, SourceError> {
        let mut url = Url::parse(realm).map_err(|error| self.failed(format!("it sends us to {realm:?}: {error}")))?;
        let credentials = self.endpoint.credentials.as_ref();
        if credentials.is_some() && url.scheme() != "https" && self.scheme() == "https" {
            return Err(self.failed(format!(
                "it wants our credentials sent to {realm:?}, which anybody could read"
            )));
        }
        let request = match credentials {
            Some(Credentials::IdentityToken(token)) => {
                let mut form = form_urlencoded::Serializer::new(String::new());
                form.append_pair("grant_type", "refresh_token")
                    .append_pair("refresh_token", token)
                    .append_pair("client_id", "engenho")
                    .append_pair("service", service.unwrap_or_default())
                    .append_pair("scope", scope);
                let request = self.client.post(url).body(form.finish());
                request.header(http::header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            }
            credentials => {
                url.query_pairs_mut()
                    .extend_pairs(service.map(|service| ("service", service)));
                url.query_pairs_mut()
                    .extend_pairs(scope.split(' ').map(|scope| ("scope", scope)));
                let request = self.client.get(url);
                match credentials {
                    Some(Credentials::Basic { username, password }) => request.basic_auth(username, Some(password)),
                    _ => request,
                }
            }
        };
        let response = request.send().await.map_err(|error| self.failed(explain(&error)))?;
        if !response.status().is_success() {
            return Err(match self.refusal(response).await {
                // Whoever gives out tokens has no images that could be missing.
                SourceError::NotFound(reason) => SourceError::Unauthorized(reason),
                error => error,
            });
        }
        let answer = self.read(response, TOKEN_BYTES_MAX).await?;
        bearer(&answer).ok_or_else(|| self.failed("it gave out no token".to_owned()))
    }

    /// Reads a short answer to its end.
    async fn read(&self, mut response: Response, bytes_max: u64) -> Result<Vec<u8>, SourceError> {
        let mut content = Vec::new();
        while let Some(piece) = response.chunk().await.map_err(|error| self.failed(explain(&error)))? {
            if (content.len() + piece.len()) as u64 > bytes_max {
                return Err(self.failed(format!("its answer has more than {bytes_max} bytes")));
            }
            content.extend_from_slice(&piece);
        }
        Ok(content)
    }

    /// What an answer other than the one that was asked for means.
    async fn refusal(&self, response: Response) -> SourceError {
        let status = response.status();
        let content = self.read(response, REFUSAL_BYTES_MAX).await.unwrap_or_default();
        let reason = format!("{}: {}", self.endpoint.name, reason(status, &content));
        match status {
            StatusCode::NOT_FOUND => SourceError::NotFound(reason),
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => SourceError::Unauthorized(reason),
            _ => SourceError::Failed(reason),
        }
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

    async fn digest(&self, version: &Version) -> Result<Option<Digest>, SourceError> {
        let response = self
            .send(Method::HEAD, &manifest_path(version), accept_manifests())
            .await?;
        match response.status() {
            StatusCode::OK => {
                let digest = response.headers().get("docker-content-digest");
                Ok(digest.and_then(|digest| digest.to_str().ok()?.parse().ok()))
            }
            // Not every server knows this kind of question, and the answer has no room for a reason.
            _ => Ok(None),
        }
    }

    async fn manifest(&self, version: &Version) -> Result<Vec<u8>, SourceError> {
        let response = self
            .send(Method::GET, &manifest_path(version), accept_manifests())
            .await?;
        match response.status() {
            StatusCode::OK => self.read(response, MANIFEST_BYTES_MAX).await,
            _ => Err(self.refusal(response).await),
        }
    }

    async fn blob(&self, digest: &Digest, offset: u64) -> Result<Arriving, SourceError> {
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
            StatusCode::OK => 0,
            StatusCode::PARTIAL_CONTENT => match first_byte(response.headers()) {
                Some(first) if first == offset => first,
                _ => return Err(self.failed("it sends another part than was asked for".to_owned())),
            },
            _ => return Err(self.refusal(response).await),
        };
        let (name, clamp) = (self.endpoint.name.clone(), Clamp::of(&response).await);
        let pieces = response
            .bytes_stream()
            .inspect(move |_| clamp.iter().for_each(Clamp::renew));
        let pieces =
            pieces.map(move |piece| piece.map_err(|error| SourceError::Failed(format!("{name}: {}", explain(&error)))));
        Ok(Arriving {
            offset,
            pieces: pieces.boxed(),
        })
    }
}

fn manifest_path(version: &Version) -> String {
    match version {
        Version::Tag(tag) => format!("manifests/{tag}"),
        Version::Digest(digest) => format!("manifests/{digest}"),
    }
}

fn accept_manifests() -> HeaderMap {
    let mut headers = HeaderMap::new();
    for media_type in MANIFEST_TYPES {
        headers.append(ACCEPT, HeaderValue::from_static(media_type));
    }
    headers
}

fn range(first: u64) -> HeaderValue {
    // Digits and a hyphen are fit for a header.
    HeaderValue::try_from(format!("bytes={first}-")).unwrap_or_else(|_| HeaderValue::from_static("bytes=0-"))
}

/// The first byte that an answer with a part has: `bytes 100-199/200`.
fn first_byte(headers: &HeaderMap) -> Option<u64> {
    let range = headers.get(CONTENT_RANGE)?.to_str().ok()?;
    range.strip_prefix("bytes ")?.split('-').next()?.parse().ok()
}

/// What a registry says, in the form that the specification has for errors, or at least its status.
fn reason(status: StatusCode, content: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Answer {
        errors: Vec<Problem>,
    }
    #[derive(Deserialize)]
    struct Problem {
        code: Option<String>,
        message: Option<String>,
    }
    let problem = serde_json::from_slice::<Answer>(content)
        .ok()
        .and_then(|answer| answer.errors.into_iter().next());
    let text = match problem {
        Some(Problem {
            message: Some(message), ..
        }) if !message.is_empty() => message,
        Some(Problem { code: Some(code), .. }) => code,
        _ => return status.to_string(),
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

/// The innermost cause says most.
fn explain(error: &reqwest::Error) -> String {
    let mut cause = error.source();
    while let Some(inner) = cause.and_then(|cause| cause.source()) {
        cause = Some(inner);
    }
    let text = cause.map_or_else(|| error.to_string(), |cause| cause.to_string());
    match () {
        _ if text.contains("certificate") => {
            format!("{text} (if it has its own authority, name that in the settings of this registry)")
        }
        _ if error.is_timeout() => "it does not answer".to_owned(),
        _ if error.is_connect() => format!("cannot connect: {text}"),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons() {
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
    fn parts() {
        let first = |text| first_byte(&HeaderMap::from_iter([(CONTENT_RANGE, HeaderValue::from_static(text))]));
        assert_eq!(first("bytes 100-199/200"), Some(100));
        assert_eq!(first("bytes */200"), None);
        assert_eq!(range(7), "bytes=7-");
    }
}
