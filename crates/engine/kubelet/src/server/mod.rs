//! The kubelet's HTTP API, with upstream's paths, parameters and error messages.
//!
//! It has two entry points. [`Server::serve_trusted`] takes connections from this cluster's API servers, which have
//! already authorised each request. [`Server::listen`] serves the kubelet port, where `auth` authenticates and
//! authorises each request against the API server.
//!
//! `route` parses the path, and the other modules hold the handlers.

mod auth;
mod component;
mod config;
mod health;
mod last_logs;
mod listen;
mod logs;
mod metrics;
mod node_logs;
mod pods;
mod request_metrics;
mod response;
mod route;
mod streams;
mod zpages;

use std::sync::{Arc, OnceLock};

use engenho_features::Feature;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use rustls::pki_types::CertificateDer;
use tokio::sync::Semaphore;

use self::auth::Auth;
use self::component::Component;
pub use self::component::MetricsSource;
use self::request_metrics::RequestMetrics;
pub use self::response::Body;
use self::response::RequestError;
use self::route::Route;
use crate::clock;
use crate::handle::{KubeletHandle, ServerDeps};
use crate::pod_view::PodView;

/// Maximum number of concurrent exec, attach, port-forward and run requests.
const STREAMS_MAX: usize = 512;
/// Maximum number of followed logs that use inotify; the others are polled. By default root has 128 inotify instances
/// in total.
const WATCHES_MAX: usize = 32;

/// Options for [`Server::new`].
pub struct ServerOptions {
    /// The kubelet to serve.
    pub kubelet: KubeletHandle,
}

/// The origin of a request.
#[derive(Debug, Clone)]
pub enum Caller {
    /// An API server of this cluster, which has authorised the request.
    ApiServer,
    /// Any other client, with its verified TLS client certificate if it sent one.
    Other(Option<CertificateDer<'static>>),
}

/// The kubelet's HTTP server. Cheap to clone.
#[derive(Clone)]
pub struct Server(Arc<Inner>);

struct Inner {
    kubelet: KubeletHandle,
    start_unix_ms: u64,
    auth: Auth,
    request_metrics: RequestMetrics,
    streams: Arc<Semaphore>,
    watches: Arc<Semaphore>,
    until_revoked: OnceLock<Box<dyn Fn(&[u8]) -> BoxFuture<'static, ()> + Send + Sync>>,
}

impl Server {
    /// Creates the server. Call it inside a Tokio runtime.
    ///
    /// # Errors
    /// The request metrics cannot be registered.
    pub fn new(options: ServerOptions) -> Result<Self, prometheus::Error> {
        let client = options.kubelet.server.client.clone();
        Ok(Self(Arc::new(Inner {
            start_unix_ms: clock::now_ms(),
            auth: Auth::new(client),
            request_metrics: RequestMetrics::new()?,
            kubelet: options.kubelet,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
            until_revoked: OnceLock::new(),
        })))
    }

    /// Closes a TLS connection, with its exec session or log stream, when the future that `until_revoked` returns for
    /// its client certificate (DER) completes. Call it once, before listening.
    pub fn close_when_revoked(&self, until_revoked: impl Fn(&[u8]) -> BoxFuture<'static, ()> + Send + Sync + 'static) {
        self.0.until_revoked.get_or_init(|| Box::new(until_revoked));
    }

    /// Handles a request. The body is ignored, because no route uses one. Exec, attach and port-forward need a
    /// connection with `hyper`'s upgrades enabled.
    pub async fn handle<B: Send>(&self, mut request: Request<B>, caller: &Caller) -> Response<Body> {
        let _in_flight = self
            .0
            .request_metrics
            .request(&request, matches!(caller, Caller::ApiServer));
        let handled = async {
            if let Caller::Other(certificate) = caller {
                let node = self.0.kubelet.node_name();
                self.0.auth.check(&node, &request, certificate.as_ref()).await?;
            }
            let route = Route::read(request.method(), request.uri().path())?;
            if self
                .0
                .kubelet
                .settings()
                .features
                .enabled(Feature::ExtendWebSocketsToKubelet)
            {
                self.0.request_metrics.websocket(&request);
            }
            self.0.dispatch(route, &mut request).await
        };
        handled.await.unwrap_or_else(RequestError::into_response)
    }
}

impl Inner {
    fn deps(&self) -> &ServerDeps {
        &self.kubelet.server
    }

    async fn dispatch<B>(&self, route: Route, request: &mut Request<B>) -> Result<Response<Body>, RequestError> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        match route {
            Route::Health(part) => Ok(health::handle(&self.kubelet, &part, &query)),
            Route::Pods => pods::all(&self.kubelet),
            Route::RunningPods => pods::running(&self.kubelet),
            Route::Summary => metrics::summary(&self.kubelet, &query).await,
            Route::Metrics(kind) => self.metrics(kind).await,
            Route::Config => config::handle(&self.kubelet.settings(), &self.deps().tuning),
            Route::Flagz => zpages::flagz(&self.kubelet.settings(), request.headers()),
            Route::Statusz => zpages::statusz(&self.kubelet.settings(), self.start_unix_ms, request.headers()),
            Route::ContainerLogs(target) => self.container_logs(&target, &query).await,
            Route::LastLogs(namespace) => last_logs::handle(self.deps(), namespace, &query).await,
            Route::Run(target) => self.run(&target, &query).await,
            Route::Exec(target) => self.exec(&target, &query, request),
            Route::Attach(target) => self.attach(&target, &query, request),
            Route::PortForward(target) => self.port_forward(&target, request),
            Route::NodeLogs(path) => node_logs::handle(&path, &query).await,
        }
    }
}

/// The pod and container named in a request path.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Target {
    namespace: String,
    pod: String,
    uid: Option<String>,
    container: String,
}

impl Target {
    /// Looks up the pod, without checking the container.
    fn find(&self, kubelet: &KubeletHandle) -> Result<Arc<PodView>, RequestError> {
        let found = kubelet.pod(&self.namespace, &self.pod, self.uid.as_deref());
        found.map_err(|_| RequestError::not_found("pod does not exist"))
    }
}

#[cfg(test)]
mod tests;
