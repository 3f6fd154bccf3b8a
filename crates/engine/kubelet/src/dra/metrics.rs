//! The kubelet's DRA metrics, under upstream's names.

use std::collections::BTreeMap;
use std::time::Duration;

use prometheus::{GaugeVec, HistogramOpts, HistogramVec, Opts, Registry};

pub(super) struct Metrics {
    operations: HistogramVec,
    calls: HistogramVec,
    in_use: GaugeVec,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        // 15 buckets from 0.1 to 40 seconds.
        let buckets = prometheus::exponential_buckets(0.1, 400_f64.powf(1.0 / 14.0), 15)?;
        let seconds = |name: &str, help: &str, labels: &[&str]| {
            HistogramVec::new(HistogramOpts::new(name, help).buckets(buckets.clone()), labels)
        };
        let metrics = Self {
            operations: seconds(
                "dra_operations_duration_seconds",
                "Time to prepare or unprepare all ResourceClaims of a pod",
                &["operation_name", "is_error"],
            )?,
            calls: seconds(
                "dra_grpc_operations_duration_seconds",
                "Duration of gRPC calls to DRA drivers",
                &["driver_name", "method_name", "grpc_status_code"],
            )?,
            in_use: GaugeVec::new(
                Opts::new(
                    "dra_resource_claims_in_use",
                    "ResourceClaims in use on the node; <any> counts all drivers",
                ),
                &["driver_name"],
            )?,
        };
        registry.register(Box::new(metrics.operations.clone()))?;
        registry.register(Box::new(metrics.calls.clone()))?;
        registry.register(Box::new(metrics.in_use.clone()))?;
        Ok(metrics)
    }

    pub(crate) fn observe_operation(&self, operation: &str, is_error: bool, duration: Duration) {
        let labels = [operation, if is_error { "true" } else { "false" }];
        self.operations
            .with_label_values(&labels)
            .observe(duration.as_secs_f64());
    }

    pub(crate) fn observe_call(&self, driver: &str, method: &str, code: &str, duration: Duration) {
        self.calls
            .with_label_values(&[driver, method, code])
            .observe(duration.as_secs_f64());
    }

    /// Replaces all series, so that drivers without claims disappear.
    pub(crate) fn set_in_use(&self, counts: &BTreeMap<String, usize>) {
        self.in_use.reset();
        for (driver, count) in counts {
            self.in_use.with_label_values(&[driver.as_str()]).set(*count as f64);
        }
    }
}
