//! Metrics of the listener: TLS handshakes and authentication. Members without a replica have them too.

use std::time::Duration;

use prometheus::proto::MetricFamily;
use prometheus::{HistogramVec, IntCounter, IntCounterVec, Registry};

use super::{RegistryBuilder, doubling};

/// Upstream's buckets of certificate lifetime.
const EXPIRATION_HOURS: [f64; 14] = [
    0.0, 0.5, 1.0, 2.0, 6.0, 12.0, 24.0, 48.0, 96.0, 168.0, 720.0, 2160.0, 4320.0, 8640.0,
];

/// Metrics of TLS handshakes and authentication.
pub struct ListenerMetrics {
    registry: Registry,
    handshake_errors: IntCounter,
    attempts: IntCounterVec,
    durations: HistogramVec,
    users: IntCounterVec,
    expirations: prometheus::Histogram,
}

impl Default for ListenerMetrics {
    fn default() -> Self {
        let builder = RegistryBuilder(Registry::new());
        Self {
            handshake_errors: builder.counter(
                "apiserver_tls_handshake_errors_total",
                "Number of failed TLS handshakes",
            ),
            attempts: builder.counters(
                "authentication_attempts",
                "Number of authentication attempts, by result",
                &["result"],
            ),
            durations: builder.histograms(
                "authentication_duration_seconds",
                "Authentication latency in seconds, by result",
                &["result"],
                &doubling(0.001, 15),
            ),
            users: builder.counters(
                "authenticated_user_requests",
                "Number of authenticated requests, by user name (well-known users only)",
                &["username"],
            ),
            expirations: builder
                .histograms(
                    "apiserver_client_certificate_expiration_seconds",
                    "Remaining lifetime of the client certificates of requests in seconds",
                    &[],
                    &EXPIRATION_HOURS.map(|hours| hours * 3600.0),
                )
                .with_label_values::<&str>(&[]),
            registry: builder.0,
        }
    }
}

/// Result of an authentication attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthnResult<'a> {
    /// Authenticated as this user.
    Success(&'a str),
    /// The request had no credentials.
    Failure,
    /// The credentials were invalid.
    Error,
}

impl ListenerMetrics {
    /// Counts a failed TLS handshake.
    pub(crate) fn handshake_failed(&self) {
        self.handshake_errors.inc();
    }

    /// Records the remaining lifetime of a request's client certificate.
    pub(crate) fn saw_certificate(&self, remaining_ms: u64) {
        self.expirations.observe(remaining_ms as f64 / 1e3);
    }

    /// Records an authentication attempt and its latency.
    pub(crate) fn attempted(&self, attempted: AuthnResult<'_>, took: Duration) {
        let result = match attempted {
            AuthnResult::Success(user) => {
                self.users.with_label_values(&[user_label(user)]).inc();
                "success"
            }
            AuthnResult::Failure => "failure",
            AuthnResult::Error => "error",
        };
        self.attempts.with_label_values(&[result]).inc();
        self.durations.with_label_values(&[result]).observe(took.as_secs_f64());
    }

    pub(crate) fn gather(&self) -> Vec<MetricFamily> {
        self.registry.gather()
    }
}

/// Returns the `username` label. Only a few well-known users keep their name, which bounds the cardinality.
fn user_label(user: &str) -> &str {
    match user {
        "admin" | "client" | "kube_proxy" | "kubelet" | "system:serviceaccount:kube-system:default" => user,
        user if user.contains('@') => "email_id",
        _ => "other",
    }
}
