//! The context of one resource request, and the server state that it refers to.

pub(crate) mod deps;
pub mod extension;
pub mod heartbeat;
pub(crate) mod observers;
mod recent_heartbeats;
mod state;
mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use engenho_catalog::{Catalog, Resource};
use engenho_crd::Version;
use engenho_features::Features;
use engenho_strategy::Strategy;
use http::{HeaderMap, Method, Request, Response, Uri};
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use serde_json::Value;

pub(crate) use self::state::ServerState;
use crate::audit::AuditContext;
use crate::authorizer::Identity;
use crate::base::times;
use crate::discovery::custom::{CrdVersion, ServedApis};
use crate::protocol::body::{self, Body, ReadBodyError};
use crate::protocol::identity::Peer;
use crate::protocol::negotiate::Output;
use crate::protocol::request::RequestInfo;
use crate::protocol::status::{BODY_BYTES_MAX, GroupResource, Status};
use crate::protocol::{respond, stale_read};
use crate::storage::Storage;

/// Timeout for reading a request body.
const BODY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// Context of one resource request, passed to handlers, admission and the registry.
pub(crate) struct Context {
    /// Shared server state.
    pub server: Arc<ServerState>,
    /// Snapshot of the catalog at the start of the request.
    pub catalog: Arc<Catalog>,
    /// Snapshot of the served APIs at the start of the request.
    pub served: Arc<ServedApis>,
    /// Verb, resource, namespace and name.
    pub info: RequestInfo,
    /// The user, after impersonation.
    pub identity: Identity,
    /// Replaces the server's storage for a request that is fenced, retried or subject to the store quota.
    pub storage_override: Option<Arc<Storage>>,
    /// The requested resource.
    pub resource: Arc<Resource>,
    /// HTTP method. Several methods can map to one verb.
    pub method: Method,
    /// Request headers.
    pub headers: HeaderMap,
    /// Request URI.
    pub uri: Uri,
    /// Client address, as the listener saw it.
    pub peer: Option<Peer>,
    /// Negotiated media type and shape of the response.
    pub output: Output,
    /// The request body, until it is read.
    pub body: Mutex<Option<Body>>,
    /// Handle to upgrade the client's connection, until it is taken.
    pub upgrade: Mutex<Option<OnUpgrade>>,
    /// Time at which the request times out.
    pub deadline: tokio::time::Instant,
    /// Texts of the response's `Warning` headers.
    pub warnings: Mutex<Vec<String>>,
    /// Audit annotations.
    pub annotations: Mutex<BTreeMap<String, String>>,
    /// Audit state, if the request is audited.
    pub audited: Option<Arc<AuditContext>>,
    /// Warning text, set if the response is a stale read.
    pub stale: Mutex<Option<String>>,
    /// Set if the read has to be retried on another replica.
    pub behind: AtomicBool,
    /// The latest outcome of Pod Security admission. An internal retry with the same outcome is not counted again.
    pub pod_security: Mutex<Option<engenho_podsecurity::Outcome>>,
    /// True for a tenant's list or watch of Secrets, which lacks the tokens of privileged ServiceAccounts.
    pub withholds_tokens: bool,
}

impl Context {
    /// Returns the Kubernetes version and the feature gates.
    pub(crate) fn features(&self) -> Features {
        self.server.features()
    }

    /// Returns the CRD and the requested version, if the resource is a custom resource.
    pub(crate) fn custom_version(&self) -> Option<(&CrdVersion, &Version)> {
        let custom = self.served.custom(&self.resource)?;
        Some((custom, custom.version()?))
    }

    /// Returns whether an admission plugin is enabled.
    pub(crate) fn admits_with(&self, plugin: engenho_admission::Plugin) -> bool {
        self.server.deps.options.admission.has(plugin)
    }

