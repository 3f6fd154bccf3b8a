//! `healthCheckNodePort` servers, which load balancers poll for Services with `externalTrafficPolicy: Local`.
//!
//! The response is kube-proxy's: status 200 if the Service has a ready local endpoint, else 503, with the number of
//! endpoints in the body and in the `X-Load-Balancing-Endpoint-Weight` header.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use foundation::task;
use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use super::state::Health;
use crate::NodePorts;
use crate::desired::Owner;
use crate::healthz::BIND_RETRY;
use crate::http::{self, CONNECTIONS_MAX, Response};

/// The open health check ports.
pub(crate) struct HealthPorts {
    node_ports: NodePorts,
    addresses: Vec<IpAddr>,
    open: BTreeMap<Owner, OpenPort>,
    connections: Arc<Semaphore>,
}

struct OpenPort {
    port: u16,
    answer: Arc<Mutex<HealthStatus>>,
    /// Aborted when the port is closed.
    _servers: Vec<AbortOnDropHandle<()>>,
}

/// The data of a health check response.
#[derive(Debug, Clone)]
struct HealthStatus {
    service: Owner,
    endpoints: usize,
    /// True if the Service rules are in sync.
    healthy: bool,
}

impl HealthPorts {
    /// Opens no port yet. Ports will listen on the NodePort addresses; `addresses` holds this node's.
    pub(crate) fn new(node_ports: NodePorts, addresses: Vec<IpAddr>) -> Self {
        Self {
            node_ports,
            addresses,
            open: BTreeMap::new(),
            connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
        }
    }

    /// Opens the ports of these Services, closes all others, and updates the responses. `healthy` is true if the
    /// Service rules are in sync. Must be called in a tokio runtime.
    pub(crate) fn open(&mut self, wanted: &BTreeMap<Owner, Health>, healthy: bool) {
        self.open
            .retain(|name, open| wanted.get(name).is_some_and(|health| health.port == open.port));
        for (name, health) in wanted {
            let answer = HealthStatus {
                service: name.clone(),
                endpoints: health.endpoints,
                healthy,
            };
            if let Some(open) = self.open.get(name) {
                *open.answer.lock() = answer;
                continue;
            }
            match self.listen(health.port, answer) {
                Ok(open) => {
                    self.open.insert(name.clone(), open);
                }
                Err(error) => tracing::warn!(
                    service = %name, port = health.port, %error,
                    "failed to listen on a Service's healthCheckNodePort; check whether the port is in use"
                ),
            }
        }
    }

    /// Returns the delay until [`Self::open`] should try again, if a port could not be opened.
    pub(crate) fn retry_in(&self, wanted: &BTreeMap<Owner, Health>) -> Option<Duration> {
        (self.open.len() < wanted.len()).then_some(BIND_RETRY)
    }

    fn listen(&self, port: u16, answer: HealthStatus) -> io::Result<OpenPort> {
        let answer = Arc::new(Mutex::new(answer));
        let listeners = match &self.node_ports {
            NodePorts::All => vec![http::listen_everywhere(port)?],
            NodePorts::Only(nets) => {
                let open = |address: &&IpAddr| nets.iter().any(|net: &IpNet| net.contains(*address));
                let addresses = self.addresses.iter().filter(open);
                addresses
                    .map(|address| http::listen((*address, port).into()))
                    .collect::<io::Result<_>>()?
            }
        };
        let serve = |listener| {
            let answer = answer.clone();
            let respond = move |_: &str| answer.lock().response();
            let serving = http::serve(listener, self.connections.clone(), respond);
            AbortOnDropHandle::new(task::critical("healthCheckNodePort server", serving).spawn())
        };
        Ok(OpenPort {
            port,
            _servers: listeners.into_iter().map(serve).collect(),
            answer,
        })
    }
}

impl HealthStatus {
    fn response(&self) -> Response {
        let (namespace, name) = self.service.split_once('/').unwrap_or_default();
        let (endpoints, healthy) = (self.endpoints, self.healthy);
        // Names hold only letters, digits and dashes, so they need no escaping.
        let body = format!(
            "{{\n\t\"service\": {{\n\t\t\"namespace\": \"{namespace}\",\n\t\t\"name\": \"{name}\"\n\t}},\n\t\
             \"localEndpoints\": {endpoints},\n\t\"serviceProxyHealthy\": {healthy}\n}}"
        );
        let mut response = http::health(endpoints > 0 && healthy, body);
        let headers = response.headers_mut();
        headers.insert("X-Load-Balancing-Endpoint-Weight", endpoints.into());
        response
    }
}
