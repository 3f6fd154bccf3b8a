//! Backends, and the choice of an endpoint.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use engenho_gateway_config::{self as config, BackendTls};

use super::avoided::Ranks;
use super::external::External;
use super::perimeter::Perimeter;
use crate::tls::BackendVerifier;

/// The endpoints of one port of a Service.
pub(crate) struct Backend {
    endpoints: Vec<SocketAddr>,
    next: AtomicUsize,
    pub http2: bool,
    pub tls: Option<(BackendTls, Arc<BackendVerifier>)>,
    pub external: Option<Arc<External>>,
}

impl Backend {
    /// Keeps the verifier of the `old` version if the policy is the same, so that its connections stay in use.
    pub(crate) fn compile(backend: &config::Backend, old: Option<&Self>, perimeter: &Arc<Perimeter>) -> Self {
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

    pub(crate) fn of(endpoints: Vec<SocketAddr>) -> Self {
        Self {
            endpoints,
            next: AtomicUsize::new(fastrand::usize(..1 << 16)),
            http2: false,
            tls: None,
            external: None,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.endpoints.is_empty() && self.external.is_none()
    }

    pub(crate) fn endpoints(&self) -> &[SocketAddr] {
        &self.endpoints
    }

    /// Returns the [`affinity_id`] of the endpoint for a key, by rendezvous hashing among those of the best rank.
    pub(crate) fn affinity_of(&self, key: &str, ranks: &Ranks) -> Option<String> {
        let (key, best) = (blake3::hash(key.as_bytes()), ranks.best(&self.endpoints));
        let score =
            |endpoint: &SocketAddr| *blake3::keyed_hash(key.as_bytes(), endpoint.to_string().as_bytes()).as_bytes();
        let usable = self.endpoints.iter().copied().filter(|it| ranks.of(*it) == best);
        usable.max_by_key(score).map(affinity_id)
    }

    /// Picks an endpoint of the best rank: round robin, unless one has this [`affinity_id`]. Returns its index, and
    /// whether it has that id.
    pub(crate) fn pick(&self, preferred: Option<&str>, ranks: &Ranks) -> Option<(usize, bool)> {
        let (all, best) = (&self.endpoints, ranks.best(&self.endpoints));
        let is_best = |endpoint: &SocketAddr| ranks.of(*endpoint) == best;
        if let Some(index) = preferred.and_then(|id| all.iter().position(|it| is_best(it) && affinity_id(*it) == id)) {
            return Some((index, true));
        }
        let start = self.next.fetch_add(1, Ordering::Relaxed).checked_rem(all.len())?;
        let skipped = all[start..].iter().chain(all).position(is_best)?;
        if skipped == 0 {
            return Some((start, false));
        }
        // The endpoint after an avoided one must not get the share of both.
        self.next.fetch_add(skipped, Ordering::Relaxed);
        Some(((start + skipped) % all.len(), false))
    }
}

/// Returns the value of an affinity cookie, which is the same on all members.
pub(crate) fn affinity_id(endpoint: SocketAddr) -> String {
    blake3::hash(endpoint.to_string().as_bytes()).to_hex()[..16].to_owned()
}
