//! Parsing of the kubelet's `/stats/summary`, limited to the fields that resource metrics need.

use jiff::Timestamp;
use serde::Deserialize;

/// A malformed stats summary.
#[derive(Debug, thiserror::Error)]
#[error("failed to parse the kubelet's stats summary: {0}")]
pub(crate) struct UsageError(#[from] serde_json::Error);

/// A sample of the CPU and memory usage of a node or container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sample {
    /// Time of the sample in Unix seconds.
    pub at_unix_s: i64,
    /// Recent CPU usage in nanocores. 10^9 is one core.
    pub cpu_nano_cores: u64,
    /// The memory working set in bytes.
    pub memory_bytes: u64,
}

/// The usage of a pod's containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodUsage {
    namespace: Box<str>,
    name: Box<str>,
    pub(crate) containers: Box<[(Box<str>, Sample)]>,
}

/// The usage of a node and its pods.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Usage {
    /// Usage of the whole node, or `None` if the kubelet has no sample yet.
    pub node: Option<Sample>,
    /// Sorted by namespace and name.
    pods: Vec<PodUsage>,
}

#[derive(Deserialize)]
struct Summary {
    node: Option<NodeStats>,
    pods: Option<Vec<PodStats>>,
}

#[derive(Deserialize)]
struct NodeStats {
    cpu: Option<CpuStats>,
    memory: Option<MemoryStats>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodStats {
    pod_ref: PodReference,
    containers: Option<Vec<ContainerStats>>,
}

#[derive(Deserialize)]
struct PodReference {
    namespace: Box<str>,
    name: Box<str>,
}

#[derive(Deserialize)]
struct ContainerStats {
    name: Box<str>,
    cpu: Option<CpuStats>,
    memory: Option<MemoryStats>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CpuStats {
    time: Option<String>,
    usage_nano_cores: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemoryStats {
    working_set_bytes: Option<u64>,
}

/// Returns a sample, or `None` if any field is missing.
fn sample(cpu: Option<&CpuStats>, memory: Option<&MemoryStats>) -> Option<Sample> {
    let cpu = cpu?;
    let at: Timestamp = cpu.time.as_deref()?.parse().ok()?;
    Some(Sample {
        at_unix_s: at.as_second(),
        cpu_nano_cores: cpu.usage_nano_cores?,
        memory_bytes: memory?.working_set_bytes?,
    })
}

impl PodStats {
    /// Returns `None` unless every container has a sample, because a partial sum would look like the pod's total.
    fn usage(self) -> Option<PodUsage> {
        let containers = self.containers.unwrap_or_default().into_iter();
        let read = containers.map(|one| {
            let sample = sample(one.cpu.as_ref(), one.memory.as_ref())?;
            Some((one.name, sample))
        });
        let containers: Box<[_]> = read.collect::<Option<_>>()?;
        (!containers.is_empty()).then_some(PodUsage {
            namespace: self.pod_ref.namespace,
            name: self.pod_ref.name,
            containers,
        })
    }
}

impl Usage {
    /// Parses a stats summary.
    ///
    /// # Errors
    /// The summary is malformed.
    pub(crate) fn read(summary: &[u8]) -> Result<Self, UsageError> {
        let summary: Summary = serde_json::from_slice(summary)?;
        let node = summary
            .node
            .and_then(|node| sample(node.cpu.as_ref(), node.memory.as_ref()));
        let pods = summary.pods.unwrap_or_default().into_iter();
        let mut pods: Vec<PodUsage> = pods.filter_map(PodStats::usage).collect();
        pods.sort_by(|one, other| one.key().cmp(&other.key()));
        Ok(Self { node, pods })
    }

    /// Returns a pod's usage, if the summary has it.
    pub(crate) fn pod(&self, namespace: &str, name: &str) -> Option<&PodUsage> {
        let at = self.pods.binary_search_by(|pod| pod.key().cmp(&(namespace, name)));
        self.pods.get(at.ok()?)
    }
}

impl PodUsage {
    fn key(&self) -> (&str, &str) {
        (&self.namespace, &self.name)
    }

    /// Returns the sample of each container.
    pub(crate) fn readings(&self) -> impl Iterator<Item = &Sample> {
        self.containers.iter().map(|(_, sample)| sample)
    }
}
