//! The API server as a value: a `tower::Service` that the door, the mesh and in-process clients all call.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use engenho_authn::Issuer;
use engenho_catalog::Catalog;
pub use engenho_catalog::version::VersionInfo;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use tower_service::Service;

use crate::context::ServerState;
pub use crate::context::deps::{Deps, Options};
use crate::filters;
use crate::handlers::aggregate;
use crate::protocol::body::Body;
use crate::storage::Storage;

/// The Kubernetes API over a replica. Cheap to clone.
#[derive(Clone)]
pub struct ApiServer {
    pub(crate) inner: Arc<ServerState>,
}

impl ApiServer {
    /// A server over the given parts.
    pub fn new(deps: Deps) -> Self {
        let inner = ServerState::new(deps, handle);
        Self { inner: Arc::new(inner) }
    }

    /// Ends all watches cleanly, so that clients resume elsewhere, and reports not ready from now on.
    pub fn drain(&self) {
        self.inner.drain.cancel();
    }

    /// The settings.
    pub fn options(&self) -> &Options {
        &self.inner.deps.options
    }

    /// What issues tokens of service accounts.
    pub fn issuer(&self) -> Option<&Arc<Issuer>> {
        self.inner.deps.issuer.as_ref()
    }

    /// The resources that are served at this moment.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.inner.catalog()
    }

    /// Objects in the store, for in-process work on stored bytes (bootstrap, the RBAC cache).
    pub fn storage(&self) -> &Storage {
        &self.inner.storage
    }

    /// Whether the server behind an APIService answers.
    ///
    /// # Errors
    /// Why it doesn't, as the condition `Available` tells it.
    pub fn probe<'a>(&'a self, api_service: &'a serde_json::Value) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { aggregate::probe(&self.inner, api_service).await })
    }

    /// Answers one request. The sender's [`crate::Identity`] is taken from the request's extensions; without one that of
    /// its [`crate::BearerToken`], and without that the request is anonymous.
    pub fn handle(&self, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
        handle(&self.inner, request)
    }
}

/// Boxed here, or the whole server would be compiled again in each calling crate, at that crate's optimisation level.
fn handle(server: &Arc<ServerState>, request: Request<Body>) -> BoxFuture<'_, Response<Body>> {
    Box::pin(filters::handle(server, request))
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
