//! The kubelet's HTTP API, with upstream's paths, parameters and error messages.
//!
//! It has two entry points. [`Server::serve_trusted`] takes connections from this cluster's API servers, which have
//! already authorised each request. [`Server::listen`] serves the kubelet port, where `auth` authenticates and
//! authorises each request against the API server.
//!
//! `route` parses the path, and the other modules hold the handlers.

mod access;
mod answer;
mod config;
mod counters;
mod files;
mod health;
mod listen;
mod logs;
mod metrics;
mod pods;
mod route;
mod streams;

use std::sync::Arc;

use http::{Request, Response};
use k8s_openapi::api::core::v1::Pod;
use rustls::pki_types::CertificateDer;
use tokio::sync::Semaphore;

use self::access::Access;
pub use self::answer::Body;
use self::answer::Problem;
use self::counters::Counters;
use self::route::Route;
use crate::handle::{AgentHandle, PodView};
use crate::shared::Shared;

/// Maximum number of concurrent exec, attach, port-forward and run requests.
const STREAMS_MAX: usize = 512;
/// Maximum number of followed logs that use inotify; the others are polled. By default root has 128 inotify instances
/// in total.
const WATCHES_MAX: usize = 32;

/// Options for [`Server::new`].
pub struct ServerOptions {
    /// The kubelet to serve.
    pub agent: AgentHandle,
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
    agent: AgentHandle,
    access: Access,
    counters: Counters,
    streams: Arc<Semaphore>,
    watches: Arc<Semaphore>,
}

impl Server {
    /// Creates the server. Call it inside a Tokio runtime.
    ///
    /// # Errors
    /// The request metrics cannot be registered.
    pub fn new(options: ServerOptions) -> Result<Self, prometheus::Error> {
        let client = options.agent.pods.shared().client.clone();
        Ok(Self(Arc::new(Inner {
            access: Access::new(client),
            counters: Counters::new()?,
            agent: options.agent,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            watches: Arc::new(Semaphore::new(WATCHES_MAX)),
        })))
    }

    /// Handles a request. The body is ignored, because no route uses one. Exec, attach and port-forward need a
    /// connection with `hyper`'s upgrades enabled.
    pub async fn answer<B: Send>(&self, mut request: Request<B>, caller: &Caller) -> Response<Body> {
        let _counted = self.0.counters.request(&request, matches!(caller, Caller::ApiServer));
        let answered = async {
            if let Caller::Other(certificate) = caller {
                let node = self.0.agent.node_name();
                self.0.access.check(&node, &request, certificate.as_ref()).await?;
            }
            let route = Route::read(request.method(), request.uri().path())?;
            self.0.act(route, &mut request).await
        };
        answered.await.unwrap_or_else(Problem::into_response)
    }
}

impl Inner {
    fn shared(&self) -> &Arc<Shared> {
        self.agent.pods.shared()
    }

    async fn act<B>(&self, route: Route, request: &mut Request<B>) -> Result<Response<Body>, Problem> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        match route {
            Route::Health(part) => Ok(health::answer(&self.agent, &part, &query)),
            Route::Pods => pods::all(&self.agent),
            Route::RunningPods => pods::running(&self.agent),
            Route::Summary => metrics::summary(&self.agent, &query).await,
            Route::Metrics(kind) => self.metrics(kind).await,
            Route::Config => config::answer(self.shared()),
            Route::ContainerLogs(target) => self.container_logs(&target, &query).await,
            Route::Run(target) => self.run(&target, &query).await,
            Route::Exec(target) => self.exec(&target, &query, request),
            Route::Attach(target) => self.attach(&target, &query, request),
            Route::PortForward(target) => self.port_forward(&target, request),
            Route::NodeLogs(path) => files::answer(&path).await,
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
    fn find(&self, agent: &AgentHandle) -> Result<Arc<PodView>, Problem> {
        let found = agent.pod(&self.namespace, &self.pod, self.uid.as_deref());
        found.map_err(|_| Problem::not_found("pod does not exist"))
    }
}

fn uid_of(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

#[cfg(test)]
mod tests;
