//! Extension points for engenho's own APIs: bundled kinds, admission plugins and request handlers from other crates.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use engenho_catalog::Resource;
use futures_util::future::BoxFuture;
use http::{Method, Request, Response, header};
use serde_json::Value;

use super::{Context, ServerState};
use crate::authorizer::{Attributes, Identity};
use crate::base::{object, random, times};
pub use crate::discovery::bundled::VERSION;
use crate::outbound;
use crate::protocol::body::{self, Body};
pub use crate::protocol::request::RequestInfo;
use crate::protocol::status::{FieldError, Status};
use crate::storage::{Storage, TxnExtras, parse_stored};

/// Maximum size of the response to a loopback request.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Everything that other crates add to an API server.
#[derive(Clone, Default)]
pub struct Extensions {
    /// Kinds that are served without a stored CRD. Each text is a YAML list; `discovery/bundled.rs` has the format.
    pub kinds: Vec<&'static str>,
    /// Admission plugins. They mutate after the webhooks, so that no webhook can undo their changes.
    pub admitters: Vec<Arc<dyn Admitter>>,
    /// Handlers, which see a request after its authorization.
    pub handlers: Vec<Arc<dyn Handler>>,
    /// Source of the objects of derived kinds.
    pub derived: Option<Arc<dyn DerivedObjects>>,
}

impl std::fmt::Debug for Extensions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Extensions").finish_non_exhaustive()
    }
}

/// An admission plugin for creates, updates and deletions.
#[async_trait]
pub trait Admitter: Send + Sync {
    /// Returns whether the plugin handles writes to this resource.
    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool;

    /// Returns whether the plugin reads or changes `metadata.managedFields`. If not, the objects that it sees may lack them,
    /// which makes writes cheaper.
    fn uses_managed_fields(&self) -> bool {
        true
    }

    /// Changes the object, which has not been validated yet.
    async fn mutate(&self, _write: &Write<'_>, _object: &mut Value) -> Result<(), Status> {
        Ok(())
    }

    /// Checks the final object, and returns further writes to commit with it.
    async fn validate(&self, write: &Write<'_>, object: &Value) -> Result<TxnExtras, Status>;

    /// Checks the deletion of an object, also as part of a collection, and returns further writes to commit with it.
    /// Finalizers may keep the object afterwards. It is not asked about evictions.
    async fn validate_deletion(&self, _write: &Write<'_>, _object: &Value) -> Result<TxnExtras, Status> {
        Ok(TxnExtras::default())
    }

    /// Returns whether a failed call to a webhook gets the opposite of the webhook's failure policy. It is asked about
    /// all resources, and never about a denial.
    fn inverts_failure_policy(&self, _write: &Write<'_>, _call: &FailedCall<'_>) -> bool {
        false
    }

    /// Returns the ports that objects of its kinds use on the nodes. They are never picked as node ports.
    fn ports_in_use(&self, _server: &Loopback) -> Result<Vec<u16>, Status> {
        Ok(Vec::new())
    }
}

/// A failed call to an admission webhook.
pub struct FailedCall<'a> {
    /// The namespace and name of the webhook's Service; `None` for a URL.
    pub service: Option<(&'a str, &'a str)>,
    /// True for `failurePolicy: Ignore`.
    pub fails_open: bool,
    /// The request.
    pub info: &'a RequestInfo,
    /// The new object; null for a deletion.
    pub object: &'a Value,
}

/// A handler of whole requests. Its response bodies never reach the audit log.
#[async_trait]
pub trait Handler: Send + Sync {
    /// Returns whether this handler serves the request.
    fn handles(&self, info: &RequestInfo) -> bool;

    /// Serves an authorized request.
    async fn serve(
        &self,
        server: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status>;
}

/// Read-only, cluster-scoped objects that are computed from state outside the store.
pub trait DerivedObjects: Send + Sync {
    /// Returns an even number that differs whenever the objects do, and is the same on all replicas that have them.
    fn version(&self, plural: &str) -> u64;

    /// Returns all objects of a resource, without `kind`, `apiVersion` and `resourceVersion`.
    fn list(&self, plural: &str) -> Vec<Value>;

    /// Returns a future that completes when a version may have changed after this call.
    fn changed(&self) -> BoxFuture<'static, ()>;
}

/// A create, update or deletion under admission.
pub struct Write<'a> {
    pub(crate) context: &'a Context,
    /// The stored object, for an update or a deletion.
    pub old: Option<&'a Value>,
    /// True if nothing will be stored.
    pub dry_run: bool,
}

impl Write<'_> {
    /// Returns the API server.
    pub fn server(&self) -> Loopback {
        Loopback(Arc::clone(&self.context.server))
    }

    /// Returns the resource that is written.
    pub fn resource(&self) -> &Resource {
        &self.context.resource
    }

    /// Returns the requesting user.
    pub fn user(&self) -> &Identity {
        &self.context.identity
    }

    /// Returns whether the user may do something else. The identity in `attributes` is ignored.
    pub async fn user_may(&self, mut attributes: Attributes) -> bool {
        attributes.identity = self.user().clone();
        self.server().allows(&attributes).await
    }

    /// Adds a warning to the response.
    pub fn warn(&self, text: String) {
        self.context.warn(text);
    }

    /// Returns the 403 that refuses an object.
    pub fn forbidden(&self, object: &Value, message: &str) -> Status {
        Status::forbidden(self.context.gr(), object::name(object), message)
    }

    /// Returns the 422 for an invalid field, without the field's value.
    pub fn invalid(&self, object: &Value, field: &str, detail: &str) -> Status {
        self.context
            .invalid(object::name(object), &[FieldError::invalid_unprinted(field, detail)])
    }
}

