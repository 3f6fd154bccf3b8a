//! kube-proxy's own endpoints: `/healthz` and `/livez` on port 10256, and `/proxyMode` on 127.0.0.1:10249.
//!
//! Load balancers poll `/healthz` for Services with `externalTrafficPolicy: Cluster`.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use k8s_openapi::jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::http::{self, CONNECTIONS_MAX, Response};

const HEALTHZ_PORT: u16 = 10_256;
const STATUS_PORT: u16 = 10_249;
/// The proxy is unhealthy when rules have been out of sync for this long: twice kube-proxy's sync period.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before binding a port that was in use is retried.
pub(crate) const BIND_RETRY: Duration = Duration::from_secs(5);

/// Health of the Service rules. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ProxyHealth(Arc<Mutex<State>>);

#[derive(Clone, Copy)]
struct State {
    /// Time of the last successful sync.
    last_updated: Timestamp,
    /// Start of the oldest sync that has not succeeded yet.
    pending_since: Option<Instant>,
    is_node_eligible: bool,
}

impl ProxyHealth {
    /// Starts with the first sync pending.
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            last_updated: Timestamp::UNIX_EPOCH,
            pending_since: Some(Instant::now()),
            is_node_eligible: false,
        })))
    }

    /// Records that a sync starts.
    pub(crate) fn sync_started(&self) {
        self.0.lock().pending_since.get_or_insert_with(Instant::now);
    }

    /// Records the result of a sync, and whether load balancers should use this node.
    pub(crate) fn sync_finished(&self, is_synced: bool, is_node_eligible: bool) {
        let mut state = self.0.lock();
        state.is_node_eligible = is_node_eligible;
        if is_synced {
            (state.last_updated, state.pending_since) = (Timestamp::now(), None);
        }
    }

    /// Serves both ports until dropped.
    pub(crate) async fn serve(self) {
        let healthz = move |path: &str| self.respond(path, Instant::now());
        let status = |path: &str| match path {
            "/proxyMode" => http::text(StatusCode::OK, "nftables"),
            "/healthz" => http::text(StatusCode::OK, "ok"),
            _ => not_found(),
        };
        let on_loopback = |port: u16| http::listen((Ipv4Addr::LOCALHOST, port).into());
        let limit = || Arc::new(Semaphore::new(CONNECTIONS_MAX));
        tokio::join!(
            async { http::serve(bind(HEALTHZ_PORT, http::listen_everywhere).await, limit(), healthz).await },
            async { http::serve(bind(STATUS_PORT, on_loopback).await, limit(), status).await },
        );
    }

    /// Returns false if the rules have been out of sync for too long.
    pub(crate) fn is_healthy(&self, now: Instant) -> bool {
        let pending_since = self.0.lock().pending_since;
        pending_since.is_none_or(|since| now.duration_since(since) < SYNC_TIMEOUT)
    }

    fn respond(&self, path: &str, now: Instant) -> Response {
        let state = *self.0.lock();
        let is_healthy = self.is_healthy(now);
        let mut body = json!({
            "lastUpdated": state.last_updated.to_string(),
            "currentTime": Timestamp::now().to_string(),
            "healthy": is_healthy,
        });
        match path {
            "/livez" => http::health(is_healthy, body.to_string()),
            "/healthz" => {
                body["nodeEligible"] = state.is_node_eligible.into();
                http::health(is_healthy && state.is_node_eligible, body.to_string())
            }
            _ => not_found(),
        }
    }
}

fn not_found() -> Response {
    http::text(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Waits until a port is free. Services work without it.
async fn bind(port: u16, listen: impl Fn(u16) -> io::Result<TcpListener>) -> TcpListener {
    let mut is_logged = false;
    loop {
        match listen(port) {
            Ok(listener) => return listener,
            Err(error) if !is_logged => tracing::warn!(port, %error, "failed to bind a kube-proxy port; retrying"),
            Err(_) => {}
        }
        is_logged = true;
        tokio::time::sleep(BIND_RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_follows_syncs_and_node_eligibility() {
        let health = ProxyHealth::new();
        let codes = |after: Duration| {
            ["/healthz", "/livez"].map(|path| health.respond(path, Instant::now() + after).status().as_u16())
        };
        assert_eq!(codes(SYNC_TIMEOUT), [503, 503]);
        health.sync_finished(true, true);
        assert_eq!(codes(SYNC_TIMEOUT), [200, 200]);
        health.sync_started();
        health.sync_finished(false, true);
        assert_eq!((codes(Duration::ZERO), codes(SYNC_TIMEOUT)), ([200, 200], [503, 503]));
        health.sync_finished(true, false);
        assert_eq!(codes(SYNC_TIMEOUT), [503, 200]);
    }
}
