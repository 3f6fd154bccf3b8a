//! Tests of in-place pod resize.

use engenho_features::KubernetesVersion;
use serde_json::{Value, json};

use super::*;

fn container(name: &str, cpu: &str, memory: &str) -> Value {
    json!({"name": name, "resources": {"requests": {"cpu": cpu, "memory": memory}, "limits": {"memory": memory}}})
}

fn pod(containers: Value) -> Pod {
    serde_json::from_value(json!({"metadata": {"name": "p", "uid": "u"}, "spec": {"containers": containers}})).unwrap()
}

#[test]
fn allocated_pod_keeps_the_admitted_resources() {
    let first = pod(json!([container("a", "1", "1Gi"), container("b", "1", "1Gi")]));
    let granted = granted(&first);
    let wants = pod(json!([container("a", "2", "1Gi"), container("b", "1000m", "1024Mi")]));
    let has = allocated(&wants, &granted).unwrap();
    assert_eq!(has.spec, first.spec);
    assert_eq!(allocated(&first, &granted), None);
    assert_eq!(allocated(&wants, &ResourceAllocation::new()), None);
}

#[test]
fn resize_policy_selects_update_or_restart() {
    let before = pod(json!([
        container("a", "1", "1Gi"),
        container("b", "1", "2Gi"),
        container("c", "1", "1Gi"),
        container("d", "1", "1Gi")
    ]));
    let mut restarting = container("c", "2", "1Gi");
    restarting["resizePolicy"] = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    let mut other = container("d", "1", "1Gi");
    other["resizePolicy"] = restarting["resizePolicy"].clone();
    let after = pod(json!([
        container("a", "1", "2Gi"),
        container("b", "1", "1Gi"),
        restarting,
        other
    ]));
    let given = granted(&before);
    let changes = changes(&after, &given);
    let changes: Vec<_> = changes
        .iter()
        .map(|(container, change)| (container.name.as_str(), *change))
        .collect();
    assert_eq!(
        changes,
        [("b", Change::Update), ("c", Change::Restart), ("a", Change::Update)]
    );
}

#[test]
fn resize_is_deferred_or_infeasible_without_capacity() {
    let amounts = |list: Value| engenho_apimachinery::quantity::amounts::read(&list);
    let settings = NodeSettings {
        capacity: amounts(json!({"cpu": "4", "memory": "8Gi"})),
        reserved: amounts(json!({"cpu": "1"})),
        ..NodeSettings::new(engenho_features::Features::V1_34)
    };
    let allocatable = json!({"cpu": "3", "memory": "8Gi", "pods": "10"});
    let node = json!({"metadata": {"name": "n"}, "status": {"allocatable": allocatable}});
    let node: Node = serde_json::from_value(node).unwrap();
    let mut other = pod(json!([container("x", "2", "1Gi")]));
    other.metadata.uid = Some("other".to_owned());
    let decided = |cpu: &str, memory: &str| {
        let wants = pod(json!([container("a", cpu, memory)]));
        decide(&wants, &[&other], &node, &settings).map_err(|pending| (pending.reason, pending.message))
    };
    assert_eq!(decided("1", "1Gi"), Ok(()));
    let infeasible = "Node didn't have enough capacity: cpu, requested: 3500, capacity: 3000";
    assert_eq!(decided("3500m", "1Gi"), Err(("Infeasible", infeasible.to_owned())));
    let deferred = "Node didn't have enough resource: cpu, requested: 2000, used: 2000, capacity: 3000";
    assert_eq!(decided("2", "1Gi"), Err(("Deferred", deferred.to_owned())));
}

#[test]
fn decreasing_resizes_are_retried_first() {
    let granted = granted(&pod(json!([container("a", "1", "1Gi")])));
    let rank = |cpu: &str, priority: i32, since: i64| {
        let mut pod = pod(json!([container("a", cpu, "1Gi")]));
        pod.spec.as_mut().unwrap().priority = Some(priority);
        order(&pod, &granted, since)
    };
    assert!(rank("500m", 0, 9) < rank("2", 10, 1));
    assert!(rank("2", 10, 9) < rank("2", 0, 1));
    assert!(rank("2", 0, 1) < rank("2", 0, 2));
}

#[test]
fn memory_limit_is_not_lowered_below_usage() {
    let given = granted(&pod(json!([container("a", "1", "2Ki")])));
    let lowered = |name: &str, memory: &str| {
        lowered_memory_limit(&serde_json::from_value(container(name, "1", memory)).unwrap(), &given)
    };
    assert_eq!((lowered("a", "1Ki"), lowered("a", "2Ki")), (Some(1024), None));
    assert_eq!(lowered("unlimited", "4Ki"), Some(4096));
    let check = |container: Option<&str>, usage_bytes| MemoryCheck {
        container: container.map(str::to_owned),
        limit_bytes: 1024,
        usage_bytes,
    };
    assert_eq!(check_memory(&[check(None, Some(1023))]), Ok(()));
    assert_eq!(
        check_memory(&[check(None, Some(1024)), check(Some("a"), None)]).unwrap_err(),
        "cannot decrease memory limits: [attempting to set pod memory limit (1024) below current usage (1024), \
         missing container \"a\" memory usage]"
    );
}

fn with_pod_limit(memory: &str, init_cpu: &str) -> Pod {
    let policy = json!([{"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    let spec = json!({
        "resources": {"limits": {"memory": memory}},
        "initContainers": [container("init", init_cpu, "1Gi")],
        "containers": [{"name": "inherits", "resizePolicy": policy}, container("own", "1", "1Gi")],
    });
    serde_json::from_value(json!({ "spec": spec })).unwrap()
}

#[test]
fn raising_the_version_resizes_nothing() {
    let pod = with_pod_limit("2Gi", "1");
    assert_eq!(complete(granted(&pod), &pod, Features::V1_34), granted(&pod));
    let raised = complete(granted(&pod), &pod, Features::for_version(KubernetesVersion::V1_36));
    assert_eq!(allocated(&pod, &raised), None);
    assert!(changes(&pod, &raised).is_empty());
}

#[test]
fn pod_level_and_init_container_resources_are_resized() {
    let first = with_pod_limit("2Gi", "1");
    for (desired, expected) in [
        (with_pod_limit("3Gi", "1"), ("inherits", Change::Restart)),
        (with_pod_limit("2Gi", "2"), ("init", Change::Update)),
    ] {
        let mut given = complete(granted(&first), &first, Features::for_version(KubernetesVersion::V1_36));
        let kept = allocated(&desired, &given).unwrap();
        assert_eq!(
            (pod_level(&kept), requests(&kept)),
            (pod_level(&first), requests(&first))
        );
        let found = changes(&desired, &given);
        assert_eq!(found.len(), 1);
        assert_eq!((found[0].0.name.as_str(), found[0].1), expected);
        set_actuated(&mut given, &desired, found[0].0);
        assert!(changes(&desired, &given).is_empty());
    }
}
