//! The compiled settings of a frontend towards its clients.

use std::time::Duration;

use engenho_gateway_config as config;
use http::HeaderName;

use super::hosts::ByHost;
use super::ranges::Ranges;

#[derive(Default)]
pub(crate) struct Edge {
    pub trusted: Ranges,
    /// The proxies whose further claims reach backends. Nobody has that right by a range for all addresses.
    pub claimants: Ranges,
    pub proxy_protocol: bool,
    pub client_header: Option<HeaderName>,
    pub forwarded_headers: bool,
    pub full_forwarded_for: bool,
    pub pause: Option<Duration>,
    asked: ByHost<bool>,
}

impl Edge {
    pub(crate) fn compile(edge: &config::Edge) -> Self {
        let mut asked = ByHost::<bool>::default();
        for host in &edge.client_certificate_hosts {
            *asked.entry((!host.is_empty()).then_some(host.as_str())) = true;
        }
        // A proxy that only sends the PROXY header does not see the client's headers.
        let reads_headers = edge.forwarded_headers || edge.client_header.is_some();
        let mut claimants = edge.trusted_proxies.clone();
        claimants.retain(|range| reads_headers && !range.ends_with("/0"));
        Self {
            claimants: Ranges::parse(&claimants).unwrap_or_default(),
            trusted: Ranges::parse(&edge.trusted_proxies).unwrap_or_default(),
            proxy_protocol: edge.proxy_protocol,
            client_header: edge.client_header.as_ref().and_then(|name| name.parse().ok()),
            forwarded_headers: edge.forwarded_headers,
            full_forwarded_for: edge.full_forwarded_for,
            pause: edge.pause_ms.map(Duration::from_millis),
            asked,
        }
    }

    /// Returns whether the TLS handshake for this name asks for a client certificate.
    pub(crate) fn asks_for_certificate(&self, server_name: &str) -> bool {
        self.asked.lookup(server_name, true).any(|is_asked| *is_asked)
    }
}
