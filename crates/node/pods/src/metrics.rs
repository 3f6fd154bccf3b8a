//! Kubelet metrics of the components that the member supplies: the API client, the serving certificate and the process.

use std::sync::Arc;
use std::time::Instant;

use engenho_host::process_metrics::Process;
use engenho_member::certificates::Certificates;
use engenho_member::os::OsClock;
use http::{Method, StatusCode};
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, PullingGauge, Registry};
use revoada_core::env::Clock;

/// Request count and latency of the API client, under client-go's metric names.
#[derive(Clone)]
pub(crate) struct ClientMetrics {
    requests: IntCounterVec,
    seconds: HistogramVec,
}

impl ClientMetrics {
    pub(crate) fn new() -> prometheus::Result<Self> {
        let requests = Opts::new(
            "rest_client_requests_total",
            "Number of API requests made by the kubelet, the Service proxy and DNS, by status code and method.",
        );
        let seconds = HistogramOpts::new(
            "rest_client_request_duration_seconds",
            "Latency of API requests until the response headers arrive, in seconds.",
        );
        Ok(Self {
            requests: IntCounterVec::new(requests, &["code", "method"])?,
            seconds: HistogramVec::new(seconds, &["verb"])?,
        })
    }

    /// Starts timing a request, and returns the function that records its result.
    pub(crate) fn begin(&self, method: Method) -> impl FnOnce(StatusCode) + use<> {
        let (metrics, began) = (self.clone(), Instant::now());
        move |code| {
            metrics
                .requests
                .with_label_values(&[code.as_str(), method.as_str()])
                .inc();
            metrics
                .seconds
                .with_label_values(&[method.as_str()])
                .observe(began.elapsed().as_secs_f64());
        }
    }
}

/// Counter that mirrors [`Certificates::failures`].
struct RenewalErrors(IntCounter, Arc<Certificates>);

impl Collector for RenewalErrors {
    fn desc(&self) -> Vec<&Desc> {
        self.0.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        self.0.inc_by(self.1.failures().saturating_sub(self.0.get()));
        self.0.collect()
    }
}

/// Registers these metrics with the kubelet's registry.
pub(crate) fn register(
    registry: &Registry,
    client: &ClientMetrics,
    certificates: &Arc<Certificates>,
) -> prometheus::Result<()> {
    let of_ttl = Arc::clone(certificates);
    let ttl = move || (of_ttl.serving_until_ms().unwrap_or(0) as f64 - OsClock.unix_ms() as f64) / 1e3;
    let errors = IntCounter::new(
        "kubelet_server_expiration_renew_errors",
        "Number of failed renewals of the serving certificate.",
    )?;
    registry.register(Box::new(PullingGauge::new(
        "kubelet_certificate_manager_server_ttl_seconds",
        "Remaining lifetime of the serving certificate, in seconds.",
        Box::new(ttl),
    )?))?;
    registry.register(Box::new(RenewalErrors(errors, Arc::clone(certificates))))?;
    registry.register(Box::new(client.requests.clone()))?;
    registry.register(Box::new(client.seconds.clone()))?;
    registry.register(Box::new(Process::new()?))
}
