//! Metrics of the gateway's data plane, by route.

use engenho_traffic::{DURATION_BOUNDS_MS, RouteStats};
use prometheus::proto::{Metric, MetricType};

use super::families::{Families, histogram, labels, sample};

pub(super) fn collect(out: &mut Families, routes: &[RouteStats]) {
    let responses = routes.iter().flat_map(|stats| {
        let classes = stats.responses.iter().zip(1..).filter(|(count, _)| **count > 0);
        classes.map(|(count, class)| counter(*count, &[("code", &format!("{class}xx")), ("route", &stats.route)]))
    });
    out.push(
        "engenho_gateway_requests_total",
        "HTTP and gRPC requests by route and class of status code. The route is empty if none matched.",
        MetricType::COUNTER,
        responses.collect(),
    );
    out.push(
        "engenho_gateway_request_duration_seconds",
        "Time from a request's headers until those of its response, by route.",
        MetricType::HISTOGRAM,
        routes
            .iter()
            .filter(|stats| stats.connections == 0)
            .map(durations)
            .collect(),
    );
    let relayed = routes.iter().filter(|stats| stats.connections > 0);
    out.push(
        "engenho_gateway_connections_total",
        "TLS and TCP connections and UDP flows, by route.",
        MetricType::COUNTER,
        relayed
            .map(|stats| counter(stats.connections, &[("route", &stats.route)]))
            .collect(),
    );
}

fn counter(count: u64, pairs: &[(&str, &str)]) -> Metric {
    let mut metric = sample(MetricType::COUNTER, count as f64);
    metric.set_label(labels(pairs));
    metric
}

fn durations(stats: &RouteStats) -> Metric {
    let sum_s = stats.duration_us as f64 / 1e6;
    histogram(&DURATION_BOUNDS_MS, &stats.durations, sum_s, &[("route", &stats.route)])
}
