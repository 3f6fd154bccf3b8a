//! NodeMetrics and PodMetrics objects, and their table rows.

use serde_json::json;

use crate::resource_metrics::{Usage, cells, columns, node, pod};

#[test]
fn metrics_objects_match_upstream() {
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
    let node_sample = known.node.expect("a sample");
    let expected = json!({"metadata": {"name": "n"}, "timestamp": "2025-01-01T00:00:20Z", "window": "10s",
            "usage": {"cpu": "250m", "memory": "3604Ki"}});
    assert_eq!(node(json!({"name": "n"}), node_sample), expected);
    let found = known.pod("ns", "p").expect("a sample");
    let expected = json!({"metadata": {"name": "p"}, "timestamp": "2025-01-01T00:00:11Z", "window": "10s",
    "containers": [
        {"name": "a", "usage": {"cpu": "5m", "memory": "3604Ki"}},
        {"name": "b", "usage": {"cpu": "1n", "memory": "3604Ki"}},
    ]});
    assert_eq!(pod(json!({"name": "p"}), found), expected);
    assert_eq!(cells("p", found.readings()), json!(["p", "5000001n", "7208Ki", "10s"]));
    let width = columns().as_array().map(Vec::len);
    assert_eq!(width, cells("n", [&node_sample]).as_array().map(Vec::len));
}