    /// Returns the strategy of the requested resource, or of one of its subresources.
    pub(crate) fn strategy(&self, subresource: &str) -> Strategy<'_> {
        Strategy::new(&self.resource, subresource, self.features())
    }

    /// Returns the current time as an RFC 3339 timestamp in whole seconds.
    pub(crate) fn now(&self) -> String {
        times::seconds(self.server.deps.clock.unix_ms())
    }

    /// Returns whether the user has one of these permissions.
    pub(crate) async fn may_any(&self, any_of: &[engenho_admission::Attributes]) -> bool {
        for wanted in any_of {
            let attributes = engenho_authz::Attributes {
                identity: self.identity.clone(),
                resource_request: true,
                verb: wanted.verb.clone(),
                group: wanted.group.clone(),
                version: "*".to_owned(),
                resource: wanted.resource.clone(),
                namespace: wanted.namespace.clone(),
                name: wanted.name.clone(),
                ..Default::default()
            };
            if self.server.deps.authorizer.authorize(&attributes).await.allowed() {
                return true;
            }
        }
        false
    }

    /// Returns the time until the request's deadline.
    pub(crate) fn time_left(&self) -> std::time::Duration {
        self.deadline.saturating_duration_since(tokio::time::Instant::now())
    }

    /// Returns the storage for this request.
    pub(crate) fn storage(&self) -> &Storage {
        self.storage_override.as_deref().unwrap_or(&self.server.storage)
    }

    /// Returns the resource's list kind.
    pub(crate) fn list_kind(&self) -> String {
        match self.served.custom(&self.resource) {
            Some(custom) => custom.definition.accepted.list_kind.clone(),
            None => format!("{}List", self.resource.kind),
        }
    }

    /// Returns the GroupResource, for error messages.
    pub(crate) fn gr(&self) -> GroupResource<'_> {
        GroupResource {
            group: &self.resource.group,
            resource: &self.resource.plural,
        }
    }

    /// Returns a 404 NotFound for an object of the requested resource.
    pub(crate) fn not_found(&self, name: &str) -> Status {
        Status::not_found(self.gr(), name)
    }

    /// Returns a 422 Invalid for an object of the requested kind.
    pub(crate) fn invalid(&self, name: &str, errors: &[crate::protocol::status::FieldError]) -> Status {
        // Errors about Events name the core group, also when they come through `events.k8s.io`.
        let group = match &*self.resource.group {
            "events.k8s.io" => "",
            group => group,
        };
        Status::invalid(group, &self.resource.kind, name, errors)
    }

    /// Like `invalid`, but names the object's own `kind` for a custom resource, where that may be the error.
    pub(crate) fn invalid_object(
        &self,
        name: &str,
        object: &Value,
        errors: &[crate::protocol::status::FieldError],
    ) -> Status {
        match object["kind"].as_str().filter(|_| self.resource.is_custom()) {
            Some(kind) => Status::invalid(&self.resource.group, kind, name, errors),
            None => self.invalid(name, errors),
        }
    }

    /// Returns the storage key of an object in the request's namespace.
    pub(crate) fn key(&self, name: &str) -> String {
        self.resource.storage_key(&self.info.namespace, name)
    }

    /// Adds a warning to the response.
    pub(crate) fn warn(&self, text: impl Into<String>) {
        self.warn_all([text.into()]);
    }

    /// Adds warnings to the response, up to the size limit.
    pub(crate) fn warn_all(&self, texts: impl IntoIterator<Item = String>) {
        let mut warnings = self.warnings.lock();
        let mut bytes: usize = warnings.iter().map(String::len).sum();
        for text in texts {
            if bytes > respond::WARNING_BYTES_MAX {
                return;
            }
            // A retry produces the same warnings again.
            if !warnings.contains(&text) {
                bytes += text.len().max(1);
                warnings.push(text);
            }
        }
    }

    /// Adds an audit annotation. The first value of a key wins.
    pub(crate) fn annotate(&self, key: String, value: String) {
        if let Some(audited) = &self.audited {
            audited.annotate(&key, &value);
        }
        self.annotations.lock().entry(key).or_insert(value);
    }

    /// Returns whether the audit event may have the content of the request's object.
    pub(crate) fn audits_requests(&self) -> bool {
        self.audited.as_ref().is_some_and(|audited| audited.records_requests())
    }

    /// Records the request object in the audit event.
    pub(crate) fn audit_object(&self, object: &Value) {
        if let Some(audited) = &self.audited {
            audited.object(object);
        }
    }

    /// Records the request's patch in the audit event.
    pub(crate) fn audit_patch(&self, patch: impl FnOnce() -> Option<Value>) {
        if let Some(audited) = &self.audited {
            audited.patch(patch);
        }
    }

    /// Reads the request body. Later calls return an empty body.
    pub(crate) async fn read_body(&self) -> Result<Bytes, Status> {
        let taken = self.body.lock().take();
        let Some(taken) = taken else { return Ok(Bytes::new()) };
        match tokio::time::timeout(BODY_TIMEOUT, body::read(taken, BODY_BYTES_MAX)).await {
            Ok(Ok(bytes)) => {
                let (resource, verb) = (&self.resource, &self.info.verb);
                self.server
                    .metrics
                    .body(&resource.group, &resource.plural, verb, bytes.len());
                Ok(bytes)
            }
            Ok(Err(ReadBodyError::TooLarge { .. })) => Err(Status::too_large()),
            Ok(Err(ReadBodyError::Broken(error))) => {
                Err(Status::bad_request(format!("unable to read the body: {error}")))
            }
            Err(_) => Err(Status::timeout("the request body was not received in time")),
        }
    }

    /// Rebuilds the original request for proxying. Only the first call gets the body and the upgrade handle.
    pub(crate) fn take_request(&self) -> Request<Body> {
        let mut request = Request::new(self.body.lock().take().unwrap_or_default());
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.uri.clone();
        *request.headers_mut() = self.headers.clone();
        if let Some(upgrade) = self.upgrade.lock().take() {
            request.extensions_mut().insert(upgrade);
        }
        request
    }

    /// Waits until the local replica has applied all writes that were committed before the call.
    pub(crate) async fn linearize(&self) -> Result<(), Status> {
        let linearized = self.storage().linearize().await;
        linearized.map_err(|error| self.storage().read_status(&error))
    }

    /// Waits until the local replica is fresh enough for a read at `revision` (`None`: linearizable; 0: any). A
    /// linearizable read that fails here is tried on the other replicas.
    pub(crate) async fn prepare_read(&self, revision: Option<u64>) -> Result<(), Status> {
        let storage = self.storage();
        match revision {
            Some(0) => *self.stale.lock() = storage.stale_warning(),
            Some(revision) => storage.reach(revision).await?,
            None => storage.linearize_patiently().await.map_err(|error| {
                self.behind.store(true, Ordering::Relaxed);
                // With `Retry-After`, kubectl would repeat the request ten times before it shows the reason.
                storage.read_status(&error).retry_after(0)
            })?,
        }
        Ok(())
    }

    /// Tries to linearize, and otherwise marks the response as stale and returns the reason. It is only for requests
    /// that must work without a quorum, and have no resourceVersion to say so.
    pub(crate) async fn linearize_or_stale(&self) -> Option<Status> {
        let failure = self.linearize().await.err()?;
        *self.stale.lock() = Some("stale read: this replica may be behind".to_owned());
        Some(failure)
    }

    /// Clones the parts of the context that a stream needs after its handler has returned.
    pub(crate) fn for_stream(&self) -> Self {
        Self {
            server: self.server.clone(),
            catalog: self.catalog.clone(),
            served: self.served.clone(),
            info: self.info.clone(),
            identity: self.identity.clone(),
            storage_override: self.storage_override.clone(),
            resource: self.resource.clone(),
            method: self.method.clone(),
            headers: HeaderMap::new(),
            peer: self.peer,
            uri: self.uri.clone(),
            output: self.output,
            body: Mutex::new(None),
            upgrade: Mutex::new(None),
            deadline: self.deadline,
            warnings: Mutex::default(),
            annotations: Mutex::default(),
            audited: self.audited.clone(),
            stale: Mutex::default(),
            behind: AtomicBool::default(),
            pod_security: Mutex::default(),
            withholds_tokens: self.withholds_tokens,
        }
    }

    /// Clones the context for another resource.
    pub(crate) fn for_resource(&self, group: &str, version: &str, plural: &str) -> Option<Self> {
        let resource = self.catalog.resource(group, version, plural)?.clone();
        Some(Self {
            resource,
            ..self.for_stream()
        })
    }

    /// Adds the warnings and the stale-read markers to the response headers.
    pub(crate) fn finish(&self, response: &mut Response<Body>) {
        respond::add_warnings(response.headers_mut(), &self.warnings.lock());
        if let Some(text) = &*self.stale.lock() {
            respond::add_warning(response.headers_mut(), "engenho", text);
        }
        if self.behind.load(Ordering::Relaxed) {
            stale_read::mark(response.headers_mut());
        }
    }
}
