//! Authorization metrics, with upstream's names.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus::proto::MetricFamily;
use prometheus::{HistogramVec, IntCounterVec, Registry};

use crate::metrics::{Family, Kind, RegistryBuilder, hash_label};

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
    reloads: IntCounterVec,
    loaded: Mutex<Loaded>,
}

/// State of the loaded configuration.
#[derive(Default)]
struct Loaded {
    /// Hash of the configuration.
    configuration: String,
    /// Hash of the server name.
    server: String,
    /// Unix time of the last reload in seconds, by status.
    last: BTreeMap<&'static str, f64>,
}

impl Default for AuthorizerMetrics {
    fn default() -> Self {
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
            reloads: builder.counters(
                "apiserver_authorization_config_controller_automatic_reloads_total",
                "Number of loads of the authorization configuration, by status",
                &["apiserver_id_hash", "status"],
            ),
            registry: builder.0,
            loaded: Mutex::default(),
        }
    }
}

impl AuthorizerMetrics {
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

    /// Records a reload. `configuration` is the new configuration, or `None` if the reload failed.
    pub(crate) fn reloaded(&self, server: &str, configuration: Option<&str>, unix_ms: u64) {
        let status = if configuration.is_some() { "success" } else { "failure" };
        let mut loaded = self.loaded.lock();
        loaded.server = hash(server);
        loaded.last.insert(status, unix_ms as f64 / 1000.0);
        if let Some(configuration) = configuration {
            loaded.configuration = hash(configuration);
        }
        self.reloads.with_label_values(&[loaded.server.as_str(), status]).inc();
    }

    /// Returns all metric families that have samples.
    pub(crate) fn gather(&self) -> Vec<MetricFamily> {
        let loaded = self.loaded.lock();
        let mut last = Family::new(
            Kind::Gauge,
            "apiserver_authorization_config_controller_automatic_reload_last_timestamp_seconds",
            "Unix time of the last load of the authorization configuration, by status",
        );
        for (status, seconds) in &loaded.last {
            last.value(&[("apiserver_id_hash", &loaded.server), ("status", status)], *seconds);
        }
        let mut info = Family::new(
            Kind::Gauge,
            "apiserver_authorization_config_controller_last_config_info",
            "Hash of the active authorization configuration",
        );
        if !loaded.last.is_empty() {
            let labels = [("apiserver_id_hash", &*loaded.server), ("hash", &loaded.configuration)];
            info.value(&labels, 1.0);
        }
        let mut all = self.registry.gather();
        all.extend([last, info].into_iter().filter_map(Family::done));
        all
    }
}

/// Hashes a label value, as upstream does for values that may be sensitive.
fn hash(text: &str) -> String {
    hash_label(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use prometheus::TextEncoder;

    use super::*;

    #[test]
    fn metrics_have_upstream_names_and_labels() {
        let metrics = AuthorizerMetrics::default();
        assert!(metrics.gather().is_empty());
        metrics.decided("Webhook", "hook", "denied");
        metrics.called("hook", "success", 0.02);
        metrics.matched("hook", Ok(false), 0.002);
        metrics.reloaded("n1", Some("text"), 1_500);
        metrics.reloaded("n1", None, 2_000);
        let out = TextEncoder::new().encode_to_string(&metrics.gather()).expect("text");
        let server = hash("n1");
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
                hash("text")
            ),
        ] {
            assert!(out.lines().any(|line| line == expected), "{expected}\n{out}");
        }
    }
}
