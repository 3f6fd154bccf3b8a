//! Metrics of constrained impersonation.

use std::time::Duration;

use prometheus::{HistogramVec, IntCounterVec};

use super::{RegistryBuilder, doubling};

/// Count and latency of decisions, by mode and result.
pub(crate) struct Decisions {
    total: IntCounterVec,
    durations: HistogramVec,
}

impl Decisions {
    pub(crate) fn record(&self, mode: &str, is_allowed: bool, elapsed: Duration) {
        let labels = [mode, if is_allowed { "allowed" } else { "denied" }];
        self.total.with_label_values(&labels).inc();
        self.durations.with_label_values(&labels).observe(elapsed.as_secs_f64());
    }
}

/// Metrics of the impersonation filter.
pub(crate) struct ImpersonationMetrics {
    /// Requests with impersonation headers.
    pub attempts: Decisions,
    /// Calls to the authorizer.
    pub checks: Decisions,
}

impl ImpersonationMetrics {
    pub(crate) fn new(builder: &RegistryBuilder) -> Self {
        let (labels, buckets) = (["mode", "decision"], doubling(0.001, 15));
        Self {
            attempts: Decisions {
                total: builder.counters(
                    "apiserver_impersonation_attempts_total",
                    "Number of impersonation attempts, by mode and decision",
                    &labels,
                ),
                durations: builder.histograms(
                    "apiserver_impersonation_attempts_duration_seconds",
                    "Latency of impersonation attempts in seconds",
                    &labels,
                    &buckets,
                ),
            },
            checks: Decisions {
                total: builder.counters(
                    "apiserver_impersonation_authorization_attempts_total",
                    "Number of authorization checks for impersonation, by mode and decision",
                    &labels,
                ),
                durations: builder.histograms(
                    "apiserver_impersonation_authorization_attempts_duration_seconds",
                    "Latency of authorization checks for impersonation in seconds",
                    &labels,
                    &buckets,
                ),
            },
        }
    }
}
