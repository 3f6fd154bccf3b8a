//! Backends, and the choice of an endpoint.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use engenho_gateway_config::{self as config, BackendTls};

use super::external::External;
use super::perimeter::Perimeter;
use crate::tls::BackendVerifier;

/// The endpoints of one port of a Service.
pub struct Backend {
    endpoints: Vec<SocketAddr>,
    next: AtomicUsize,
    pub http2: bool,
    pub tls: Option<(BackendTls, Arc<BackendVerifier>)>,
    pub external: Option<Arc<External>>,
}

impl Backend {
    /// Keeps the verifier of the `old` version if the policy is the same, so that its connections stay in use.
    pub fn compile(backend: &config::Backend, old: Option<&Self>, perimeter: &Arc<Perimeter>) -> Self {
        let tls = backend.tls.as_ref().map(|policy| {
            let kept = old.and_then(|old| old.tls.clone()).filter(|(old, _)| old == policy);
            kept.unwrap_or_else(|| (policy.clone(), BackendVerifier::new(policy)))
        });
        Self {
            http2: backend.http2,
            tls,
            external: backend
                .external
                .as_deref()
                .map(|external| External::compile(external, perimeter)),
            ..Self::of(backend.endpoints.clone())
        }
    }

    pub fn of(endpoints: Vec<SocketAddr>) -> Self {
        Self {
            endpoints,
            next: AtomicUsize::new(fastrand::usize(..1 << 16)),
            http2: false,
            tls: None,
            external: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.endpoints.is_empty() && self.external.is_none()
    }

    /// Returns the [`affinity_id`] of the endpoint for a key, by rendezvous hashing.
    pub fn affinity_of(&self, key: &str) -> Option<String> {
        let key = blake3::hash(key.as_bytes());
        let score =
            |endpoint: &SocketAddr| *blake3::keyed_hash(key.as_bytes(), endpoint.to_string().as_bytes()).as_bytes();
        self.endpoints.iter().copied().max_by_key(score).map(affinity_id)
    }

    /// Returns the endpoints in the order in which to try them: round robin, unless one has this [`affinity_id`].
    pub fn endpoints(&self, preferred: Option<&str>) -> impl Iterator<Item = SocketAddr> + Clone {
        let preferred =
            preferred.and_then(|id| self.endpoints.iter().position(|endpoint| affinity_id(*endpoint) == id));
        let first = preferred.unwrap_or_else(|| self.next.fetch_add(1, Ordering::Relaxed));
        let (last, first) = self
            .endpoints
            .split_at(first.checked_rem(self.endpoints.len()).unwrap_or(0));
        first.iter().chain(last).copied()
    }
}

/// Returns the value of an affinity cookie, which is the same on all members.
pub fn affinity_id(endpoint: SocketAddr) -> String {
    blake3::hash(endpoint.to_string().as_bytes()).to_hex()[..16].to_owned()
}
