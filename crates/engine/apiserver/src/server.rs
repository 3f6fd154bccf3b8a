//! [`ApiServer`]: the `tower::Service` behind the listener, forwarded requests and in-process clients.

use std::any::Any;
use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use engenho_authn::Issuer;
use engenho_backend::{Api, Backend};
use engenho_catalog::Catalog;
pub use engenho_catalog::version::VersionInfo;
use engenho_features::Features;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use tower_service::Service;

use crate::context::ServerState;
pub use crate::context::deps::{Deps, Options};
use crate::filters;
use crate::handlers::aggregate;
use crate::protocol::body::Body;
use crate::storage::Storage;

/// The Kubernetes API, served from one replica of the store. Cheap to clone.
#[derive(Clone)]
pub struct ApiServer {
    pub(crate) inner: Arc<ServerState>,
}

impl ApiServer {
    /// Creates a server.
    pub fn new(deps: Deps) -> Self {
        let inner = ServerState::new(deps, handle);
        Self { inner: Arc::new(inner) }
    }

    /// Returns the server behind a controller's [`Api`], for the few that need more than a [`Backend`].
    ///
    /// # Panics
    /// If the backend is of another type. The product has no other.
    pub fn of(api: &Api) -> &Self {
        let backend: &dyn Any = &**api;
        backend.downcast_ref().expect("the backend is an ApiServer")
    }

    /// Starts a graceful shutdown: closes all watches, so that clients resume on another server, and fails `/readyz`.
    pub fn drain(&self) {
        self.inner.drain.cancel();
    }

    /// Returns the server's options.
    pub fn options(&self) -> &Options {
        &self.inner.deps.options
    }

    /// Returns the issuer of service account tokens.
    pub fn issuer(&self) -> Option<&Arc<Issuer>> {
        self.inner.deps.issuer.as_ref()
    }

    /// Returns the resources that are currently served.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.inner.catalog()
    }

    /// Returns whether a resource is built in or bundled, so that no CRD may serve or delete its objects.
    pub fn is_reserved(&self, group: &str, plural: &str) -> bool {
        self.inner.served().reserved.contains(&format!("{plural}.{group}"))
    }

    /// Returns the handle that extensions use.
    pub fn loopback(&self) -> crate::context::extension::Loopback {
        crate::context::extension::Loopback(Arc::clone(&self.inner))
    }

    /// Returns the object storage, for in-process callers that read stored bytes (bootstrap, controller caches).
    pub fn storage(&self) -> &Storage {
        &self.inner.storage
    }

    /// Checks the availability of the aggregated API server behind an APIService.
    ///
    /// # Errors
    /// The message for the APIService's `Available` condition.
    pub fn probe<'a>(&'a self, api_service: &'a serde_json::Value) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { aggregate::probe(&self.inner, api_service).await })
    }

    /// Serves one request. The user is the [`crate::Identity`] in the request's extensions, or else the owner of the
    /// [`crate::BearerToken`] there. A request with neither is anonymous.
    pub fn handle(&self, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        handle(&self.inner, request)
    }
}

/// Boxed here, or the whole server would be compiled again in each calling crate, at that crate's optimisation level.
fn handle(server: &Arc<ServerState>, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
    Box::pin(filters::handle(server, request))
}

impl Backend for ApiServer {
    fn handle(&self, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        handle(&self.inner, request)
    }

    fn storage(&self) -> &Storage {
        &self.inner.storage
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.inner.catalog()
    }

    fn features(&self) -> Features {
        self.options().features
    }

    fn service_cidr(&self) -> &str {
        &self.options().service_cidr
    }

    fn now_unix_ms(&self) -> u64 {
        self.inner.deps.clock.unix_ms()
    }

    fn random_key(&self) -> [u8; 32] {
        self.loopback().random_key()
    }
}

impl Service<Request<Body>> for ApiServer {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let server = self.clone();
        Box::pin(async move { Ok(server.handle(request).await) })
    }
}
