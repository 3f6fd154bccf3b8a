//! Authorization metrics, with upstream's names.

use prometheus::proto::MetricFamily;
use prometheus::{HistogramVec, IntCounterVec, Registry};

use crate::metrics::{ConfigFamilies, ConfigLoads, Family, Kind, RegistryBuilder, hash_label};

/// Buckets of webhook latency, in seconds.
const WEBHOOK_BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// Buckets of match condition latency, in seconds.
const CONDITION_BUCKETS: [f64; 7] = [0.001, 0.005, 0.01, 0.025, 0.1, 0.2, 0.25];
/// Only webhooks have match conditions.
const WEBHOOK: &str = "Webhook";

/// Authorization metrics. Label values come from the configuration, so their cardinality is bounded.
pub(super) struct AuthorizerMetrics {
    registry: Registry,
    decisions: IntCounterVec,
    evaluations: IntCounterVec,
    fail_open: IntCounterVec,
    durations: HistogramVec,
    condition_errors: IntCounterVec,
    exclusions: IntCounterVec,
    condition_durations: HistogramVec,
    /// Loads of the AuthorizationConfiguration.
    pub loads: ConfigLoads,
    /// Hash of the server name.
    server: String,
}

impl AuthorizerMetrics {
    pub(crate) fn new(server: &str) -> Self {
        let builder = RegistryBuilder(Registry::new());
        Self {
            decisions: builder.counters(
                "apiserver_authorization_decisions_total",
                "Number of terminal authorization decisions, by authorizer",
                &["decision", "name", "type"],
            ),
            evaluations: builder.counters(
                "apiserver_authorization_webhook_evaluations_total",
                "Number of calls to authorization webhooks",
                &["name", "result"],
            ),
            fail_open: builder.counters(
                "apiserver_authorization_webhook_evaluations_fail_open_total",
                "Number of authorization webhook failures that failed open",
                &["name", "result"],
            ),
            durations: builder.histograms(
                "apiserver_authorization_webhook_duration_seconds",
                "Latency of calls to authorization webhooks in seconds",
                &["name", "result"],
                &WEBHOOK_BUCKETS,
            ),
            condition_errors: builder.counters(
                "apiserver_authorization_match_condition_evaluation_errors_total",
                "Number of errors in evaluating the match conditions of authorization webhooks",
                &["name", "type"],
            ),
            exclusions: builder.counters(
                "apiserver_authorization_match_condition_exclusions_total",
                "Number of requests that skipped an authorization webhook because of its match conditions",
                &["name", "type"],
            ),
            condition_durations: builder.histograms(
                "apiserver_authorization_match_condition_evaluation_seconds",
                "Time to evaluate the match conditions of authorization webhooks in seconds",
                &["name", "type"],
                &CONDITION_BUCKETS,
            ),
            registry: builder.0,
            loads: ConfigLoads::default(),
            server: hash_label(server.as_bytes()),
        }
    }

    /// Counts an allow or deny decision.
    pub(crate) fn decided(&self, kind: &str, name: &str, decision: &str) {
        self.decisions.with_label_values(&[decision, name, kind]).inc();
    }

    /// Records a webhook call and its latency.
    pub(crate) fn called(&self, name: &str, result: &str, seconds: f64) {
        self.evaluations.with_label_values(&[name, result]).inc();
        self.durations.with_label_values(&[name, result]).observe(seconds);
    }

    /// Counts a webhook failure that falls through to the next authorizer.
    pub(crate) fn failed_open(&self, name: &str, result: &str) {
        self.fail_open.with_label_values(&[name, result]).inc();
    }

    /// Records the result and latency of evaluating a webhook's match conditions.
    pub(crate) fn matched(&self, name: &str, holds: Result<bool, ()>, seconds: f64) {
        let labels = [name, WEBHOOK];
        self.condition_durations.with_label_values(&labels).observe(seconds);
        match holds {
            Ok(true) => {}
            Ok(false) => self.exclusions.with_label_values(&labels).inc(),
            Err(()) => self.condition_errors.with_label_values(&labels).inc(),
        }
    }

    /// Returns all metric families that have samples.
    pub(crate) fn gather(&self) -> Vec<MetricFamily> {
        let families = ConfigFamilies {
            reloads: Family::new(
                Kind::Counter,
                "apiserver_authorization_config_controller_automatic_reloads_total",
                "Number of reloads of the authorization configuration, by status",
            ),
            last_reload: Family::new(
                Kind::Gauge,
                "apiserver_authorization_config_controller_automatic_reload_last_timestamp_seconds",
                "Unix time of the last reload of the authorization configuration, by status",
            ),
            active: Family::new(
                Kind::Gauge,
                "apiserver_authorization_config_controller_last_config_info",
                "Hash of the active authorization configuration",
            ),
        };
        let mut all = self.registry.gather();
        all.extend(self.loads.gather(&self.server, families));
        all
    }
}

#[cfg(test)]
mod tests {
    use prometheus::TextEncoder;

    use super::*;

    #[test]
    fn metrics_have_upstream_names_and_labels() {
        let metrics = AuthorizerMetrics::new("n1");
        assert!(metrics.gather().is_empty());
        metrics.decided("Webhook", "hook", "denied");
        metrics.called("hook", "success", 0.02);
        metrics.matched("hook", Ok(false), 0.002);
        metrics.loads.record_reload(Some("text"), 1_500);
        metrics.loads.record_reload(None, 2_000);
        let out = TextEncoder::new().encode_to_string(&metrics.gather()).expect("text");
        let server = hash_label(b"n1");
        let prefix = "apiserver_authorization";
        for expected in [
            format!("# TYPE {prefix}_decisions_total counter"),
            format!("{prefix}_decisions_total{{decision=\"denied\",name=\"hook\",type=\"Webhook\"}} 1"),
            format!("{prefix}_webhook_duration_seconds_bucket{{name=\"hook\",result=\"success\",le=\"0.01\"}} 0"),
            format!("{prefix}_webhook_duration_seconds_bucket{{name=\"hook\",result=\"success\",le=\"0.025\"}} 1"),
            format!("{prefix}_webhook_duration_seconds_count{{name=\"hook\",result=\"success\"}} 1"),
            format!("{prefix}_match_condition_exclusions_total{{name=\"hook\",type=\"Webhook\"}} 1"),
            format!(
                "{prefix}_config_controller_automatic_reloads_total{{apiserver_id_hash=\"{server}\",status=\"failure\"}} 1"
            ),
            format!(
                "{prefix}_config_controller_automatic_reload_last_timestamp_seconds{{apiserver_id_hash=\"{server}\",status=\"success\"}} 1.5"
            ),
            format!(
                "{prefix}_config_controller_last_config_info{{apiserver_id_hash=\"{server}\",hash=\"{}\"}} 1",
                hash_label(b"text")
            ),
        ] {
            assert!(out.lines().any(|line| line == expected), "{expected}\n{out}");
        }
    }
}
