//! Untyped (dynamic) API client for controllers: in-process, JSON, fenced by the leader term.

use std::time::Duration;

use bytes::Bytes;
use engenho_apiserver::identity::authenticated;
use engenho_apiserver::{ApiServer, Fence, Identity, body};
use engenho_authz::{GROUP_MASTERS, service_account_identity};
use engenho_features::Features;
use engenho_store::KeyValue;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Method, Request, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::error::ControlError;
use crate::typed_client::{Delete, Propagation};

/// Request timeout. The API server's consensus deadline is much shorter.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// User of the controllers that upstream runs inside kube-apiserver with its loopback client.
pub(crate) const CONTROL_USER: &str = "system:engenho:control";
/// Content types of request bodies.
pub(crate) const JSON: &str = "application/json";
pub(crate) const MERGE_PATCH: &str = "application/merge-patch+json";
/// The body is JSON, which is valid YAML.
const APPLY_PATCH: &str = "application/apply-patch+yaml";
pub(crate) const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// An untyped API client. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    api: ApiServer,
    identity: Identity,
    fence: Fence,
    /// The user agent, and therefore the default field manager.
    agent: &'static str,
}

impl Client {
    /// Creates a client in `system:masters`.
    pub fn control(api: ApiServer, term: u64, agent: &'static str) -> Self {
        Self::account(api, term, agent, CONTROL_USER)
    }

    /// Creates a client with the bootstrap RBAC permissions of upstream's controller named `agent`.
    pub fn service_account(api: ApiServer, term: u64, agent: &'static str) -> Self {
        Self::account(api, term, agent, agent)
    }

    /// Creates a client that acts as `account`: a ServiceAccount in kube-system, or a user such as
    /// `system:kube-scheduler`.
    pub fn account(api: ApiServer, term: u64, agent: &'static str, account: &str) -> Self {
        let identity = if account.starts_with("system:") {
            Identity {
                user: account.into(),
                groups: Vec::from_iter((account == CONTROL_USER).then(|| GROUP_MASTERS.into())),
                ..Identity::default()
            }
        } else {
            service_account_identity("kube-system", account, "")
        };
        Self {
            api,
            identity: authenticated(identity),
            fence: Fence(term),
            agent,
        }
    }

    /// Returns the API server.
    pub fn api(&self) -> &ApiServer {
        &self.api
    }

    /// Returns the API server's Kubernetes version and feature gates.
    pub fn features(&self) -> Features {
        self.api.options().features
    }

    /// Creates an object in the collection at `path`.
    pub async fn create(&self, path: &str, object: &Value) -> Result<Value, ControlError> {
        self.send(Method::POST, path, Some(object)).await
    }

    /// Replaces the object at `path`.
    pub async fn replace(&self, path: &str, object: &Value) -> Result<Value, ControlError> {
        self.send(Method::PUT, path, Some(object)).await
    }

    /// Applies `wanted` to the object at `path` with server-side apply as field manager `manager`, forcing conflicts.
    pub async fn apply(&self, path: &str, manager: &str, wanted: &Value) -> Result<Value, ControlError> {
        let path = format!("{path}?fieldManager={manager}&force=true");
        let response = self
            .exchange(Method::PATCH, &path, APPLY_PATCH, Some(wanted.to_string()))
            .await?;
        read(&path, &response)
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
        let response = self
            .exchange(Method::PATCH, path, MERGE_PATCH, Some(patch.to_string()))
            .await?;
        read(path, &response)
    }

    /// Deletes the object at `path` with the given options. NotFound is not an error.
    pub async fn delete_how(&self, path: &str, how: &Delete<'_>) -> Result<(), ControlError> {
        match self
            .exchange(Method::DELETE, path, JSON, Some(how.options().to_string()))
            .await
        {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads the object at `path`.
    pub async fn get(&self, path: &str) -> Result<Value, ControlError> {
        self.send(Method::GET, path, None).await
    }

    async fn send(&self, method: Method, path: &str, payload: Option<&Value>) -> Result<Value, ControlError> {
        let response = self.exchange(method, path, JSON, payload.map(Value::to_string)).await?;
        read(path, &response)
    }

    /// Sends one request and returns the body of a successful response.
    ///
    /// The future is boxed so that it is compiled here, not again in every crate that awaits it.
    pub(crate) fn exchange<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        content_type: &'static str,
        payload: Option<String>,
    ) -> BoxFuture<'a, Result<Bytes, ControlError>> {
        Box::pin(self.round_trip(method, path, content_type, payload))
    }

