//! The choice of the API server for a request, and in-process clients.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use engenho_apiserver::{Identity, RemoteApi, Router, Target, body, send_as};
use engenho_client::Client;
use http::Request;

use super::{LocalApi, MeshApi, is_bootstrapped};

/// Router of API requests: prefers the local API server and falls back to another replica.
pub struct ApiRouter {
    local: Arc<LocalApi>,
    remote: Arc<MeshApi>,
}

impl ApiRouter {
    /// Creates a router over the local API server and the other replicas.
    pub fn new(local: Arc<LocalApi>, remote: Arc<MeshApi>) -> Self {
        Self { local, remote }
    }

    /// Returns a client that sends its requests through this router as `user`.
    pub fn client(self: Arc<Self>, user: Identity) -> Client {
        Client::new(move |request: Request<Bytes>| {
            let router = Arc::clone(&self);
            let user = user.clone();
            async move { Ok::<_, Infallible>(send_as(&*router, request.map(body::full), user).await) }
        })
    }

    /// Returns true if a local or remote API server is available.
    pub fn is_open(&self) -> bool {
        self.local.server().is_some() || !self.remote.candidates().is_empty()
    }

    /// Returns true if the local replica has an import that holds the controllers back.
    pub fn is_held(&self) -> bool {
        self.local.server().is_some_and(|server| crate::hold::is_held(&server))
    }

    /// Returns true if requests go to a local API server that lacks the bootstrap objects, such as the default roles.
    /// Another member announces its API server only once it has them.
    pub fn is_bootstrapping(&self) -> bool {
        self.local.server().is_some_and(|server| !is_bootstrapped(&server))
    }
}

impl Router for ApiRouter {
    fn target(&self) -> Target {
        if let Some(server) = self.local.server() {
            return Target::Local(server);
        }
        if self.remote.candidates().is_empty() {
            let (reason, missing) = self.remote.unavailable_reason();
            return Target::Unavailable { reason, missing };
        }
        Target::Remote(Arc::clone(&self.remote) as Arc<dyn RemoteApi>)
    }

    fn others(&self) -> Option<Arc<dyn RemoteApi>> {
        let any = !self.remote.candidates().is_empty();
        any.then(|| Arc::clone(&self.remote) as Arc<dyn RemoteApi>)
    }
}
