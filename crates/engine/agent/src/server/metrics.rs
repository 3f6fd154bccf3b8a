//! `/stats/summary` and `/metrics`: what the machine, its pods and containers use.

use engenho_podspec::cgroups::pod_cgroup;
use http::{Response, StatusCode};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use prometheus::TextEncoder;
use prometheus::proto::{Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};

use super::answer::{Body, Problem, json, text};
use super::route::Kind;
use super::{Inner, uid_of};
use crate::clock;
use crate::handle::AgentHandle;
use crate::stats::{ContainerStats, CpuStats, MemoryStats, PodStats, Summary};

/// Families that have a path of their own.
const PROBES: &str = "prober_";

/// The whole summary, or only processors and memory.
pub(super) async fn summary(agent: &AgentHandle, query: &str) -> Result<Response<Body>, Problem> {
    let summary = agent.statistics().await;
    let mut pairs = form_urlencoded::parse(query.as_bytes());
    if !pairs.any(|(name, value)| name == "only_cpu_and_memory" && value == "true") {
        return json(&*summary);
    }
    let mut little = Summary::clone(&summary);
    let node = &mut little.node;
    (node.network, node.fs, node.runtime, node.rlimit) = (None, None, None, None);
    for pod in &mut little.pods {
        (pod.network, pod.ephemeral_storage, pod.process_stats) = (None, None, None);
        pod.volumes.clear();
        for container in &mut pod.containers {
            (container.rootfs, container.logs) = (None, None);
        }
    }
    json(&little)
}

impl Inner {
    /// Counters in the text format of Prometheus.
    pub(super) async fn metrics(&self, kind: Kind) -> Result<Response<Body>, Problem> {
        let families = match kind {
            Kind::Agent => {
                let own = [self.agent.metrics(), &self.counters.registry];
                let all = own.into_iter().flat_map(|registry| registry.gather());
                all.filter(|family| !family.name().starts_with(PROBES)).collect()
            }
            Kind::Probes => {
                let all = self.agent.metrics().gather().into_iter();
                all.filter(|family| family.name().starts_with(PROBES)).collect()
            }
            Kind::Resource => resource(&*self.agent.statistics().await),
            Kind::Cadvisor => cadvisor(&self.agent, &*self.agent.statistics().await),
        };
        let written = TextEncoder::new().encode_to_string(&families);
        let written = written.map_err(|error| Problem::internal(error.to_string()))?;
        Ok(text(StatusCode::OK, written))
    }
}

/// Labels and their values.
type Labels<'l> = &'l [(&'l str, &'l str)];

/// A metric with all its values.
struct Family {
    family: MetricFamily,
    is_counter: bool,
    values: Vec<Metric>,
}

impl Family {
    fn new(is_counter: bool, name: &str, help: &str) -> Self {
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(if is_counter {
            MetricType::COUNTER
        } else {
            MetricType::GAUGE
        });
        Self {
            family,
            is_counter,
            values: Vec::new(),
        }
    }

    fn gauge(name: &str, help: &str) -> Self {
        Self::new(false, name, help)
    }

    fn counter(name: &str, help: &str) -> Self {
        Self::new(true, name, help)
    }

    /// Adds a value if it is known, with the time when it was.
    fn add(&mut self, labels: Labels<'_>, value: Option<f64>, time: Option<&Time>) {
        let Some(value) = value else { return };
        let mut metric = Metric::default();
        let labels = labels.iter().map(|(name, value)| {
            let mut label = LabelPair::default();
            label.set_name((*name).to_owned());
            label.set_value((*value).to_owned());
            label
        });
        metric.set_label(labels.collect());
        if self.is_counter {
            let mut counter = Counter::default();
            counter.set_value(value);
            metric.set_counter(counter);
        } else {
            let mut gauge = Gauge::default();
            gauge.set_value(value);
            metric.set_gauge(gauge);
        }
        if let Some(time) = time {
            metric.set_timestamp_ms(time.0.as_millisecond());
        }
        self.values.push(metric);
    }
}

/// Those that have values.
fn complete(families: impl IntoIterator<Item = Family>) -> Vec<MetricFamily> {
    let known = families.into_iter().filter(|family| !family.values.is_empty());
    let complete = known.map(|mut family| {
        family.family.set_metric(family.values);
        family.family
    });
    complete.collect()
}

fn cpu_seconds(cpu: Option<&CpuStats>) -> Option<f64> {
    cpu?.usage_core_nano_seconds.map(|ns| ns as f64 / 1e9)
}

