//! Tests of the downward API.

use serde_json::{Value, json};

use super::*;
use crate::requests::read;
use crate::settings::NodeSettings;

fn pod() -> Pod {
    let limited =
        json!({"requests": {"cpu": "250m", "memory": "10M"}, "limits": {"memory": "64Mi", "hugepages-2Mi": "4Mi"}});
    serde_json::from_value(json!({
        "metadata": {"name": "p", "namespace": "ns", "uid": "u-1", "labels": {"b": "2", "a": "say \"hi\"\n"},
            "annotations": {"x.org/y": "z"}},
        "spec": {"nodeName": "n1", "serviceAccountName": "sa",
            "containers": [{"name": "c", "resources": limited}, {"name": "free"}], "initContainers": [{"name": "i"}]},
    }))
    .unwrap()
}

fn selector(path: &str) -> ObjectFieldSelector {
    ObjectFieldSelector {
        api_version: None,
        field_path: path.to_owned(),
    }
}

#[test]
fn field_refs_resolve_to_pod_and_node_fields() {
    let node = NodeSettings {
        name: "n1".to_owned(),
        addresses: vec!["fd00::1".parse().unwrap(), "192.0.2.1".parse().unwrap()],
        ..NodeSettings::new(engenho_features::Features::V1_34)
    };
    let pod = pod();
    let addresses = [
        "10.1.0.5".parse().unwrap(),
        "fd01::5".parse().unwrap(),
        "10.1.0.6".parse().unwrap(),
    ];
    let told = |path: &str| {
        let value = variable(&PodContext::new(&pod, &node), &addresses, &selector(path));
        value.unwrap_or_else(|error| error.to_string())
    };
    let table = [
        ("metadata.name", "p"),
        ("metadata.namespace", "ns"),
        ("metadata.uid", "u-1"),
        ("metadata.labels", "a=\"say \\\"hi\\\"\\n\"\nb=\"2\""),
        ("metadata.labels['b']", "2"),
        ("metadata.labels['c']", ""),
        ("metadata.annotations['x.org/y']", "z"),
        ("spec.nodeName", "n1"),
        ("spec.serviceAccountName", "sa"),
        ("status.hostIP", "fd00::1"),
        ("status.hostIPs", "fd00::1,192.0.2.1"),
        ("status.podIP", "fd01::5"),
        ("status.podIPs", "fd01::5,10.1.0.5"),
        ("status.phase", "unsupported fieldPath: status.phase"),
        ("spec.containers", "field label not supported: spec.containers"),
        (
            "metadata.name['a']",
            "field label does not support subscript: metadata.name['a']",
        ),
    ];
    for (path, expected) in table {
        assert_eq!(told(path), expected, "{path}");
    }
    assert_eq!(
        field(&pod, &selector("spec.nodeName")),
        Err(SpecError::FieldPath("spec.nodeName".to_owned()))
    );
}

#[test]
fn resource_field_refs_are_divided_and_defaulted() {
    let pod = pod();
    let allocatable = read(Some(
        &serde_json::from_value(json!({"cpu": "3900m", "memory": "8Gi"})).unwrap(),
    ));
    let told = |container: &str, resource_name: &str, divisor: Value| {
        let selector = json!({"containerName": container, "resource": resource_name, "divisor": divisor});
        let selector = serde_json::from_value(selector).unwrap();
        resource(&pod, &allocatable, &selector).unwrap_or_else(|error| error.to_string())
    };
    let table = [
        ("c", "requests.cpu", json!("0"), "1"),
        ("c", "requests.cpu", json!("1m"), "250"),
        ("c", "requests.memory", json!("1Mi"), "10"),
        ("c", "limits.memory", json!(null), "67108864"),
        ("c", "limits.hugepages-2Mi", json!("1Mi"), "4"),
        ("c", "limits.cpu", json!("1"), "4"),
        ("free", "limits.memory", json!("1Gi"), "8"),
        ("free", "requests.memory", json!("1"), "0"),
        ("none", "limits.cpu", json!("1"), "container none not found"),
        (
            "c",
            "limits.pods",
            json!("1"),
            "unsupported container resource : limits.pods",
        ),
        ("c", "cpu", json!("1"), "unsupported container resource : cpu"),
    ];
    for (container, name, divisor, expected) in table {
        assert_eq!(
            told(container, name, divisor.clone()),
            expected,
            "{container} {name} {divisor}"
        );
    }
}

#[test]
fn env_limits_default_to_pod_level_limits() {
    let mut pod = pod();
    let limits = json!({"limits": {"cpu": "2"}});
    pod.spec.as_mut().unwrap().resources = serde_json::from_value(limits).unwrap();
    let allocatable = read(Some(
        &serde_json::from_value(json!({"cpu": "3900m", "memory": "8Gi"})).unwrap(),
    ));
    let container = &pods::spec(&pod).containers[1];
    let told = |name: &str, resource_name: &str| {
        let selector = json!({"containerName": name, "resource": resource_name});
        let selector = serde_json::from_value(selector).unwrap();
        variable_resource(&pod, container, &allocatable, &selector).unwrap()
    };
    assert_eq!(told("", "limits.cpu"), "2");
    assert_eq!(told("c", "limits.cpu"), "2");
    assert_eq!(told("i", "limits.cpu"), "0");
    assert_eq!(told("", "limits.memory"), (8_i64 << 30).to_string());
}
