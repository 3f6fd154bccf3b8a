//! Prometheus metrics of the kubelet, under upstream's names.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{ContainerState, PodStatus};
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};

/// Buckets for the time from first seeing a pod until it is running, in seconds.
const START_SECONDS: [f64; 13] = [0.1, 0.25, 0.5, 1.0, 2.0, 3.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 600.0];
const RELIST_SECONDS: [f64; 8] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 1.0, 5.0];
/// Buckets for calls to the runtime, to storage drivers, and for pod workers.
const OPERATION_SECONDS: [f64; 14] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 120.0, 600.0,
];

/// The kubelet's metrics and their registry.
pub(crate) struct Metrics {
    pub registry: Registry,
    pub running_pods: IntGauge,
    pub running_containers: IntGaugeVec,
    pub started_pods: IntCounter,
    pub failed_sandboxes: IntCounter,
    pub started_containers: IntCounterVec,
    pub failed_containers: IntCounterVec,
    pub start_seconds: Histogram,
    pub relist_seconds: Histogram,
    pub relist_interval: Histogram,
    pub evictions: IntCounterVec,
    pub worker_seconds: HistogramVec,
    pub cgroup_seconds: HistogramVec,
    runtime_operations: IntCounterVec,
    runtime_errors: IntCounterVec,
    runtime_seconds: HistogramVec,
    storage_errors: IntCounterVec,
    storage_seconds: HistogramVec,
    probes: IntCounterVec,
    terminated_containers: IntCounterVec,
}

impl Metrics {
    /// Registers all metrics.
    ///
    /// # Errors
    /// A name is registered twice.
    pub(crate) fn new() -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        let registrar = Registrar(&registry);
        let seconds = |name: &str, help: &str, buckets: &[f64]| {
            let histogram = Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets.to_vec()))?;
            registrar.0.register(Box::new(histogram.clone()))?;
            Ok::<_, prometheus::Error>(histogram)
        };
        let running_pods = IntGauge::new("kubelet_running_pods", "Number of pods with a ready sandbox")?;
        registry.register(Box::new(running_pods.clone()))?;
        let running_containers = IntGaugeVec::new(
            Opts::new("kubelet_running_containers", "Number of containers by state"),
            &["container_state"],
        )?;
        registry.register(Box::new(running_containers.clone()))?;
        Ok(Self {
            running_pods,
            running_containers,
            started_pods: registrar.counter(
                "kubelet_started_pods_total",
                "Number of attempts to create a pod sandbox",
            )?,
            failed_sandboxes: registrar.counter(
                "kubelet_started_pods_errors_total",
                "Number of failed attempts to create a pod sandbox",
            )?,
            started_containers: registrar.counters(
                "kubelet_started_containers_total",
                "Number of attempts to start a container",
                &["container_type"],
            )?,
            failed_containers: registrar.counters(
                "kubelet_started_containers_errors_total",
                "Number of failed attempts to start a container",
                &["container_type", "code"],
            )?,
            terminated_containers: registrar.counters(
                "kubelet_terminated_containers_total",
                "Number of container terminations",
                &["container_type", "exit_code", "reason"],
            )?,
            start_seconds: seconds(
                "kubelet_pod_start_duration_seconds",
                "Time from the kubelet first seeing a pod until the pod is running",
                &START_SECONDS,
            )?,
            relist_seconds: seconds(
                "kubelet_pleg_relist_duration_seconds",
                "Duration of a PLEG relist",
                &RELIST_SECONDS,
            )?,
            relist_interval: seconds(
                "kubelet_pleg_relist_interval_seconds",
                "Interval between PLEG relists",
                &OPERATION_SECONDS,
            )?,
            worker_seconds: registrar.operations(
                "kubelet_pod_worker_duration_seconds",
                "Duration of one sync of a pod",
                &["operation_type"],
            )?,
            cgroup_seconds: registrar.operations(
                "kubelet_cgroup_manager_duration_seconds",
                "Duration of operations on pod cgroups",
                &["operation_type"],
            )?,
            runtime_operations: registrar.counters(
                "kubelet_runtime_operations_total",
                "Number of container runtime calls",
                &["operation_type"],
            )?,
            runtime_errors: registrar.counters(
                "kubelet_runtime_operations_errors_total",
                "Number of failed container runtime calls",
                &["operation_type"],
            )?,
            runtime_seconds: registrar.operations(
                "kubelet_runtime_operations_duration_seconds",
                "Duration of calls to the container runtime",
                &["operation_type"],
            )?,
            storage_errors: registrar.counters(
                "storage_operation_errors_total",
                "Number of failed attempts to mount or unmount the volumes of a pod",
                &["operation_name"],
            )?,
            storage_seconds: registrar.operations(
                "storage_operation_duration_seconds",
                "Time to mount or unmount the volumes of a pod",
                &["operation_name", "status"],
            )?,
            evictions: registrar.counters(
                "kubelet_evictions",
                "Number of pod evictions by eviction signal",
                &["eviction_signal"],
            )?,
            probes: registrar.counters(
                "prober_probe_total",
                "Number of probes by type and result",
                &["probe_type", "result"],
            )?,
            registry,
        })
    }

    /// Counts the containers that are terminated in a pod's `new` status, unless `old` already reports that exit.
    pub(crate) fn count_terminations(&self, old: &PodStatus, new: &PodStatus) {
        for (kind, old, new) in [
            (
                "init_container",
                &old.init_container_statuses,
                &new.init_container_statuses,
            ),
            ("container", &old.container_statuses, &new.container_statuses),
            (
                "ephemeral_container",
                &old.ephemeral_container_statuses,
                &new.ephemeral_container_statuses,
            ),
        ] {
            for status in new.iter().flatten() {
                let Some(exit) = status.state.as_ref().and_then(|state| state.terminated.as_ref()) else {
                    continue;
                };
                let has_exit = |state: &Option<ContainerState>| {
                    let known = state.as_ref().and_then(|state| state.terminated.as_ref());
                    known.is_some_and(|known| known.container_id == exit.container_id)
                };
                let before = old.iter().flatten().find(|before| before.name == status.name);
                if before.is_some_and(|before| has_exit(&before.state) || has_exit(&before.last_state)) {
                    continue;
                }
                let code = exit.exit_code.to_string();
                let labels = [kind, code.as_str(), exit.reason.as_deref().unwrap_or_default()];
                self.terminated_containers.with_label_values(&labels).inc();
            }
        }
    }

    /// Counts one probe result.
    pub(crate) fn probed(&self, kind: &str, is_success: Option<bool>) {
        let result = match is_success {
            Some(true) => "successful",
            Some(false) => "failed",
            None => "unknown",
        };
        self.probes.with_label_values(&[kind, result]).inc();
    }

    /// Records a call to the container runtime.
    pub(crate) fn runtime_called(&self, operation: &str, began: Instant, is_ok: bool) {
        self.runtime_operations.with_label_values(&[operation]).inc();
        self.runtime_errors
            .with_label_values(&[operation])
            .inc_by(u64::from(!is_ok));
        let seconds = self.runtime_seconds.with_label_values(&[operation]);
        seconds.observe(began.elapsed().as_secs_f64());
    }

    /// Records an attempt to mount or unmount the volumes of a pod.
    pub(crate) fn storage_called(&self, operation: &str, began: Instant, is_ok: bool) {
        self.storage_errors
            .with_label_values(&[operation])
            .inc_by(u64::from(!is_ok));
        let status = if is_ok { "success" } else { "fail-unknown" };
        let seconds = self.storage_seconds.with_label_values(&[operation, status]);
        seconds.observe(began.elapsed().as_secs_f64());
    }

    /// Records a pod's start latency.
    pub(crate) fn started_in(&self, time: Duration) {
        self.start_seconds.observe(time.as_secs_f64());
    }
}

