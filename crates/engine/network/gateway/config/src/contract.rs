//! Contracts between pods, and traffic policies.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

/// The start of the keys of all entries for contracts. Only members that ask for them get them. They hold no secrets.
pub const CONTRACT_PREFIX: &str = "contract/";

/// Connections from pods to a Service that their node redirects to its data plane. Routes attach to the entry's key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Interception {
    /// The pods' addresses.
    pub sources: Vec<IpAddr>,
    /// The Service's addresses.
    pub destinations: Vec<SocketAddr>,
}

impl Interception {
    /// Returns each source with each destination of its IP family.
    pub fn pairs(&self) -> impl Iterator<Item = (IpAddr, SocketAddr)> {
        let all = self
            .sources
            .iter()
            .flat_map(|source| self.destinations.iter().map(|destination| (*source, *destination)));
        all.filter(|(source, destination)| source.is_ipv4() == destination.is_ipv4())
    }
}

/// Limits for all requests of one route. Each data plane counts for itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TrafficPolicy {
    /// The [`Route::name`](crate::Route::name).
    pub route: String,
    /// Time for a request with all its attempts.
    pub timeout_ms: Option<u64>,
    /// Retries of an idempotent request.
    pub retries: u32,
    /// A number of requests, and their period in milliseconds.
    pub rate_limit: Option<(u32, u64)>,
    /// A number of failures, and the period in milliseconds within which they open the breaker and for which it stays open.
    pub circuit_breaker: Option<(u32, u64)>,
}
