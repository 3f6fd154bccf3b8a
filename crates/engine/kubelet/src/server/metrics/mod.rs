//! `/stats/summary` and the `/metrics` endpoints: resource usage of the node, pods and containers.

mod cadvisor;
mod family;
mod kubelet;
mod pressure;

use std::sync::Arc;

use engenho_features::Feature;
use http::{Response, StatusCode};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use prometheus::TextEncoder;
use prometheus::proto::MetricFamily;

use self::family::{Families, Family, Labels, complete};
use super::Inner;
use super::response::{Body, RequestError, json, text};
use super::route::Kind;
use crate::clock;
use crate::handle::KubeletHandle;
use crate::stats::{CpuStats, MemoryStats, Summary, SwapStats};

/// Name prefix of the metrics that `/metrics/probes` serves.
const PROBES: &str = "prober_";

/// Handles `/stats/summary`, with its `only_cpu_and_memory` parameter.
pub(super) async fn summary(kubelet: &KubeletHandle, query: &str) -> Result<Response<Body>, RequestError> {
    let summary = kubelet.statistics().await;
    let mut pairs = form_urlencoded::parse(query.as_bytes());
    if !pairs.any(|(name, value)| name == "only_cpu_and_memory" && value == "true") {
        return with_pressure(kubelet, summary, &["cpu", "memory", "io"]).await;
    }
    let mut cpu_and_memory = Summary::clone(&summary);
    let node = &mut cpu_and_memory.node;
    (node.network, node.fs, node.runtime, node.rlimit) = (None, None, None, None);
    for pod in &mut cpu_and_memory.pods {
        (pod.network, pod.ephemeral_storage, pod.process_stats) = (None, None, None);
        pod.volumes.clear();
        for container in &mut pod.containers {
            (container.rootfs, container.logs) = (None, None);
        }
    }
    with_pressure(kubelet, Arc::new(cpu_and_memory), &["cpu", "memory"]).await
}

async fn with_pressure(
    kubelet: &KubeletHandle,
    summary: Arc<Summary>,
    resources: &'static [&'static str],
) -> Result<Response<Body>, RequestError> {
    if !kubelet.settings().features.enabled(Feature::KubeletPSI) {
        return json(&*summary);
    }
    let kubelet = kubelet.clone();
    let added = tokio::task::spawn_blocking(move || pressure::add_to(&summary, &kubelet, resources)).await;
    json(&added.map_err(|error| RequestError::internal(error.to_string()))?)
}

impl Inner {
    /// Serves a metrics endpoint in the Prometheus text format.
    pub(super) async fn metrics(&self, kind: Kind) -> Result<Response<Body>, RequestError> {
        let families = match kind {
            Kind::Kubelet => {
                let own = [self.kubelet.metrics(), &self.request_metrics.registry];
                let all = own.into_iter().flat_map(|registry| registry.gather());
                let mut all: Vec<_> = all.filter(|family| !family.name().starts_with(PROBES)).collect();
                all.extend(kubelet::state(&self.kubelet, &*self.kubelet.statistics().await));
                all
            }
            Kind::Probes => {
                let all = self.kubelet.metrics().gather().into_iter();
                all.filter(|family| family.name().starts_with(PROBES)).collect()
            }
            Kind::Resource => {
                let summary = self.kubelet.statistics().await;
                [resource(&summary), swap(&summary)].concat()
            }
            Kind::Cadvisor => {
                let (kubelet, summary) = (self.kubelet.clone(), self.kubelet.statistics().await);
                let gathered = tokio::task::spawn_blocking(move || cadvisor::gather(&kubelet, &summary)).await;
                gathered.map_err(|error| RequestError::internal(error.to_string()))?
            }
            Kind::Slis => kubelet::health_checks(&self.kubelet),
        };
        let written = TextEncoder::new().encode_to_string(&families);
        let written = written.map_err(|error| RequestError::internal(error.to_string()))?;
        Ok(text(StatusCode::OK, written))
    }
}

fn cpu_seconds(cpu: Option<&CpuStats>) -> Option<f64> {
    cpu?.usage_core_nano_seconds.map(|ns| ns as f64 / 1e9)
}

fn number(value: Option<u64>) -> Option<f64> {
    value.map(|value| value as f64)
}

/// Returns seconds since the Unix epoch, or `None` for the zero time of a container that never started.
fn seconds(time: &Time) -> Option<f64> {
    let ms = clock::unix_ms(time);
    (ms > 0).then(|| ms as f64 / 1e3)
}

/// CPU and memory usage of a node, pod or container.
type Used<'s> = (Option<&'s CpuStats>, Option<&'s MemoryStats>);

fn put(cpu: &mut Family, memory: &mut Family, labels: Labels<'_>, (used_cpu, used_memory): Used<'_>) {
    cpu.add(labels, cpu_seconds(used_cpu), used_cpu.map(|cpu| &cpu.time));
    let working_set = used_memory.and_then(|memory| memory.working_set_bytes);
    memory.add(labels, number(working_set), used_memory.map(|memory| &memory.time));
}

