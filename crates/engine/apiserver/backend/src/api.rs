//! The interface of an API server to clients in its own process.

use std::any::Any;
use std::ops::Deref;
use std::sync::Arc;

use engenho_catalog::Catalog;
use engenho_features::Features;
use futures_util::future::BoxFuture;
use http::{Request, Response};

use crate::body::Body;
use crate::storage::Storage;

/// An API server in this process, with its replica of the store.
pub trait Backend: Any + Send + Sync {
    /// Serves one request, as the `Identity` in its extensions.
    fn handle(&self, request: Request<Body>) -> BoxFuture<'_, Response<Body>>;

    /// Returns the object storage.
    fn storage(&self) -> &Storage;

    /// Returns the resources that are currently served.
    fn catalog(&self) -> Arc<Catalog>;

    /// Returns the Kubernetes version and feature gates.
    fn features(&self) -> Features;

    /// Returns the Service CIDRs, comma-separated for dual-stack.
    fn service_cidr(&self) -> &str;

    /// Returns the wall-clock time in Unix milliseconds.
    fn now_unix_ms(&self) -> u64;

    /// Returns 32 bytes that are fit for a key.
    fn random_key(&self) -> [u8; 32];
}

/// A shared [`Backend`]. Cheap to clone.
#[derive(Clone)]
pub struct Api(Arc<dyn Backend>);

impl<B: Backend> From<B> for Api {
    fn from(backend: B) -> Self {
        Self(Arc::new(backend))
    }
}

impl Deref for Api {
    type Target = dyn Backend;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}
