//! OpenTelemetry tracing: exports engenho's spans to a collector over OTLP/HTTP with protobuf encoding.
//!
//! Spans wait in a bounded queue and a separate thread sends them. When the collector is slow or unreachable, spans are
//! dropped, and the code that emits them never blocks.

mod endpoint;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use engenho_http::Trust;
use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::{Protocol, WithExportConfig as _, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider, SpanData, SpanExporter,
};
use parking_lot::Mutex;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Layer, Registry};

pub use self::endpoint::Endpoint;

/// Target of the exported spans: `request`, `reconcile`, `pod_start` and `role_transition`. Their level is DEBUG.
pub const SPAN_TARGET: &str = "engenho::trace";

/// Maximum number of spans that wait for export. Further spans are dropped.
const QUEUE_SPANS_MAX: usize = 4096;
/// Maximum number of spans in one request to the collector.
const BATCH_SPANS_MAX: usize = 512;
/// Interval between exports of a batch that is not full.
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one request to the collector. No retry starts later than this after the first attempt.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time to flush the queue at shutdown.
const FLUSH_DEADLINE: Duration = Duration::from_secs(1);
/// Minimum interval between warnings about failed exports.
const WARNING_INTERVAL: Duration = Duration::from_secs(300);

/// Settings of an [`Exporter`].
pub struct Options {
    /// The collector.
    pub endpoint: Endpoint,
    /// Fraction of traces that are exported, from 0 to 1.
    pub sample_ratio: f64,
    /// The member's name, exported as `service.instance.id`.
    pub instance: String,
}

/// A running span exporter. Dropping it flushes the queue, which blocks for up to one second.
pub struct Exporter {
    provider: SdkTracerProvider,
}

impl Exporter {
    /// Starts the export thread without contacting the collector. Must not be called from an async runtime.
    pub fn start(options: Options) -> Result<Self> {
        // The variable may be meant for another program, so it must not keep a member from starting.
        let (trust, ca_error) = match trust() {
            Ok(trust) => (trust, None),
            Err(error) => (Trust::HostAnd(Vec::new()), Some(error.to_string())),
        };
        let mut http = engenho_http::Options::new(trust);
        http.timeout = Some(EXPORT_TIMEOUT);
        let otlp = opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_http_client(http.blocking_client().context("failed to create an HTTP client")?)
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(options.endpoint.to_string())
            .with_timeout(EXPORT_TIMEOUT)
            .build()?;
        let exporter = WarnOnFailure {
            otlp,
            endpoint: options.endpoint,
            ca_error,
            warned_at: Mutex::new(None),
        };
        let batching = BatchConfigBuilder::default()
            .with_max_queue_size(QUEUE_SPANS_MAX)
            .with_max_export_batch_size(BATCH_SPANS_MAX)
            .with_scheduled_delay(EXPORT_INTERVAL)
            .build();
        let resource = Resource::builder()
            .with_service_name("engenho")
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attribute(KeyValue::new("service.instance.id", options.instance))
            .build();
        let provider = SdkTracerProvider::builder()
            .with_span_processor(BatchSpanProcessor::new(exporter, batching))
            .with_sampler(Sampler::parent_based(Sampler::TraceIdRatioBased(options.sample_ratio)))
            .with_resource(resource)
            .build();
        Ok(Self { provider })
    }

    /// Returns the layer that feeds this exporter. It has its own filter, which accepts only [`SPAN_TARGET`].
    pub fn layer(&self) -> Box<dyn Layer<Registry> + Send + Sync> {
        let layer = tracing_opentelemetry::layer::<Registry>()
            .with_tracer(self.provider.tracer("engenho"))
            .with_location(false)
            .with_threads(false)
            .with_target(false);
        Box::new(layer.with_filter(Targets::new().with_target(SPAN_TARGET, Level::DEBUG)))
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        if let Err(error) = self.provider.shutdown_with_timeout(FLUSH_DEADLINE) {
            tracing::debug!(%error, "failed to flush spans at shutdown");
        }
    }
}

/// Returns the host's CAs, and those in the file that OpenTelemetry's variables name.
fn trust() -> Result<Trust, engenho_http::Error> {
    let variables = [
        "OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE",
        "OTEL_EXPORTER_OTLP_CERTIFICATE",
    ];
    let file = variables
        .into_iter()
        .filter_map(std::env::var_os)
        .find(|path| !path.is_empty());
    Trust::host_and_file(file.as_deref().map(Path::new))
}

/// Logs failed exports at a limited rate. The SDK's own logging is compiled out, because it reports every batch.
#[derive(Debug)]
struct WarnOnFailure {
    otlp: opentelemetry_otlp::SpanExporter,
    endpoint: Endpoint,
    /// Why the CA file is not used. Logging has not started when it is read.
    ca_error: Option<String>,
    warned_at: Mutex<Option<Instant>>,
}

impl SpanExporter for WarnOnFailure {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let result = self.otlp.export(batch).await;
        if let Err(error) = &result {
            let mut warned_at = self.warned_at.lock();
            if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                *warned_at = Some(Instant::now());
                tracing::warn!(
                    endpoint = %self.endpoint,
                    %error,
                    ca_error = self.ca_error.as_deref(),
                    "failed to export spans; check --otlp-endpoint, which must be an OTLP/HTTP receiver (usually port 4318)"
                );
            }
        }
        result
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}
