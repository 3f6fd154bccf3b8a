//! Usage as objects of the API, and as rows of tables.

use engenho_apimachinery::quantity::Quantity;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::usage::{PodUsage, Reading};

/// Over so long processor time is told: agents look at least every ten seconds.
const WINDOW: &str = "10s";

fn timestamp(at_unix_s: i64) -> String {
    let at = OffsetDateTime::from_unix_timestamp(at_unix_s).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    at.format(&Rfc3339).unwrap_or_default()
}

fn usage(cpu_nano_cores: u64, memory_bytes: u64) -> Value {
    let (cpu, memory) = (Quantity::from_nanos(cpu_nano_cores), Quantity::from_bytes(memory_bytes));
    json!({"cpu": cpu.to_string(), "memory": memory.to_string()})
}

/// NodeMetrics without kind and version, as they stand in a list.
pub fn node(metadata: Value, machine: Reading) -> Value {
    json!({
        "metadata": metadata,
        "timestamp": timestamp(machine.at_unix_s),
        "window": WINDOW,
        "usage": usage(machine.cpu_nano_cores, machine.memory_bytes),
    })
}

/// PodMetrics without kind and version, as they stand in a list.
pub fn pod(metadata: Value, pod: &PodUsage) -> Value {
    let containers = pod.containers.iter();
    let earliest = containers.clone().map(|(_, reading)| reading.at_unix_s).min();
    let containers = containers.map(|(name, reading)| {
        let usage = usage(reading.cpu_nano_cores, reading.memory_bytes);
        json!({"name": name, "usage": usage})
    });
    json!({
        "metadata": metadata,
        "timestamp": timestamp(earliest.unwrap_or_default()),
        "window": WINDOW,
        "containers": containers.collect::<Vec<_>>(),
    })
}

/// Definitions of the columns of tables.
pub fn columns() -> Value {
    json!([
        {"name": "Name", "type": "string", "format": "name", "description": "Name of the resource", "priority": 0},
        {"name": "cpu", "type": "string", "format": "quantity", "description": "", "priority": 0},
        {"name": "memory", "type": "string", "format": "quantity", "description": "", "priority": 0},
        {"name": "Window", "type": "string", "format": "duration", "description": "", "priority": 0},
    ])
}

/// The cells of a machine, or of a pod with all of its containers together.
pub fn cells<'a>(name: &str, readings: impl IntoIterator<Item = &'a Reading>) -> Value {
    let sum = readings.into_iter().fold((0_u64, 0_u64), |(cpu, memory), reading| {
        (
            cpu.saturating_add(reading.cpu_nano_cores),
            memory.saturating_add(reading.memory_bytes),
        )
    });
    let (cpu, memory) = (Quantity::from_nanos(sum.0), Quantity::from_bytes(sum.1));
    json!([name, cpu.to_string(), memory.to_string(), WINDOW])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Usage;

    #[test]
    fn objects_are_upstreams() {
        let at = |time: &str, nano_cores: u64| json!({"time": time, "usageNanoCores": nano_cores});
        let memory = json!({"workingSetBytes": 3_690_496});
        let summary = json!({
            "node": {"cpu": at("2025-01-01T00:00:20Z", 250_000_000), "memory": memory},
            "pods": [{"podRef": {"namespace": "ns", "name": "p"}, "containers": [
                {"name": "a", "cpu": at("2025-01-01T00:00:12Z", 5_000_000), "memory": memory},
                {"name": "b", "cpu": at("2025-01-01T00:00:11Z", 1), "memory": memory},
            ]}],
        });
        let known = Usage::read(summary.to_string().as_bytes()).expect("a summary");
        let machine = known.machine.expect("it is known");
        let expected = json!({"metadata": {"name": "n"}, "timestamp": "2025-01-01T00:00:20Z", "window": "10s",
            "usage": {"cpu": "250m", "memory": "3604Ki"}});
        assert_eq!(node(json!({"name": "n"}), machine), expected);
        let found = known.pod("ns", "p").expect("it is known");
        let expected = json!({"metadata": {"name": "p"}, "timestamp": "2025-01-01T00:00:11Z", "window": "10s",
        "containers": [
            {"name": "a", "usage": {"cpu": "5m", "memory": "3604Ki"}},
            {"name": "b", "usage": {"cpu": "1n", "memory": "3604Ki"}},
        ]});
        assert_eq!(pod(json!({"name": "p"}), found), expected);
        assert_eq!(cells("p", found.readings()), json!(["p", "5000001n", "7208Ki", "10s"]));
        let width = columns().as_array().map(Vec::len);
        assert_eq!(width, cells("n", [&machine]).as_array().map(Vec::len));
    }
}