    async fn round_trip(
        &self,
        method: Method,
        path: &str,
        content_type: &'static str,
        payload: Option<String>,
    ) -> Result<Bytes, ControlError> {
        let name = match method {
            Method::POST => "POST",
            Method::PUT => "PUT",
            Method::PATCH => "PATCH",
            Method::DELETE => "DELETE",
            _ => "GET",
        };
        let protocol = |reason: String| ControlError::Protocol {
            method: name,
            path: path.to_owned(),
            reason,
        };
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::USER_AGENT, HeaderValue::from_static(self.agent))
            .header(header::ACCEPT, HeaderValue::from_static(JSON))
            .header(header::CONTENT_TYPE, HeaderValue::from_static(content_type))
            .body(payload.map_or_else(body::empty, body::full))
            .map_err(|error| protocol(error.to_string()))?;
        request.extensions_mut().insert(self.identity.clone());
        request.extensions_mut().insert(self.fence);
        // Boxed because the future of the handler chain is large.
        let response = Box::pin(async {
            let (head, incoming) = self.api.handle(request).await.into_parts();
            let bytes = body::read(incoming, RESPONSE_BYTES_MAX).await;
            (head.status, bytes)
        });
        let Ok((code, bytes)) = tokio::time::timeout(TIMEOUT, response).await else {
            return Err(ControlError::Timeout {
                method: name,
                path: path.to_owned(),
                waited_ms: u64::try_from(TIMEOUT.as_millis()).unwrap_or(u64::MAX),
            });
        };
        let bytes = bytes.map_err(|error| protocol(error.to_string()))?;
        if code.is_success() {
            return Ok(bytes);
        }
        // An error from an aggregated API server, or from the proxy to it, may not be a Status.
        let response: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let text = |field: &str| response[field].as_str().unwrap_or_default().to_owned();
        Err(ControlError::Api {
            method: name,
            path: path.to_owned(),
            code: code.as_u16(),
            reason: text("reason"),
            message: text("message"),
            causes: causes(&response),
        })
    }

    /// Lists the objects under a storage key prefix from the local replica, bypassing the API.
    pub fn stored(&self, prefix: &str) -> Result<Vec<Value>, ControlError> {
        self.stored_where(prefix, |_| true)
    }

    /// Like [`stored`](Self::stored), but decodes only the entries for which `filter` returns `true`.
    pub fn stored_where(
        &self,
        prefix: &str,
        mut filter: impl FnMut(&KeyValue) -> bool,
    ) -> Result<Vec<Value>, ControlError> {
        let storage = self.api.storage();
        let read = storage.list(prefix).map_err(|source| ControlError::Storage {
            what: "list stored objects",
            source,
        })?;
        read.kvs
            .iter()
            .filter(|kv| filter(kv))
            .map(|kv| self.open(kv))
            .collect()
    }

    /// Reads the object with this storage key from the local replica, with its modification revision.
    pub fn stored_at(&self, key: &[u8]) -> Result<Option<(u64, Value)>, ControlError> {
        let found = self.api.storage().client().store.get(key);
        let opened = found.map(|kv| self.open(&kv).map(|object| (kv.mod_revision, object)));
        opened.transpose()
    }

    /// Returns the modification revision of a storage key on the local replica.
    pub fn revision_of(&self, key: &str) -> Option<u64> {
        self.api.storage().revision_of(key)
    }

    fn open(&self, kv: &KeyValue) -> Result<Value, ControlError> {
        let stored = self.api.storage().open(kv).map_err(|source| ControlError::Storage {
            what: "decrypt or read a stored object",
            source,
        })?;
        serde_json::from_slice(&stored.bytes).map_err(|source| ControlError::Unreadable {
            key: String::from_utf8_lossy(&kv.key).into_owned(),
            source,
        })
    }
}

/// Decodes a response body.
fn read(path: &str, response: &[u8]) -> Result<Value, ControlError> {
    serde_json::from_slice(response).map_err(|source| ControlError::Unreadable {
        key: path.to_owned(),
        source,
    })
}

fn causes(status: &Value) -> Vec<String> {
    let causes = status["details"]["causes"].as_array().into_iter().flatten();
    let reasons = causes.filter_map(|cause| cause["reason"].as_str());
    reasons.map(str::to_owned).collect()
}

/// Percent-encodes one path segment.
pub fn segment(name: &str) -> String {
    utf8_percent_encode(name, SEGMENT).to_string()
}