fn resource(summary: &Summary) -> Vec<MetricFamily> {
    let mut node_cpu = Family::counter(
        "node_cpu_usage_seconds_total",
        "Cumulative CPU time of the node in core-seconds",
    );
    let mut node_memory = Family::gauge(
        "node_memory_working_set_bytes",
        "Memory working set of the node in bytes",
    );
    let mut started = Family::gauge(
        "container_start_time_seconds",
        "Start time of the container in seconds since the Unix epoch",
    );
    let mut cpu = Family::counter(
        "container_cpu_usage_seconds_total",
        "Cumulative CPU time of the container in core-seconds",
    );
    let mut memory = Family::gauge(
        "container_memory_working_set_bytes",
        "Memory working set of the container in bytes",
    );
    let mut pod_cpu = Family::counter(
        "pod_cpu_usage_seconds_total",
        "Cumulative CPU time of the pod in core-seconds",
    );
    let mut pod_memory = Family::gauge("pod_memory_working_set_bytes", "Memory working set of the pod in bytes");
    let node = &summary.node;
    put(
        &mut node_cpu,
        &mut node_memory,
        &[],
        (node.cpu.as_ref(), node.memory.as_ref()),
    );
    for pod in &summary.pods {
        let (name, namespace) = (pod.pod_ref.name.as_str(), pod.pod_ref.namespace.as_str());
        for container in &pod.containers {
            let labels = [
                ("container", container.name.as_str()),
                ("namespace", namespace),
                ("pod", name),
            ];
            started.add(&labels, seconds(&container.start_time), None);
            let used = (container.cpu.as_ref(), container.memory.as_ref());
            put(&mut cpu, &mut memory, &labels, used);
        }
        let labels = [("namespace", namespace), ("pod", name)];
        let used = (pod.cpu.as_ref(), pod.memory.as_ref());
        put(&mut pod_cpu, &mut pod_memory, &labels, used);
    }
    let mut problems = Family::gauge("resource_scrape_error", "1 if collecting resource metrics failed");
    problems.add(&[], Some(0.0), None);
    complete([
        started,
        cpu,
        memory,
        node_cpu,
        node_memory,
        pod_cpu,
        pod_memory,
        problems,
    ])
}

fn swap(summary: &Summary) -> Vec<MetricFamily> {
    let mut families = Families::default();
    let mut add = |metric, labels: Labels<'_>, swap: Option<&SwapStats>, value: fn(&SwapStats) -> Option<u64>| {
        families.add(
            metric,
            labels,
            number(swap.and_then(value)),
            swap.map(|swap| &swap.time),
        );
    };
    let usage = |swap: &SwapStats| Some(swap.swap_usage_bytes);
    let limit = |swap: &SwapStats| Some(swap.swap_available_bytes?.saturating_add(swap.swap_usage_bytes));
    let metric = ("node_swap_usage_bytes", "Swap usage of the node in bytes");
    add(metric, &[], summary.node.swap.as_ref(), usage);
    for pod in &summary.pods {
        let namespace = ("namespace", pod.pod_ref.namespace.as_str());
        let name = ("pod", pod.pod_ref.name.as_str());
        let metric = ("pod_swap_usage_bytes", "Swap usage of the pod in bytes");
        add(metric, &[namespace, name], pod.swap.as_ref(), usage);
        for container in &pod.containers {
            let labels = [("container", container.name.as_str()), namespace, name];
            let metric = ("container_swap_usage_bytes", "Swap usage of the container in bytes");
            add(metric, &labels, container.swap.as_ref(), usage);
            let metric = ("container_swap_limit_bytes", "Swap limit of the container in bytes");
            add(metric, &labels, container.swap.as_ref(), limit);
        }
    }
    families.complete()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::{ContainerStats, NodeStats, PodReference, PodStats};

    #[test]
    fn resource_metrics_use_upstream_names_and_labels() {
        let time = clock::time(1_000_500);
        let cpu = Some(CpuStats {
            time: time.clone(),
            usage_nano_cores: None,
            usage_core_nano_seconds: Some(1_500_000_000),
        });
        let node = NodeStats {
            node_name: "n1".to_owned(),
            start_time: time.clone(),
            cpu: cpu.clone(),
            memory: None,
            swap: None,
            network: None,
            fs: None,
            runtime: None,
            rlimit: None,
        };
        let pod = PodStats {
            pod_ref: PodReference {
                name: "p".to_owned(),
                namespace: "n".to_owned(),
                uid: "u".to_owned(),
            },
            start_time: time.clone(),
            containers: vec![ContainerStats {
                name: "c".to_owned(),
                start_time: time.clone(),
                cpu,
                memory: None,
                swap: Some(SwapStats {
                    time,
                    swap_available_bytes: Some(5),
                    swap_usage_bytes: 3,
                }),
                rootfs: None,
                logs: None,
            }],
            cpu: None,
            memory: None,
            swap: None,
            network: None,
            volumes: Vec::new(),
            ephemeral_storage: None,
            process_stats: None,
        };
        let summary = Summary { node, pods: vec![pod] };
        let families = [resource(&summary), swap(&summary)].concat();
        let text = TextEncoder::new().encode_to_string(&families).unwrap();
        for line in [
            "container_swap_limit_bytes{container=\"c\",namespace=\"n\",pod=\"p\"} 8 1000500",
            "container_cpu_usage_seconds_total{container=\"c\",namespace=\"n\",pod=\"p\"} 1.5 1000500",
            "container_start_time_seconds{container=\"c\",namespace=\"n\",pod=\"p\"} 1000.5",
            "node_cpu_usage_seconds_total 1.5 1000500",
            "resource_scrape_error 0",
        ] {
            assert!(text.lines().any(|own| own == line), "{line:?} in {text}");
        }
        // Unknown values are omitted.
        assert!(!text.contains("memory"), "{text}");
    }
}
