//! The `kubelet_http_*` metrics of the kubelet's HTTP server.

use std::time::Instant;

use http::{Method, Request, header};
use prometheus::{HistogramOpts, HistogramVec, IntCounterVec, IntGaugeVec, Opts, Registry};

const LABELS: [&str; 4] = ["method", "path", "server_type", "long_running"];
/// Values of the `path` label. Other paths are counted as `other`.
const PATHS: [&str; 19] = [
    "attach",
    "configz",
    "containerLogs",
    "exec",
    "flagz",
    "healthz",
    "logs",
    "metrics",
    "metrics/cadvisor",
    "metrics/probes",
    "metrics/resource",
    "metrics/slis",
    "pods",
    "portForward",
    "run",
    "runningpods",
    "stats",
    "stats/summary",
    "statusz",
];
/// Paths of long-running requests.
const LONG_RUNNING: [&str; 3] = ["exec", "attach", "portForward"];

/// The request metrics and their registry.
pub(super) struct RequestMetrics {
    pub registry: Registry,
    requests: IntCounterVec,
    running: IntGaugeVec,
    seconds: HistogramVec,
    websockets: IntCounterVec,
}

/// Counts a request as in flight until dropped.
pub(super) struct InFlight {
    running: prometheus::IntGauge,
    seconds: prometheus::Histogram,
    begun: Instant,
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.running.dec();
        self.seconds.observe(self.begun.elapsed().as_secs_f64());
    }
}

impl RequestMetrics {
    /// Registers the metrics.
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        let requests = Opts::new("kubelet_http_requests_total", "Number of HTTP requests to the kubelet");
        let requests = IntCounterVec::new(requests, &LABELS)?;
        let running = Opts::new(
            "kubelet_http_inflight_requests",
            "Number of HTTP requests that the kubelet is processing",
        );
        let running = IntGaugeVec::new(running, &LABELS)?;
        let seconds = HistogramOpts::new(
            "kubelet_http_requests_duration_seconds",
            "Time from an HTTP request to the kubelet until its response headers",
        );
        let seconds = HistogramVec::new(seconds, &LABELS)?;
        let websockets = Opts::new(
            "kubelet_websocket_streaming_requests_total",
            "Number of exec, attach and port-forward requests over WebSocket",
        );
        let websockets = IntCounterVec::new(websockets, &["subresource"])?;
        registry.register(Box::new(websockets.clone()))?;
        registry.register(Box::new(requests.clone()))?;
        registry.register(Box::new(running.clone()))?;
        registry.register(Box::new(seconds.clone()))?;
        Ok(Self {
            registry,
            requests,
            running,
            seconds,
            websockets,
        })
    }

    /// Counts a streaming request if it is a WebSocket handshake.
    pub(crate) fn websocket<B>(&self, request: &Request<B>) {
        let path = bucket(request.uri().path());
        let upgrade = request.headers().get(header::UPGRADE);
        if LONG_RUNNING.contains(&path) && upgrade.is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket")) {
            self.websockets.with_label_values(&[path.to_lowercase().as_str()]).inc();
        }
    }

    /// Counts a request.
    pub(crate) fn request<B>(&self, request: &Request<B>, is_trusted: bool) -> InFlight {
        let known = [Method::GET, Method::POST, Method::PUT, Method::DELETE, Method::HEAD];
        let method = known.iter().find(|known| *known == request.method());
        let path = bucket(request.uri().path());
        let labels = [
            method.map_or("other", Method::as_str),
            path,
            if is_trusted { "cluster" } else { "readwrite" },
            if LONG_RUNNING.contains(&path) { "true" } else { "false" },
        ];
        self.requests.with_label_values(&labels).inc();
        let running = self.running.with_label_values(&labels);
        running.inc();
        InFlight {
            running,
            seconds: self.seconds.with_label_values(&labels),
            begun: Instant::now(),
        }
    }
}

/// Returns the `path` label. Only known prefixes are used, so that clients cannot create new series.
fn bucket(path: &str) -> &'static str {
    let path = path.trim_matches('/');
    let is_below = |known: &str| {
        let rest = path.strip_prefix(known);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let known = PATHS.iter().filter(|known| is_below(known));
    known.max_by_key(|known| known.len()).copied().unwrap_or("other")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_paths_share_one_label() {
        for (path, expected) in [
            ("/exec/ns/p/c", "exec"),
            ("/metrics", "metrics"),
            ("/metrics/cadvisor", "metrics/cadvisor"),
            ("/executor", "other"),
            ("/", "other"),
        ] {
            assert_eq!(bucket(path), expected);
        }
        let request_metrics = RequestMetrics::new().unwrap();
        let counted = request_metrics.request(&Request::new(()), true);
        let running = |value: i64| {
            let gauge = request_metrics
                .running
                .with_label_values(&["GET", "other", "cluster", "false"]);
            assert_eq!(gauge.get(), value);
        };
        running(1);
        drop(counted);
        running(0);
    }
}
