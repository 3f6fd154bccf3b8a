//! Kubelet metrics about the parts that the member supplies: its API client, its certificate and its process.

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

/// Counts and times API requests, under client-go's names.
#[derive(Clone)]
pub struct ClientMetrics {
    requests: IntCounterVec,
    seconds: HistogramVec,
}

impl ClientMetrics {
    pub fn new() -> prometheus::Result<Self> {
        let requests = Opts::new(
            "rest_client_requests_total",
            "API requests of the kubelet, the proxy and DNS",
        );
        let seconds = HistogramOpts::new("rest_client_request_duration_seconds", "Time until the response began");
        Ok(Self {
            requests: IntCounterVec::new(requests, &["code", "method"])?,
            seconds: HistogramVec::new(seconds, &["verb"])?,
        })
    }

    /// Returns the function that records the end of a request.
    pub fn begin(&self, method: Method) -> impl FnOnce(StatusCode) + use<> {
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

/// Mirrors [`Certificates::failures`].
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

/// Adds them to the kubelet's registry.
pub fn register(
    registry: &Registry,
    client: &ClientMetrics,
    certificates: &Arc<Certificates>,
) -> prometheus::Result<()> {
    let of_ttl = Arc::clone(certificates);
    let ttl = move || (of_ttl.serving_until_ms().unwrap_or(0) as f64 - OsClock.unix_ms() as f64) / 1e3;
    let name = "kubelet_certificate_manager_server_ttl_seconds";
    let errors = IntCounter::new(
        "kubelet_server_expiration_renew_errors",
        "Failed renewals of the serving certificate",
    )?;
    registry.register(Box::new(PullingGauge::new(
        name,
        "Remaining lifetime of the serving certificate",
        Box::new(ttl),
    )?))?;
    registry.register(Box::new(RenewalErrors(errors, Arc::clone(certificates))))?;
    registry.register(Box::new(client.requests.clone()))?;
    registry.register(Box::new(client.seconds.clone()))?;
    registry.register(Box::new(Process::new()?))
}