fn number(value: Option<u64>) -> Option<f64> {
    value.map(|value| value as f64)
}

/// Seconds since the Unix epoch; `None` of what was never started.
fn seconds(time: &Time) -> Option<f64> {
    let ms = clock::unix_ms(time);
    (ms > 0).then(|| ms as f64 / 1e3)
}

/// Processors and memory that something uses.
type Used<'s> = (Option<&'s CpuStats>, Option<&'s MemoryStats>);

fn put(cpu: &mut Family, memory: &mut Family, labels: Labels<'_>, (used_cpu, used_memory): Used<'_>) {
    cpu.add(labels, cpu_seconds(used_cpu), used_cpu.map(|cpu| &cpu.time));
    let working_set = used_memory.and_then(|memory| memory.working_set_bytes);
    memory.add(labels, number(working_set), used_memory.map(|memory| &memory.time));
}

fn resource(summary: &Summary) -> Vec<MetricFamily> {
    let mut node_cpu = Family::counter(
        "node_cpu_usage_seconds_total",
        "Processor time of the machine in core-seconds",
    );
    let mut node_memory = Family::gauge("node_memory_working_set_bytes", "Working set of the machine");
    let mut started = Family::gauge(
        "container_start_time_seconds",
        "When a container was started, since the Unix epoch",
    );
    let mut cpu = Family::counter(
        "container_cpu_usage_seconds_total",
        "Processor time of a container in core-seconds",
    );
    let mut memory = Family::gauge("container_memory_working_set_bytes", "Working set of a container");
    let mut pod_cpu = Family::counter("pod_cpu_usage_seconds_total", "Processor time of a pod in core-seconds");
    let mut pod_memory = Family::gauge("pod_memory_working_set_bytes", "Working set of a pod");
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
    let mut problems = Family::gauge("resource_scrape_error", "1 if the figures could not be gathered");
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

/// The figures that cAdvisor has and this agent knows, in its names and labels.
struct Cadvisor {
    cpu: Family,
    usage: Family,
    working_set: Family,
    rss: Family,
    faults: Family,
    started: Family,
    disk: Family,
    processes: Family,
    traffic: [Family; 4],
}

impl Cadvisor {
    fn new() -> Self {
        Self {
            cpu: Family::counter(
                "container_cpu_usage_seconds_total",
                "Processor time that was used, in core-seconds",
            ),
            usage: Family::gauge("container_memory_usage_bytes", "Memory with caches"),
            working_set: Family::gauge("container_memory_working_set_bytes", "Working set"),
            rss: Family::gauge("container_memory_rss", "Anonymous memory"),
            faults: Family::counter("container_memory_failures_total", "Page faults"),
            started: Family::gauge(
                "container_start_time_seconds",
                "When a container was started, since the Unix epoch",
            ),
            disk: Family::gauge("container_fs_usage_bytes", "Size of the writable layer"),
            processes: Family::gauge("container_processes", "Number of processes"),
            traffic: [
                Family::counter("container_network_receive_bytes_total", "Bytes that were received"),
                Family::counter(
                    "container_network_receive_errors_total",
                    "Packets that could not be received",
                ),
                Family::counter("container_network_transmit_bytes_total", "Bytes that were sent"),
                Family::counter(
                    "container_network_transmit_errors_total",
                    "Packets that could not be sent",
                ),
            ],
        }
    }

    /// Processors and memory of the machine, a pod or a container.
    fn add(&mut self, labels: Labels<'_>, (cpu, memory): Used<'_>) {
        let of_cpu = [labels, &[("cpu", "total")]].concat();
        self.cpu.add(&of_cpu, cpu_seconds(cpu), cpu.map(|cpu| &cpu.time));
        let Some(memory) = memory else { return };
        let time = Some(&memory.time);
        self.usage.add(labels, number(memory.usage_bytes), time);
        self.working_set.add(labels, number(memory.working_set_bytes), time);
        self.rss.add(labels, number(memory.rss_bytes), time);
        let faults = [
            ("pgfault", memory.page_faults),
            ("pgmajfault", memory.major_page_faults),
        ];
        for (kind, count) in faults {
            let labels = [labels, &[("failure_type", kind), ("scope", "container")]].concat();
            self.faults.add(&labels, number(count), time);
        }
    }

    fn container(&mut self, labels: Labels<'_>, stats: &ContainerStats) {
        self.add(labels, (stats.cpu.as_ref(), stats.memory.as_ref()));
        self.started.add(labels, seconds(&stats.start_time), None);
        let disk = stats.rootfs.as_ref();
        self.disk.add(
            labels,
            number(disk.and_then(|disk| disk.used_bytes)),
            disk.map(|disk| &disk.time),
        );
    }

    fn pod(&mut self, labels: Labels<'_>, stats: &PodStats) {
        self.add(labels, (stats.cpu.as_ref(), stats.memory.as_ref()));
        let processes = stats.process_stats.as_ref().map(|stats| stats.process_count);
        self.processes.add(labels, number(processes), None);
        let Some(network) = &stats.network else { return };
        for interface in &network.interfaces {
            let labels = [labels, &[("interface", interface.name.as_str())]].concat();
            let values = [
                interface.rx_bytes,
                interface.rx_errors,
                interface.tx_bytes,
                interface.tx_errors,
            ];
            for (family, value) in self.traffic.iter_mut().zip(values) {
                family.add(&labels, number(value), Some(&network.time));
            }
        }
    }
}

fn labels<'l>(
    id: &'l str,
    name: &'l str,
    image: &'l str,
    container: &'l str,
    namespace: &'l str,
    pod: &'l str,
) -> [(&'l str, &'l str); 6] {
    [
        ("container", container),
        ("id", id),
        ("image", image),
        ("name", name),
        ("namespace", namespace),
        ("pod", pod),
    ]
}

