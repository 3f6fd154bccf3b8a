//! The HTTP API of a kubelet, at the same paths, with the same parameters and in the same words as upstream's.
//!
//! It is called in two ways. [`Server::serve_trusted`] takes connections of this cluster's API servers, which have
//! authorised each request. [`Server::listen`] is the port that kubelets have: there `access` finds out who somebody is
//! and asks the API what he may do.
//!
//! `route` reads the path, and each of the other files answers some of them.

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

/// Most streams into pods at a time: commands, attached clients, forwarding clients.
const STREAMS_MAX: usize = 512;
/// Most logs that are followed with the kernel's help; others are looked at now and then. Root has 128 such helpers
/// altogether by default.
const WATCHES_MAX: usize = 32;

/// What a server is made of.
pub struct ServerOptions {
    /// The agent whose pods these are.
    pub agent: AgentHandle,
}

/// Who sends a request.
#[derive(Debug, Clone)]
pub enum Caller {
    /// An API server of this cluster, which has authorised it.
    ApiServer,
    /// Anybody else, with the client certificate that TLS has verified.
    Other(Option<CertificateDer<'static>>),
}

/// The server. Cheap to clone.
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
    /// Serves an agent. Call it in an async runtime.
    ///
    /// # Errors
    /// Something cannot be counted.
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

    /// Answers a request. Its body is not read: none of them has one that matters. A stream into a pod needs the
    /// connection that the request came on, with `hyper`'s upgrades.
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

/// A container of a pod, as a path names it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Target {
    namespace: String,
    pod: String,
    uid: Option<String>,
    container: String,
}

impl Target {
    /// Its pod, whatever the container is.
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