struct Registrar<'r>(&'r Registry);

impl Registrar<'_> {
    fn operations(&self, name: &str, help: &str, labels: &[&str]) -> Result<HistogramVec, prometheus::Error> {
        let histograms = HistogramVec::new(HistogramOpts::new(name, help).buckets(OPERATION_SECONDS.into()), labels)?;
        self.0.register(Box::new(histograms.clone()))?;
        Ok(histograms)
    }

    fn counter(&self, name: &str, help: &str) -> Result<IntCounter, prometheus::Error> {
        let counter = IntCounter::new(name, help)?;
        self.0.register(Box::new(counter.clone()))?;
        Ok(counter)
    }

    fn counters(&self, name: &str, help: &str, labels: &[&str]) -> Result<IntCounterVec, prometheus::Error> {
        let counters = IntCounterVec::new(Opts::new(name, help), labels)?;
        self.0.register(Box::new(counters.clone()))?;
        Ok(counters)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_container_exit_is_counted_once() {
        let metrics = Metrics::new().unwrap();
        let counter = metrics
            .terminated_containers
            .with_label_values(&["container", "139", "Error"]);
        let exit = |id: &str| json!({"terminated": {"containerID": id, "exitCode": 139, "reason": "Error"}});
        let mut old = PodStatus::default();
        for (state, last_state, count) in [
            (json!({"running": {}}), json!({}), 0),
            (exit("a"), json!({}), 1),
            (exit("a"), json!({}), 1),
            (exit("b"), exit("a"), 2),
            (json!({"waiting": {}}), exit("b"), 2),
            (exit("b"), exit("a"), 2),
        ] {
            let status = json!({"containerStatuses": [{"name": "c", "state": state, "lastState": last_state}]});
            let new: PodStatus = serde_json::from_value(status).unwrap();
            metrics.count_terminations(&old, &new);
            assert_eq!(counter.get(), count);
            old = new;
        }
    }
}
