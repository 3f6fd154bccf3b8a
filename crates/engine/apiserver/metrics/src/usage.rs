//! Parsing of the kubelet's `/stats/summary`, limited to the fields that resource metrics need.

use jiff::Timestamp;
use serde::Deserialize;

/// A malformed stats summary.
#[derive(Debug, thiserror::Error)]
#[error("failed to parse the kubelet's stats summary: {0}")]
pub struct UsageError(#[from] serde_json::Error);

/// A sample of the CPU and memory usage of a node or container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// Time of the sample in Unix seconds.
    pub at_unix_s: i64,
    /// Recent CPU usage in nanocores. 10^9 is one core.
    pub cpu_nano_cores: u64,
    /// The memory working set in bytes.
    pub memory_bytes: u64,
}

/// The usage of a pod's containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodUsage {
    namespace: Box<str>,
    name: Box<str>,
    pub(crate) containers: Box<[(Box<str>, Sample)]>,
}

/// The usage of a node and its pods.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Usage {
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
    pub fn read(summary: &[u8]) -> Result<Self, UsageError> {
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
    pub fn pod(&self, namespace: &str, name: &str) -> Option<&PodUsage> {
        let at = self.pods.binary_search_by(|pod| pod.key().cmp(&(namespace, name)));
        self.pods.get(at.ok()?)
    }
}

impl PodUsage {
    fn key(&self) -> (&str, &str) {
        (&self.namespace, &self.name)
    }

    /// Returns the sample of each container.
    pub fn readings(&self) -> impl Iterator<Item = &Sample> {
        self.containers.iter().map(|(_, sample)| sample)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    fn read(summary: &Value) -> Usage {
        Usage::read(summary.to_string().as_bytes()).expect("a summary")
    }

    #[test]
    fn summary_is_parsed_and_incomplete_samples_are_skipped() {
        let cpu = json!({"time": "2025-01-01T00:00:10Z", "usageNanoCores": 5, "usageCoreNanoSeconds": 50});
        let memory = json!({"time": "2025-01-01T00:00:10Z", "workingSetBytes": 7, "usageBytes": 70});
        let whole = |name: &str| json!({"name": name, "startTime": null, "cpu": cpu, "memory": memory});
        let begun = json!({"name": "b", "cpu": {"time": "2025-01-01T00:00:10Z"}, "memory": memory});
        let pod = |name: &str, all: Value| json!({"podRef": {"name": name, "namespace": "ns"}, "containers": all});
        let usage = read(&json!({
            "node": {"nodeName": "n", "cpu": cpu, "memory": memory},
            "pods": [
                pod("z", json!([whole("a"), whole("b")])),
                pod("new", json!([whole("a"), begun])),
                pod("a", json!([whole("a")])),
                pod("empty", json!(null)),
            ],
        }));
        let sample = Sample {
            at_unix_s: 1_735_689_610,
            cpu_nano_cores: 5,
            memory_bytes: 7,
        };
        assert_eq!(usage.node, Some(sample));
        assert_eq!(usage.pod("ns", "z").expect("a sample").containers.len(), 2);
        assert_eq!(usage.pod("ns", "a").expect("a sample").containers[0].1, sample);
        for unknown in [("ns", "new"), ("ns", "empty"), ("other", "a")] {
            assert_eq!(usage.pod(unknown.0, unknown.1), None);
        }
        assert_eq!(
            read(&json!({"node": {"nodeName": "n"}, "pods": null})),
            Usage::default()
        );
        assert!(Usage::read(b"<html>").is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = Usage::read(&bytes);
        }
    }
}
