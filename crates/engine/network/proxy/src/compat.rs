//! Deprecated forms of renamed and replaced public items.
#![allow(deprecated)]

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{NodePorts, ProxyError, ProxySetup, Reserved};

#[deprecated(since = "0.2.0", note = "renamed to `ProxyStats`")]
pub type Figures = crate::ProxyStats;
#[deprecated(since = "0.2.0", note = "renamed to `TableStats`")]
pub type TableFigures = crate::TableStats;

/// The fields are those of [`ProxySetup`].
#[deprecated(since = "0.3.0", note = "use `ProxySetup`")]
pub struct ProxyOptions {
    pub client: kube::Client,
    pub node_name: String,
    pub node_addresses: Vec<IpAddr>,
    pub pod_cidrs: Vec<IpNet>,
    pub local_addresses: Vec<IpAddr>,
    pub node_ports: NodePorts,
    pub without_services: bool,
    pub without_policies: bool,
    pub stop: CancellationToken,
}

impl From<ProxyOptions> for ProxySetup {
    fn from(options: ProxyOptions) -> Self {
        Self {
            node_addresses: options.node_addresses,
            pod_cidrs: options.pod_cidrs,
            local_addresses: options.local_addresses,
            node_ports: options.node_ports,
            without_services: options.without_services,
            without_policies: options.without_policies,
            ..Self::new(options.client, options.node_name, options.stop)
        }
    }
}

impl crate::Proxy {
    /// Starts the proxy with reserved ports and a client for Events.
    #[deprecated(since = "0.3.0", note = "use `start`, with these fields of `ProxySetup`")]
    pub fn start_with(
        options: ProxyOptions,
        reserved: watch::Receiver<Arc<Reserved>>,
        events: Option<kube::Client>,
    ) -> Result<Self, ProxyError> {
        Self::start(ProxySetup {
            reserved,
            events: events.map(Into::into),
            ..ProxySetup::from(options)
        })
    }

    /// Returns the current statistics.
    #[deprecated(since = "0.2.0", note = "renamed to `stats`")]
    pub fn figures(&self) -> crate::ProxyStats {
        self.stats()
    }
}
