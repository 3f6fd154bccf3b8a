//! The choice of a backend, and of the protocol towards it.

use std::sync::Arc;
use std::time::Duration;

use engenho_gateway_config::Key;
use http::StatusCode;

use crate::hash::HashMap;
use crate::limits::CONNECT_TIMEOUT;
use crate::proxy::pool::Dialer;
use crate::proxy::reply::Refusal;
use crate::tables::Frontend;
use crate::tables::backend::Backend;
use crate::tables::route::{BackendRef, Rule};
use crate::tls::BackendVerifier;

/// A backend, and how to connect to it.
pub(crate) struct Destination {
    pub backend: Arc<Backend>,
    pub dialer: Dialer,
}

/// The part of the tables that turns a reference into a [`Destination`].
pub(crate) struct Backends {
    pub frontend: Arc<Frontend>,
    pub by_key: Arc<HashMap<Key, Arc<Backend>>>,
}

impl Backends {
    /// Returns `None` if there is no such backend.
    pub(crate) fn get(&self, rule: &Rule, key: &Key) -> Option<Destination> {
        let backend = self.by_key.get(key)?;
        Some(Destination {
            backend: Arc::clone(backend),
            dialer: dialer(&self.frontend, rule, backend),
        })
    }

    /// Returns the destination of the reference that [`pick`] returned.
    pub(crate) fn resolve(&self, rule: &Rule, picked: &BackendRef) -> Result<Destination, Refusal> {
        let destination = picked.key.as_ref().and_then(|key| self.get(rule, key));
        if let Some(key) = rule
            .options
            .as_ref()
            .and_then(|options| options.fallback_backend.as_ref())
            && destination.as_ref().is_none_or(|own| own.backend.is_empty())
        {
            return self.auxiliary(key, false).or(destination).ok_or_else(invalid);
        }
        destination.ok_or_else(invalid)
    }

    /// Returns a backend to which the rule's protocol and timeouts do not apply.
    pub(crate) fn auxiliary(&self, key: &Key, is_tls: bool) -> Option<Destination> {
        let backend = self.by_key.get(key)?;
        Some(Destination {
            backend: Arc::clone(backend),
            dialer: default_dialer(&self.frontend, backend, is_tls),
        })
    }
}

/// Picks one of the rule's backend references by weight.
pub(crate) fn pick(rule: &Rule) -> Result<&BackendRef, Refusal> {
    rule.pick().ok_or_else(invalid)
}

fn invalid() -> Refusal {
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, "the route has no valid backend")
}

fn default_dialer(frontend: &Frontend, backend: &Backend, is_tls: bool) -> Dialer {
    let verifier = match (&backend.tls, &backend.external) {
        (Some((_, verifier)), _) => Some(verifier),
        _ if !is_tls => None,
        (None, Some(external)) => Some(&external.unverified),
        (None, None) => Some(BackendVerifier::unverified()),
    };
    Dialer {
        http2: backend.http2,
        tls: verifier.map(|verifier| (Arc::clone(verifier), frontend.backend_certificate.clone())),
        timeout: CONNECT_TIMEOUT,
        send_ms: None,
        patience_ms: 0,
    }
}

fn dialer(frontend: &Frontend, rule: &Rule, backend: &Backend) -> Dialer {
    let (timeouts, send_ms) = (
        &rule.timeouts,
        rule.options.as_ref().and_then(|options| options.send_ms),
    );
    let pause_ms = send_ms.max(timeouts.idle_ms).unwrap_or(0);
    Dialer {
        http2: rule.http2 || backend.http2,
        timeout: timeouts.connect_ms.map_or(CONNECT_TIMEOUT, Duration::from_millis),
        send_ms,
        patience_ms: pause_ms.max(timeouts.request_ms).max(timeouts.attempt_ms),
        ..default_dialer(frontend, backend, rule.unverified_tls)
    }
}
