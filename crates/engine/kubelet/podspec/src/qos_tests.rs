//! Tests of QoS classes and OOM scores.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn pod(spec: Value) -> Pod {
    let mut spec = spec;
    if spec["containers"].is_null() {
        spec["containers"] = json!([]);
    }
    serde_json::from_value(json!({ "spec": spec })).unwrap()
}

#[test]
fn qos_class_follows_requests_and_limits() {
    let both = json!({"requests": {"cpu": "100m", "memory": "1Gi"}, "limits": {"cpu": "0.1", "memory": "1024Mi"}});
    let of = |spec: Value| qos_class(&pod(spec)).name();
    let one = |resources: &Value| json!({"name": "c", "resources": resources});
    assert_eq!(of(json!({"containers": [one(&both)]})), "Guaranteed");
    assert_eq!(of(json!({"containers": [one(&both), {"name": "d"}]})), "Burstable");
    assert_eq!(
        of(json!({"containers": [one(&both)], "initContainers": [{"name": "i"}]})),
        "Burstable"
    );
    assert_eq!(of(json!({"containers": [{"name": "c"}]})), "BestEffort");
    assert_eq!(
        of(json!({"containers": [{"name": "c"}], "resources": both})),
        "Guaranteed"
    );
    assert_eq!(
        of(json!({"containers": [one(&both)], "resources": {"requests": {"cpu": "1"}}})),
        "Burstable"
    );
    let mut known = pod(json!({}));
    known.status.get_or_insert_default().qos_class = Some("Burstable".to_owned());
    assert_eq!(qos_class(&known), QosClass::Burstable);
}

#[test]
fn oom_score_follows_qos_class_and_memory_request() {
    let asks = |name: &str, memory: &str| json!({"name": name, "resources": {"requests": {"memory": memory}}});
    let mut sidecar = asks("s", "100Mi");
    sidecar["restartPolicy"] = "Always".into();
    let burstable = pod(json!({"containers": [asks("a", "1Gi"), asks("b", "2Gi")], "initContainers": [sidecar]}));
    let spec = pods::spec(&burstable);
    let score = |container: &Container| oom_score_adj(&burstable, container, 10 << 30);
    assert_eq!(score(&spec.containers[0]), 900);
    assert_eq!(score(&spec.containers[1]), 800);
    assert_eq!(score(&spec.init_containers.as_ref().unwrap()[0]), 900);
    let small = pod(json!({"containers": [asks("a", "1Mi")]}));
    assert_eq!(oom_score_adj(&small, &pods::spec(&small).containers[0], 10 << 30), 999);
    let large = pod(json!({"containers": [asks("a", "20Gi")]}));
    assert_eq!(oom_score_adj(&large, &pods::spec(&large).containers[0], 10 << 30), 3);
    let shared = json!({"requests": {"memory": "2Gi"}});
    let shared = pod(json!({"containers": [asks("a", "1Gi"), {"name": "b"}], "resources": shared}));
    assert_eq!(
        oom_score_adj(&shared, &pods::spec(&shared).containers[1], 10 << 30),
        950
    );
    let free = pod(json!({"containers": [{"name": "a"}]}));
    assert_eq!(oom_score_adj(&free, &pods::spec(&free).containers[0], 10 << 30), 1000);
    let critical =
        json!({"containers": [{"name": "a"}], "priority": 2_000_001_000, "priorityClassName": "system-node-critical"});
    let critical = pod(critical);
    assert_eq!(
        oom_score_adj(&critical, &pods::spec(&critical).containers[0], 10 << 30),
        -997
    );
}

proptest! {
    /// BestEffort without requests or limits; Guaranteed if CPU and memory limits equal requests everywhere; otherwise
    /// Burstable.
    #[test]
    fn classes_agree_with_their_definition(amounts in prop::collection::vec(prop::array::uniform4(0_u8..3), 1..4)) {
        let containers: Vec<Value> = amounts.iter().enumerate().map(|(place, [cpu, memory, cpu_max, memory_max])| {
            let list = |cpu: &u8, memory: &u8| {
                let mut list = json!({});
                if *cpu > 0 { list["cpu"] = json!(cpu.to_string()) }
                if *memory > 0 { list["memory"] = json!(memory.to_string()) }
                list
            };
            let resources = json!({"requests": list(cpu, memory), "limits": list(cpu_max, memory_max)});
            json!({"name": format!("c{place}"), "resources": resources})
        }).collect();
        let total = |at: usize| amounts.iter().map(|one| u32::from(one[at])).sum::<u32>();
        let limited = amounts.iter().all(|one| one[2] > 0 && one[3] > 0);
        let expected = if (0..4).all(|at| total(at) == 0) {
            QosClass::BestEffort
        } else if limited && total(0) == total(2) && total(1) == total(3) {
            QosClass::Guaranteed
        } else {
            QosClass::Burstable
        };
        prop_assert_eq!(qos_class(&pod(json!({ "containers": containers }))), expected);
    }
}