fn cadvisor(agent: &AgentHandle, summary: &Summary) -> Vec<MetricFamily> {
    let settings = agent.pods.shared().settings();
    let mut cores = Family::gauge("machine_cpu_cores", "Number of processors");
    let mut memory = Family::gauge("machine_memory_bytes", "Memory of the machine");
    for (family, resource) in [(&mut cores, "cpu"), (&mut memory, "memory")] {
        let amount = settings.capacity.get(resource);
        family.add(&[], amount.map(|amount| amount.value() as f64), None);
    }
    let mut all = Cadvisor::new();
    let node = &summary.node;
    let whole = labels("/", "", "", "", "", "");
    all.add(&whole, (node.cpu.as_ref(), node.memory.as_ref()));
    let views = agent.pods();
    for stats in &summary.pods {
        let Some(view) = views.iter().find(|view| uid_of(&view.pod) == stats.pod_ref.uid) else {
            continue;
        };
        let group = pod_cgroup(&view.pod, &settings);
        let (pod, namespace) = (stats.pod_ref.name.as_str(), stats.pod_ref.namespace.as_str());
        all.pod(&labels(&group, "", "", "", namespace, pod), stats);
        for container in &stats.containers {
            let run = view.containers.iter().find(|run| run.name == container.name);
            let Some(run) = run else { continue };
            let id = format!("{group}/{}", run.id);
            let wanted = crate::pods::container(&view.pod, &run.name);
            let image = wanted.and_then(|container| container.image.clone()).unwrap_or_default();
            let own = labels(&id, &run.id, &image, &run.name, namespace, pod);
            all.container(&own, container);
        }
    }
    let Cadvisor {
        cpu,
        usage,
        working_set,
        rss,
        faults,
        started,
        disk,
        processes,
        traffic,
    } = all;
    let of_containers = [cpu, usage, working_set, rss, faults, started, disk, processes];
    complete(of_containers.into_iter().chain(traffic).chain([cores, memory]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::{NodeStats, PodReference};

    #[test]
    fn figures_have_the_names_that_autoscalers_read() {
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
                start_time: time,
                cpu,
                memory: None,
                rootfs: None,
                logs: None,
            }],
            cpu: None,
            memory: None,
            network: None,
            volumes: Vec::new(),
            ephemeral_storage: None,
            process_stats: None,
        };
        let summary = Summary { node, pods: vec![pod] };
        let text = TextEncoder::new().encode_to_string(&resource(&summary)).unwrap();
        for line in [
            "container_cpu_usage_seconds_total{container=\"c\",namespace=\"n\",pod=\"p\"} 1.5 1000500",
            "container_start_time_seconds{container=\"c\",namespace=\"n\",pod=\"p\"} 1000.5",
            "node_cpu_usage_seconds_total 1.5 1000500",
            "resource_scrape_error 0",
        ] {
            assert!(text.lines().any(|own| own == line), "{line:?} in {text}");
        }
        // What isn't known is left out.
        assert!(!text.contains("memory"), "{text}");
    }
}
