//! Untyped (dynamic) API client for controllers: in-process, JSON, fenced by the leader term.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use engenho_authz::{GROUP_MASTERS, Identity, service_account_identity};
use engenho_backend::storage::Fence;
use engenho_backend::{Api, body};
use engenho_client::{Error, Payload};
use engenho_features::Features;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Method, Request, header};
use http_body_util::Limited;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::error::ControlError;
use crate::typed_client::{Delete, Propagation};

/// Request timeout. The API server's consensus deadline is much shorter.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum length of the message of a failure without a reason. An aggregated API server may answer with any text.
const TEXT_BYTES_MAX: usize = 4096;
/// User of the controllers that upstream runs inside kube-apiserver with its loopback client.
pub(crate) const CONTROL_USER: &str = "system:engenho:control";
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// An untyped API client. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    api: Api,
    inner: engenho_client::Client,
}

/// Returns a client that calls the API server in this process. `agent` is also the default field manager.
fn in_process(api: Api, identity: Identity, fence: Fence, agent: &'static str) -> engenho_client::Client {
    engenho_client::Client::new(move |request: Request<Bytes>| {
        let mut request = request.map(body::full);
        let headers = request.headers_mut();
        headers.insert(header::USER_AGENT, HeaderValue::from_static(agent));
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        request.extensions_mut().insert(identity.clone());
        request.extensions_mut().insert(fence);
        let api = api.clone();
        async move {
            let response = api.handle(request).await;
            Ok::<_, Infallible>(response.map(|body| Limited::new(body, RESPONSE_BYTES_MAX)))
        }
    })
}

impl Client {
    /// Creates a client in `system:masters`.
    pub fn control(api: impl Into<Api>, term: u64, agent: &'static str) -> Self {
        Self::account(api, term, agent, CONTROL_USER)
    }

    /// Creates a client with the bootstrap RBAC permissions of upstream's controller named `agent`.
    pub fn service_account(api: impl Into<Api>, term: u64, agent: &'static str) -> Self {
        Self::account(api, term, agent, agent)
    }

    /// Creates a client that acts as `account`: a ServiceAccount in kube-system, or a user such as
    /// `system:kube-scheduler`.
    pub fn account(api: impl Into<Api>, term: u64, agent: &'static str, account: &str) -> Self {
        let api = api.into();
        let mut identity = if account.starts_with("system:") {
            Identity {
                user: account.into(),
                groups: Vec::from_iter((account == CONTROL_USER).then(|| GROUP_MASTERS.into())),
                ..Identity::default()
            }
        } else {
            service_account_identity("kube-system", account, "")
        };
        identity.groups.push("system:authenticated".into());
        Self {
            inner: in_process(api.clone(), identity, Fence(term), agent),
            api,
        }
    }

    /// Returns the API server.
    pub fn api(&self) -> &Api {
        &self.api
    }

    /// Returns the API server's Kubernetes version and feature gates.
    pub fn features(&self) -> Features {
        self.api.features()
    }

    /// Creates an object in the collection at `path`.
    pub async fn create(&self, path: &str, object: &Value) -> Result<Value, ControlError> {
        self.send(Method::POST, path, Some(Payload::Json(object.to_string())))
            .await
    }

    /// Replaces the object at `path`.
    pub async fn replace(&self, path: &str, object: &Value) -> Result<Value, ControlError> {
        self.send(Method::PUT, path, Some(Payload::Json(object.to_string())))
            .await
    }

    /// Applies `wanted` to the object at `path` with server-side apply as field manager `manager`, forcing conflicts.
    pub async fn apply(&self, path: &str, manager: &str, wanted: &Value) -> Result<Value, ControlError> {
        let path = format!("{path}?fieldManager={manager}&force=true");
        self.send(Method::PATCH, &path, Some(Payload::Apply(wanted.to_string())))
            .await
    }

    /// Deletes the object at `path` with a UID precondition and background propagation. NotFound is not an error.
    pub async fn delete(&self, path: &str, uid: &str) -> Result<(), ControlError> {
        let how = Delete {
            uid: Some(uid),
            propagation: Some(Propagation::Background),
            ..Delete::default()
        };
        self.delete_how(path, &how).await
    }

    /// Patches the object at `path` with a JSON merge patch (RFC 7396).
    pub async fn merge(&self, path: &str, patch: &Value) -> Result<Value, ControlError> {
        self.send(Method::PATCH, path, Some(Payload::Merge(patch.to_string())))
            .await
    }

    /// Deletes the object at `path` with the given options. NotFound is not an error.
    pub async fn delete_how(&self, path: &str, how: &Delete<'_>) -> Result<(), ControlError> {
        let options = Payload::Json(how.options().to_string());
        match self.exchange(Method::DELETE, path, Some(options)).await {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads the object at `path`.
    pub async fn get(&self, path: &str) -> Result<Value, ControlError> {
        self.send(Method::GET, path, None).await
    }

    async fn send(&self, method: Method, path: &str, payload: Option<Payload>) -> Result<Value, ControlError> {
        let response = self.exchange(method, path, payload).await?;
        serde_json::from_slice(&response).map_err(unreadable(path))
    }

    /// Sends one request and returns the body of a successful response.
    ///
    /// The future is boxed so that it is compiled here, not again in every crate that awaits it.
    pub(crate) fn exchange<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        payload: Option<Payload>,
    ) -> BoxFuture<'a, Result<Bytes, ControlError>> {
        let name = match method {
            Method::POST => "POST",
            Method::PUT => "PUT",
            Method::PATCH => "PATCH",
            Method::DELETE => "DELETE",
            _ => "GET",
        };
        Box::pin(async move {
            match tokio::time::timeout(TIMEOUT, self.inner.request(method, path, payload)).await {
                Ok(response) => response.map_err(|error| failure(name, path, error)),
                Err(_) => Err(ControlError::Timeout {
                    method: name,
                    path: path.to_owned(),
                    waited_ms: u64::try_from(TIMEOUT.as_millis()).unwrap_or(u64::MAX),
                }),
            }
        })
    }
}

/// Returns the conversion of a decoding error of the response from `path`.
pub(crate) fn unreadable(path: &str) -> impl FnOnce(serde_json::Error) -> ControlError {
    move |source| ControlError::Unreadable {
        key: path.to_owned(),
        source,
    }
}

fn failure(method: &'static str, path: &str, error: Error) -> ControlError {
    let path = path.to_owned();
    let Error::Api(mut status) = error else {
        let reason = error.to_string();
        return ControlError::Protocol { method, path, reason };
    };
    if status.reason.is_empty() {
        let end = status.message.floor_char_boundary(TEXT_BYTES_MAX);
        status.message.truncate(end);
    }
    let causes = status.details.and_then(|details| details.causes).unwrap_or_default();
    ControlError::Api {
        method,
        path,
        code: status.code,
        reason: status.reason,
        message: status.message,
        causes: causes.into_iter().filter_map(|cause| cause.reason).collect(),
    }
}

/// Percent-encodes one path segment.
pub fn segment(name: &str) -> String {
    utf8_percent_encode(name, SEGMENT).to_string()
}
