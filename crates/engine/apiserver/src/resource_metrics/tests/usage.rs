//! Parsing of the kubelet's summary.

use proptest::prelude::*;
use serde_json::{Value, json};

use crate::resource_metrics::{Sample, Usage};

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
    assert_eq!(usage.pod("ns", "z").expect("a sample").readings().count(), 2);
    assert_eq!(usage.pod("ns", "a").expect("a sample").readings().next(), Some(&sample));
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
