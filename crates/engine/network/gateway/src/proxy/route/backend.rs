//! The choice of a backend, and of the protocol towards it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_gateway_config::Key;
use http::StatusCode;

use crate::limits::CONNECT_TIMEOUT;
use crate::proxy::pool::Dialer;
use crate::proxy::reply::Refusal;
use crate::tables::Frontend;
use crate::tables::backend::Backend;
use crate::tables::route::{BackendRef, Rule};
use crate::tls::BackendVerifier;

/// A backend, and how to connect to it.
pub struct Destination {
    pub backend: Arc<Backend>,
    pub dialer: Dialer,
}

/// The part of the tables that turns a reference into a [`Destination`].
pub struct Backends {
    pub frontend: Arc<Frontend>,
    pub by_key: Arc<HashMap<Key, Arc<Backend>>>,
}

impl Backends {
    /// Returns `None` if there is no such backend.
    pub fn get(&self, rule: &Rule, key: &Key) -> Option<Destination> {
        let backend = self.by_key.get(key)?;
        Some(Destination {
            backend: Arc::clone(backend),
            dialer: dialer(&self.frontend, rule, backend),
        })
    }

    /// Returns the destination of the reference that [`pick`] returned.
    pub fn resolve(&self, rule: &Rule, picked: &BackendRef) -> Result<Destination, Refusal> {
        let destination = picked.key.as_ref().and_then(|key| self.get(rule, key));
        destination.ok_or_else(invalid)
    }
}

/// Picks one of the rule's backend references by weight.
pub fn pick(rule: &Rule) -> Result<&BackendRef, Refusal> {
    rule.pick().ok_or_else(invalid)
}

fn invalid() -> Refusal {
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "the route has no valid backend")
}

fn dialer(frontend: &Frontend, rule: &Rule, backend: &Backend) -> Dialer {
    let verifier = backend.tls.as_ref().map(|(_, verifier)| verifier);
    let verifier = verifier.or_else(|| rule.unverified_tls.then(BackendVerifier::unverified));
    Dialer {
        http2: rule.http2 || backend.http2,
        tls: verifier.map(|verifier| (Arc::clone(verifier), frontend.backend_certificate.clone())),
        timeout: rule.timeouts.connect_ms.map_or(CONNECT_TIMEOUT, Duration::from_millis),
    }
}
