//! NodeMetrics and PodMetrics objects, and their table rows.

use engenho_apimachinery::quantity::Quantity;
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::resource_metrics::usage::{PodUsage, Sample};

/// The reported CPU usage window. Kubelets sample at least every ten seconds.
const WINDOW: &str = "10s";

fn timestamp(at_unix_s: i64) -> String {
    let at = Timestamp::from_second(at_unix_s);
    at.unwrap_or(Timestamp::UNIX_EPOCH).to_string()
}

fn usage(cpu_nano_cores: u64, memory_bytes: u64) -> Value {
    let (cpu, memory) = (Quantity::from_nanos(cpu_nano_cores), Quantity::from_bytes(memory_bytes));
    json!({"cpu": cpu.to_string(), "memory": memory.to_string()})
}

/// Returns a NodeMetrics object without `kind` and `apiVersion`, as in a list.
pub(crate) fn node(metadata: Value, node_sample: Sample) -> Value {
    json!({
        "metadata": metadata,
        "timestamp": timestamp(node_sample.at_unix_s),
        "window": WINDOW,
        "usage": usage(node_sample.cpu_nano_cores, node_sample.memory_bytes),
    })
}

/// Returns a PodMetrics object without `kind` and `apiVersion`, as in a list.
pub(crate) fn pod(metadata: Value, pod: &PodUsage) -> Value {
    let containers = pod.containers.iter();
    let earliest = containers.clone().map(|(_, sample)| sample.at_unix_s).min();
    let containers = containers.map(|(name, sample)| {
        let usage = usage(sample.cpu_nano_cores, sample.memory_bytes);
        json!({"name": name, "usage": usage})
    });
    json!({
        "metadata": metadata,
        "timestamp": timestamp(earliest.unwrap_or_default()),
        "window": WINDOW,
        "containers": containers.collect::<Vec<_>>(),
    })
}

/// Returns the table column definitions.
pub(crate) fn columns() -> Value {
    json!([
        {"name": "Name", "type": "string", "format": "name", "description": "Name of the resource", "priority": 0},
        {"name": "cpu", "type": "string", "format": "quantity", "description": "", "priority": 0},
        {"name": "memory", "type": "string", "format": "quantity", "description": "", "priority": 0},
        {"name": "Window", "type": "string", "format": "duration", "description": "", "priority": 0},
    ])
}

/// Returns the table cells of a node, or of a pod summed over its containers.
pub(crate) fn cells<'a>(name: &str, readings: impl IntoIterator<Item = &'a Sample>) -> Value {
    let sum = readings.into_iter().fold((0_u64, 0_u64), |(cpu, memory), sample| {
        (
            cpu.saturating_add(sample.cpu_nano_cores),
            memory.saturating_add(sample.memory_bytes),
        )
    });
    let (cpu, memory) = (Quantity::from_nanos(sum.0), Quantity::from_bytes(sum.1));
    json!([name, cpu.to_string(), memory.to_string(), WINDOW])
}
