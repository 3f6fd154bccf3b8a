//! Prometheus metrics of the API server, with upstream's names.
//!
//! Client-controlled labels have bounded cardinality: a request for an unknown resource is counted with empty labels.

mod config_loads;
mod families;
mod flow;
mod impersonation;
mod listener;
mod pod_security;

use std::time::Duration;

use bytes::Bytes;
use engenho_catalog::{Catalog, Resource};
use http::{Method, StatusCode};
use prometheus::proto::MetricFamily;
use prometheus::{
    Encoder, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder,
};

pub(crate) use config_loads::ConfigFamilies;
pub use config_loads::ConfigLoads;
pub(crate) use families::{Family, Kind, hash_label};
pub(crate) use flow::{FlowMetrics, families as flow_families};
pub(crate) use listener::AuthnResult;
pub use listener::ListenerMetrics;

use crate::protocol::negotiate;
use crate::protocol::query::Query;
use crate::protocol::request::RequestInfo;

const COMPONENT: &str = "apiserver";

/// Upstream's latency buckets, in seconds.
const DURATIONS: &[f64] = &[
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0,
    45.0, 60.0,
];
const SLI_DURATIONS: &[f64] = &[
    0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0, 45.0, 60.0,
];
const FILTER_DURATIONS: &[f64] = &[
    0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 5.0, 10.0, 15.0, 30.0,
];
const ADMISSION_DURATIONS: &[f64] = &[0.005, 0.025, 0.1, 0.5, 1.0, 2.5];
const RESPONSE_BYTES: &[f64] = &[1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
const EVENT_BYTES: &[f64] = &[1024.0, 2048.0, 4096.0, 8192.0, 16384.0, 32768.0, 65536.0, 131_072.0];

/// Returns `count` exponential buckets with factor 2.
pub(crate) fn doubling(first: f64, count: i32) -> Vec<f64> {
    (0..count).map(|i| first * 2.0_f64.powi(i)).collect()
}

/// Creates and registers metrics. Names and labels are constants, so a registration error is a bug, which the test
/// below catches.
pub(crate) struct RegistryBuilder(pub Registry);

impl RegistryBuilder {
    pub(crate) fn counters(&self, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
        let made = IntCounterVec::new(Opts::new(name, help), labels).expect("metric names and labels are valid");
        self.add(Box::new(made.clone()));
        made
    }

    pub(crate) fn counter(&self, name: &str, help: &str) -> IntCounter {
        let made = IntCounter::new(name, help).expect("metric names and labels are valid");
        self.add(Box::new(made.clone()));
        made
    }

    pub(crate) fn gauges(&self, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
        let made = IntGaugeVec::new(Opts::new(name, help), labels).expect("metric names and labels are valid");
        self.add(Box::new(made.clone()));
        made
    }

    pub(crate) fn histograms(&self, name: &str, help: &str, labels: &[&str], buckets: &[f64]) -> HistogramVec {
        let options = HistogramOpts::new(name, help).buckets(buckets.to_vec());
        let made = HistogramVec::new(options, labels).expect("metric names and labels are valid");
        self.add(Box::new(made.clone()));
        made
    }

    fn add(&self, collector: Box<dyn prometheus::core::Collector>) {
        self.0.register(collector).expect("metric names are unique");
    }
}

/// Event metrics of one watch.
pub(crate) struct WatchCounters {
    events: IntCounter,
    /// Unflushed samples of this watch. The mutex is never locked; it only makes the type `Sync`.
    bytes: parking_lot::Mutex<prometheus::local::LocalHistogram>,
}

impl WatchCounters {
    /// Counts an event of `bytes` bytes.
    pub(crate) fn sent(&mut self, bytes: usize) {
        self.bytes.get_mut().observe(bytes as f64);
    }

    /// Flushes the samples to the metrics that all watches share.
    pub(crate) fn flush(&mut self) {
        let bytes = self.bytes.get_mut();
        self.events.inc_by(bytes.get_sample_count());
        bytes.flush();
    }
}

/// Metrics of one API server.
pub(crate) struct Metrics {
    registry: Registry,
    requests: IntCounterVec,
    durations: HistogramVec,
    sli_durations: HistogramVec,
    response_bytes: HistogramVec,
    body_bytes: HistogramVec,
    field_validation: HistogramVec,
    long_running: IntGaugeVec,
    terminations: IntCounterVec,
    deprecated: IntGaugeVec,
    own_requests: IntCounterVec,
    filters: HistogramVec,
    post_timeouts: IntCounterVec,
    watch_events: IntCounterVec,
    watch_event_bytes: HistogramVec,
    lists: [IntCounterVec; 4],
    admission: HistogramVec,
    plugins: HistogramVec,
    policy_mutations: IntCounterVec,
    policy_mutation_durations: HistogramVec,
    authorizations: IntCounterVec,
    authorization_durations: HistogramVec,
    /// Start of the last outage and number of outages, by APIService name.
    pub(crate) outages: parking_lot::Mutex<std::collections::BTreeMap<String, (String, u64)>>,
    /// API Priority and Fairness metrics.
    pub(crate) flow: FlowMetrics,
    /// Constrained impersonation metrics.
    pub(crate) impersonation: impersonation::ImpersonationMetrics,
    /// Pod Security admission metrics.
    pub(crate) pod_security: pod_security::PodSecurityMetrics,
    /// Exec, attach and port-forward requests, by subresource and proxy type.
    pub(crate) streams: IntCounterVec,
    /// Requests by audit level.
    pub(crate) audit_levels: IntCounterVec,
}

impl Default for Metrics {
    fn default() -> Self {
        let builder = RegistryBuilder(Registry::new());
        let of_request = [
            "verb",
            "group",
            "version",
            "resource",
            "subresource",
            "scope",
            "component",
        ];
        let with = |more: &[&'static str]| [&of_request[..], more].concat();
        let list_counter = |name: &str, help: &str| builder.counters(name, help, &["group", "resource"]);
        Self {
            requests: builder.counters(
                "apiserver_request_total",
                "Number of API requests, by verb, dry run, resource, scope and response code",
                &with(&["dry_run", "code"]),
            ),
            durations: builder.histograms(
                "apiserver_request_duration_seconds",
                "Latency of API requests in seconds",
                &with(&["dry_run"]),
                DURATIONS,
            ),
            sli_durations: builder.histograms(
                "apiserver_request_sli_duration_seconds",
                "Latency of API requests in seconds, excluding APF queue time and dry runs",
                &of_request,
                SLI_DURATIONS,
            ),
            response_bytes: builder.histograms(
                "apiserver_response_sizes",
                "Size of GET and LIST responses in bytes",
                &of_request,
                RESPONSE_BYTES,
            ),
            body_bytes: builder.histograms(
                "apiserver_request_body_size_bytes",
                "Size of request bodies in bytes, by resource and verb",
                &["group", "resource", "verb"],
                &(0..31).map(|i| 50_000.0 + 100_000.0 * f64::from(i)).collect::<Vec<_>>(),
            ),
            field_validation: builder.histograms(
                "field_validation_request_duration_seconds",
                "Latency of write requests in seconds, by fieldValidation value",
                &["field_validation"],
                SLI_DURATIONS,
            ),
            long_running: builder.gauges(
                "apiserver_longrunning_requests",
                "Number of open long-running requests (watch, exec, logs, proxy)",
                &of_request,
            ),
            terminations: builder.counters(
                "apiserver_request_terminations_total",
                "Number of requests terminated by a timeout or rejected by APF",
                &with(&["code"]),
            ),
            deprecated: builder.gauges(
                "apiserver_requested_deprecated_apis",
                "1 for each deprecated API that has been requested",
                &["group", "version", "resource", "subresource", "removed_release"],
            ),
            own_requests: builder.counters(
                "apiserver_selfrequest_total",
                "Number of API requests made by built-in controllers",
                &["verb", "group", "resource", "subresource"],
            ),
            filters: builder.histograms(
                "apiserver_request_filter_duration_seconds",
                "Latency of request filters in seconds, by filter",
                &["filter"],
                FILTER_DURATIONS,
            ),
            post_timeouts: builder.counters(
                "apiserver_request_post_timeout_total",
                "Number of request handlers that ended after their timeout",
                &["source", "status"],
            ),
            watch_events: builder.counters(
                "apiserver_watch_events_total",
                "Number of watch events sent to clients",
                &["group", "version", "resource"],
            ),
            watch_event_bytes: builder.histograms(
                "apiserver_watch_events_sizes",
                "Size of watch events in bytes",
                &["group", "version", "resource"],
                EVENT_BYTES,
            ),
            lists: [
                list_counter(
                    "apiserver_storage_list_total",
                    "Number of LIST requests served from storage",
                ),
                list_counter(
                    "apiserver_storage_list_fetched_objects_total",
                    "Number of objects read from storage for LIST requests",
                ),
                list_counter(
                    "apiserver_storage_list_evaluated_objects_total",
                    "Number of objects tested against selectors for LIST requests",
                ),
                list_counter(
                    "apiserver_storage_list_returned_objects_total",
                    "Number of objects returned by LIST requests",
                ),
            ],
            admission: builder.histograms(
                "apiserver_admission_step_admission_duration_seconds",
                "Latency of the mutating and validating admission steps in seconds",
                &["type", "operation", "rejected"],
                ADMISSION_DURATIONS,
            ),
            plugins: builder.histograms(
                "apiserver_admission_controller_admission_duration_seconds",
                "Latency of admission plugins in seconds",
                &["name", "type", "operation", "rejected"],
                ADMISSION_DURATIONS,
            ),
            policy_mutations: builder.counters(
                "apiserver_mutating_admission_policy_check_total",
                "Number of mutations that MutatingAdmissionPolicies evaluated, by policy, binding and error type",
                &["policy", "policy_binding", "error_type"],
            ),
            policy_mutation_durations: builder.histograms(
                "apiserver_mutating_admission_policy_check_duration_seconds",
                "Latency of one mutation of a MutatingAdmissionPolicy in seconds",
                &["policy", "policy_binding", "error_type"],
                &[5e-7, 0.001, 0.01, 0.1, 1.0],
            ),
            authorizations: builder.counters(
                "authorization_attempts_total",
                "Number of authorization attempts, by result",
                &["result"],
            ),
            authorization_durations: builder.histograms(
                "authorization_duration_seconds",
                "Authorization latency in seconds, by result",
                &["result"],
                &doubling(0.001, 15),
            ),
            outages: parking_lot::Mutex::default(),
            flow: FlowMetrics::new(&builder),
            impersonation: impersonation::ImpersonationMetrics::new(&builder),
            pod_security: pod_security::PodSecurityMetrics::new(&builder),
            streams: builder.counters(
                "apiserver_websocket_streaming_requests_total",
                "Number of exec, attach and port-forward requests that were passed to a kubelet",
                &["subresource", "proxy_type"],
            ),
            audit_levels: builder.counters(
                "apiserver_audit_level_total",
                "Number of requests, by audit level",
                &["level"],
            ),
            registry: builder.0,
        }
    }
}

/// Counts a long-running request until dropped.
pub(crate) struct InFlight(IntGauge);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Metric labels of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Labels {
    verb: &'static str,
    group: String,
    version: String,
    resource: String,
    subresource: String,
    scope: &'static str,
    dry_run: &'static str,
    field_validation: &'static str,
}

/// Non-resource paths that get their own `subresource` label. All others share the empty one.
const PATHS: [&str; 9] = [
    "/api",
    "/apis",
    "/healthz",
    "/livez",
    "/readyz",
    "/metrics",
    "/version",
    "/openapi/v2",
    "/openapi/v3",
];

impl Labels {
    /// Returns the labels of a request. They are empty for a resource that is not served.
    pub(crate) fn of(catalog: &Catalog, info: &RequestInfo, method: &Method, headers: &http::HeaderMap) -> Self {
        let resource = catalog.resource(&info.group, &info.version, &info.resource);
        let subresource = |name: &str| name.is_empty() || resource.is_some_and(|r| r.subresource(name).is_some());
        let is_served = info.resource_request && resource.is_some() && subresource(&info.subresource);
        let served = |text: &str| if is_served { text.to_owned() } else { String::new() };
        let path = PATHS.into_iter().find(|path| {
            info.path
                .strip_prefix(path)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        });
        let scope = if !info.name.is_empty() || info.verb == "create" {
            "resource"
        } else if !info.namespace.is_empty() {
            "namespace"
        } else if info.resource_request {
            "cluster"
        } else {
            ""
        };
        Self {
            verb: verb(info, method, headers),
            group: served(&info.group),
            version: served(&info.version),
            resource: served(&info.resource),
            subresource: if info.resource_request {
                served(&info.subresource)
            } else {
                path.unwrap_or_default().to_owned()
            },
            scope,
            dry_run: dry_run(&info.query),
            field_validation: match info.query.get("fieldValidation") {
                "" => "",
                "Strict" => "Strict",
                "Warn" => "Warn",
                "Ignore" => "Ignore",
                _ => "invalid",
            },
        }
    }

    fn values(&self) -> [&str; 7] {
        [
            self.verb,
            &self.group,
            &self.version,
            &self.resource,
            &self.subresource,
            self.scope,
            COMPONENT,
        ]
    }

    fn and<'a>(&'a self, more: &[&'a str]) -> Vec<&'a str> {
        [&self.values()[..], more].concat()
    }
}

/// Returns upstream's `verb` label: the HTTP method, or LIST, WATCH, APPLY or CONNECT.
fn verb(info: &RequestInfo, method: &Method, headers: &http::HeaderMap) -> &'static str {
    let connects = ["log", "exec", "portforward", "attach", "proxy"];
    if info.resource_request && connects.contains(&info.subresource.as_str()) {
        return "CONNECT";
    }
    match method.as_str() {
        "GET" | "HEAD" => match info.verb.as_str() {
            "watch" => "WATCH",
            "list" => "LIST",
            _ => "GET",
        },
        "POST" => "POST",
        "PUT" => "PUT",
        "DELETE" => "DELETE",
        "PATCH" if negotiate::content_type(headers).starts_with("application/apply-patch") => "APPLY",
        "PATCH" => "PATCH",
        _ => "other",
    }
}

fn dry_run(query: &Query) -> &'static str {
    let mut values = query.all("dryRun").peekable();
    if values.peek().is_none() {
        ""
    } else if values.all(|value| value == "All") {
        "All"
    } else {
        "invalid"
    }
}

impl Metrics {
    /// Counts a long-running request until the result is dropped.
    pub(crate) fn start_long(&self, labels: &Labels) -> InFlight {
        let gauge = self.long_running.with_label_values(&labels.values());
        gauge.inc();
        InFlight(gauge)
    }

    /// Records a finished request. `queued` is its time in an APF queue.
    pub(crate) fn finish(
        &self,
        labels: &Labels,
        code: StatusCode,
        took: Duration,
        queued: Duration,
        bytes: Option<u64>,
    ) {
        self.requests
            .with_label_values(&labels.and(&[labels.dry_run, code.as_str()]))
            .inc();
        let durations = self.durations.with_label_values(&labels.and(&[labels.dry_run]));
        durations.observe(took.as_secs_f64());
        if labels.dry_run.is_empty() {
            let own = took.saturating_sub(queued);
            self.sli_durations
                .with_label_values(&labels.values())
                .observe(own.as_secs_f64());
        }
        if matches!(labels.verb, "POST" | "PUT" | "PATCH" | "APPLY") {
            let field_validation = self.field_validation.with_label_values(&[labels.field_validation]);
            field_validation.observe(took.as_secs_f64());
        }
        if let (Some(bytes), "GET" | "LIST") = (bytes, labels.verb) {
            self.response_bytes
                .with_label_values(&labels.values())
                .observe(bytes as f64);
        }
    }

    /// Counts a request that the server terminated, by timeout or APF rejection.
    pub(crate) fn terminated(&self, labels: &Labels, code: StatusCode) {
        self.terminations.with_label_values(&labels.and(&[code.as_str()])).inc();
        if code == StatusCode::GATEWAY_TIMEOUT {
            // The handler's future is dropped at the timeout, so no work continues after it.
            self.post_timeouts.with_label_values(&["timeout-handler", "ok"]).inc();
        }
    }

    /// Records the size of a request body.
    pub(crate) fn body(&self, group: &str, resource: &str, verb: &str, bytes: usize) {
        let verb = match verb {
            "deletecollection" => "delete_collection",
            verb => verb,
        };
        self.body_bytes
            .with_label_values(&[group, resource, verb])
            .observe(bytes as f64);
    }

    /// Records a request to a deprecated API.
    pub(crate) fn deprecated(&self, group: &str, version: &str, resource: &str, subresource: &str) {
        self.deprecated
            .with_label_values(&[group, version, resource, subresource, ""])
            .set(1);
    }

    /// Counts a request of a built-in controller.
    pub(crate) fn own_request(&self, labels: &Labels) {
        let values = [labels.verb, &labels.group, &labels.resource, &labels.subresource];
        self.own_requests.with_label_values(&values).inc();
    }

    /// Records the latency of a filter.
    pub(crate) fn filter(&self, name: &str, took: Duration) {
        self.filters.with_label_values(&[name]).observe(took.as_secs_f64());
    }

    /// Returns the event metrics for a new watch.
    pub(crate) fn watch(&self, resource: &Resource) -> WatchCounters {
        let labels = [&*resource.group, &*resource.version, &*resource.plural];
        WatchCounters {
            events: self.watch_events.with_label_values(&labels),
            bytes: self.watch_event_bytes.with_label_values(&labels).local().into(),
        }
    }

    /// Counts a LIST and the objects that it fetched, evaluated and returned.
    pub(crate) fn list(&self, group: &str, resource: &str, fetched: u64, evaluated: u64, returned: u64) {
        for (counter, by) in self.lists.iter().zip([1, fetched, evaluated, returned]) {
            counter.with_label_values(&[group, resource]).inc_by(by);
        }
    }

    /// Records the latency of an admission step, `admit` or `validate`.
    pub(crate) fn admission_step(&self, step: &str, operation: &str, rejected: bool, took: Duration) {
        let rejected = if rejected { "true" } else { "false" };
        self.admission
            .with_label_values(&[step, operation, rejected])
            .observe(took.as_secs_f64());
    }

    /// Records the latency of one admission plugin.
    pub(crate) fn admission_plugin(&self, name: &str, step: &str, operation: &str, rejected: bool, took: Duration) {
        let rejected = if rejected { "true" } else { "false" };
        let plugin = self.plugins.with_label_values(&[name, step, operation, rejected]);
        plugin.observe(took.as_secs_f64());
    }

    /// Records one mutation of a MutatingAdmissionPolicy.
    pub(crate) fn policy_mutation(&self, policy: &str, binding: &str, error_type: &str, took: Duration) {
        let labels = [policy, binding, error_type];
        self.policy_mutations.with_label_values(&labels).inc();
        let durations = self.policy_mutation_durations.with_label_values(&labels);
        durations.observe(took.as_secs_f64());
    }

    /// Records an authorization decision and its latency.
    pub(crate) fn authorization(&self, result: &str, took: Duration) {
        self.authorizations.with_label_values(&[result]).inc();
        self.authorization_durations
            .with_label_values(&[result])
            .observe(took.as_secs_f64());
    }

    /// Encodes these metrics and `families` in the Prometheus text format.
    pub(crate) fn encode(&self, mut families: Vec<MetricFamily>) -> Bytes {
        families.extend(self.registry.gather());
        families.sort_by(|a, b| a.name().cmp(b.name()));
        let mut out = Vec::with_capacity(64 * 1024);
        if let Err(error) = TextEncoder::new().encode(&families, &mut out) {
            tracing::error!(%error, "failed to encode metrics");
        }
        out.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_register_and_are_gathered() {
        let metrics = Metrics::default();
        metrics.list("", "pods", 5, 5, 3);
        metrics.filter("authorization", Duration::from_millis(2));
        let names: Vec<String> = metrics.registry.gather().iter().map(|f| f.name().to_owned()).collect();
        assert!(
            names.contains(&"apiserver_storage_list_returned_objects_total".to_owned()),
            "{names:?}"
        );
        assert!(names.contains(&"apiserver_request_filter_duration_seconds".to_owned()));
    }

    #[test]
    fn verb_and_dry_run_labels_match_upstream() {
        let of = |method: Method, url: &str, kind: &'static str| {
            let info = RequestInfo::decode(&method, &url.parse().expect("a URL"));
            let mut headers = http::HeaderMap::new();
            headers.insert("content-type", http::HeaderValue::from_static(kind));
            verb(&info, &method, &headers)
        };
        assert_eq!(of(Method::GET, "/api/v1/pods", ""), "LIST");
        assert_eq!(of(Method::GET, "/api/v1/pods?watch=1", ""), "WATCH");
        assert_eq!(of(Method::GET, "/api/v1/namespaces/a/pods/b", ""), "GET");
        assert_eq!(of(Method::GET, "/api/v1/namespaces/a/pods/b/log", ""), "CONNECT");
        assert_eq!(of(Method::DELETE, "/api/v1/namespaces/a/pods", ""), "DELETE");
        assert_eq!(
            of(
                Method::PATCH,
                "/api/v1/namespaces/a/pods/b",
                "application/apply-patch+yaml"
            ),
            "APPLY"
        );
        assert_eq!(
            of(
                Method::PATCH,
                "/api/v1/namespaces/a/pods/b",
                "application/json-patch+json"
            ),
            "PATCH"
        );
        assert_eq!(of(Method::TRACE, "/x", ""), "other");
        let query = |text: &str| dry_run(&Query::parse(text));
        assert_eq!(
            [query(""), query("dryRun=All"), query("dryRun=x")],
            ["", "All", "invalid"]
        );
    }
}