/// In-process access to an API server and its replica.
#[derive(Clone)]
pub struct Loopback(pub(crate) Arc<ServerState>);

impl Loopback {
    /// Returns the storage layer.
    pub fn storage(&self) -> &Storage {
        &self.0.storage
    }

    /// Returns the resources that are currently served.
    pub fn catalog(&self) -> Arc<engenho_catalog::Catalog> {
        self.0.catalog()
    }

    /// Returns the server's options.
    pub fn options(&self) -> &super::deps::Options {
        &self.0.deps.options
    }

    /// Returns whether the authorizers allow a request.
    pub async fn allows(&self, attributes: &Attributes) -> bool {
        self.0.deps.authorizer.authorize(attributes).await.allowed()
    }

    /// Returns the tenant that a user counts as in [`foundation::sync::FairSlots`], or `None` for an administrator.
    pub async fn tenant_of<'a>(&self, user: &'a Identity) -> Option<&'a str> {
        (!self.is_administrator(user).await).then(|| crate::flowcontrol::shares::client_of(user))
    }

    /// Returns whether a user may use every verb on every resource in the cluster.
    pub async fn is_administrator(&self, user: &Identity) -> bool {
        let everything = Attributes {
            identity: user.clone(),
            resource_request: true,
            verb: "*".to_owned(),
            group: "*".to_owned(),
            version: "*".to_owned(),
            resource: "*".to_owned(),
            ..Attributes::default()
        };
        self.allows(&everything).await
    }

    /// Returns the store quota.
    pub fn store_quota(&self) -> &crate::storage::quota::StoreQuota {
        &self.0.deps.options.store_quota
    }

    /// Returns the wall-clock time in Unix milliseconds.
    pub fn now_unix_ms(&self) -> u64 {
        self.0.deps.clock.unix_ms()
    }

    /// Returns 32 bytes that are fit for a key.
    pub fn random_key(&self) -> [u8; 32] {
        let mut key = [0; 32];
        self.0.deps.entropy.fill(&mut key);
        key
    }

    /// Returns a uid for a new object.
    pub fn random_uid(&self) -> String {
        random::uuid(&*self.0.deps.entropy)
    }

    /// Reads the object at a storage key from the local replica.
    pub fn get(&self, key: &str) -> Result<Option<Value>, Status> {
        self.storage()
            .get(key)?
            .map(|stored| parse_stored(&stored.bytes))
            .transpose()
    }

    /// Returns the objects under a key prefix in the local replica, decoding one at a time.
    pub fn list(&self, prefix: &str) -> Result<impl Iterator<Item = Result<Value, Status>> + use<'_>, Status> {
        let stored = self.storage().list(prefix)?.kvs.into_iter();
        Ok(stored.map(|kv| parse_stored(&self.storage().open(&kv)?.bytes)))
    }

    /// Returns the write of an object of a read-only bundled kind. Without a `resourceVersion`, the object is created.
    pub fn put(&self, group: &str, plural: &str, mut object: Value) -> Result<TxnExtras, Status> {
        let catalog = self.0.catalog();
        let resource = catalog
            .resource(group, VERSION, plural)
            .ok_or_else(Status::no_such_resource)?;
        let revision = object::resource_version(&object).parse().unwrap_or(0);
        if revision == 0 {
            object::set_meta(&mut object, "uid", self.random_uid());
            object::set_meta(&mut object, "creationTimestamp", times::seconds(self.now_unix_ms()));
        }
        let key = resource.storage_key(object::namespace(&object), object::name(&object));
        let encoded = object::encode(&object, &resource.kind, &resource.api_version());
        let mut extras = TxnExtras::default();
        extras.replace(self.storage().put(resource, &key, &encoded)?, key, revision);
        Ok(extras)
    }

    /// Sends a request through the filter chain, as a member of `group`. Returns the status code and the JSON body,
    /// which is null if the response has another format.
    pub async fn request(
        &self,
        (user, group): (&str, &str),
        method: Method,
        path: &str,
        sent: &Value,
    ) -> Result<(u16, Value), Status> {
        let identity = Identity {
            user: user.to_owned(),
            groups: vec![group.to_owned(), "system:authenticated".to_owned()],
            ..Identity::default()
        };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, "application/json")
            .extension(identity)
            .body(if sent.is_null() {
                body::empty()
            } else {
                body::full(sent.to_string())
            });
        let (head, received) = (self.0.loopback)(&self.0, request.map_err(Status::internal)?)
            .await
            .into_parts();
        let received = body::read(received, RESPONSE_BYTES_MAX)
            .await
            .map_err(Status::internal)?;
        Ok((
            head.status.as_u16(),
            serde_json::from_slice(&received).unwrap_or_default(),
        ))
    }

    /// Sends a request with an absolute HTTP or HTTPS URL to another server. A host `NAME.NAMESPACE.svc` is a Service.
    /// Without `ca_pem`, the host's trust store applies. Redirects are not followed.
    pub async fn fetch(
        &self,
        request: Request<Bytes>,
        ca_pem: &str,
        timeout: Duration,
    ) -> Result<Response<Bytes>, String> {
        Box::pin(outbound::url::fetch(&self.0.egress(), request, ca_pem, timeout)).await
    }
}
