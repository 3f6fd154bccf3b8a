//! Scheduling behaviour that depends on the Kubernetes version or on feature gates.

use engenho_features::{Features, KubernetesVersion};
use engenho_scheduler::{Config, Event, ExtendedClaim, Plugin, SchedulingQueue};
use serde_json::{Value, json};

use crate::it::devices::{
    claim, claiming, cluster, devices, exactly, first_available, one_device, one_node, outcome, placed, refused,
    set_class, set_slice, store,
};
use crate::it::world::{World, node, numbers, pod, requesting, texts};

const V1_36: Features = Features::for_version(KubernetesVersion::V1_36);
const NONE: &str = "cannot allocate all claims";

fn raised(mut world: World) -> World {
    world.cluster = world.cluster.with_features(V1_36);
    world
}

/// Node `a` at 1.36, with local devices.
fn with_devices(list: Value) -> World {
    let mut world = raised(cluster(&["a"]));
    set_slice(&mut world, "s", json!({"nodeName": "a", "devices": list}));
    world
}

fn try_claim(world: &mut World, spec: Value) -> String {
    let user = claiming(world, "c", spec);
    outcome(world, &user)
}

fn partition(name: &str, on: &str, memory: &str) -> Value {
    let consumes = json!([{"counterSet": "gpu", "counters": {"memory": {"value": memory}}}]);
    json!({"name": name, "nodeName": on, "consumesCounters": consumes})
}

fn set_counters(world: &mut World, set: &str) {
    let sets = json!([{"name": set, "counters": {"memory": {"value": "8Gi"}}}]);
    let spec = json!({"perDeviceNodeSelection": true, "pool": {"resourceSliceCount": 2}, "sharedCounters": sets});
    set_slice(world, "counters", spec);
}

#[test]
fn partitions_share_the_counters_of_a_complete_pool() {
    let mut world = raised(cluster(&["a"]));
    let list = [
        partition("far", "b", "1Gi"),
        partition("whole", "a", "8Gi"),
        partition("left", "a", "4Gi"),
        partition("right", "a", "4Gi"),
    ];
    let spec = json!({"perDeviceNodeSelection": true, "pool": {"resourceSliceCount": 2}, "devices": list});
    set_slice(&mut world, "s", spec);
    assert_eq!(try_claim(&mut world, one_device()), NONE);
    set_counters(&mut world, "other");
    assert_eq!(
        try_claim(&mut world, one_device()),
        "invalid resource pools were encountered"
    );
    set_counters(&mut world, "gpu");
    for (count, expected) in [(1, "r=whole"), (2, "r=left r=right"), (3, NONE), (0, NONE)] {
        let spec = json!({"requests": [exactly("r", count, "")]});
        assert_eq!(try_claim(&mut world, spec), expected);
    }
    let far = json!({"request": "r", "driver": "gpu.test", "pool": "p", "device": "far"});
    let status = json!({"allocation": {"devices": {"results": [far]}}});
    store(&mut world, claim("other", 1, one_device(), status));
    assert_eq!(try_claim(&mut world, one_device()), "r=left");
    world.cluster = world.cluster.with_features(Features::V1_34);
    assert_eq!(try_claim(&mut world, one_device()), NONE);
}

#[test]
fn shares_consume_capacity_once_until_they_are_released() {
    let device = json!({"name": "d", "allowMultipleAllocations": true, "capacity": {"memory": {"value": "8Gi"}}});
    let mut world = with_devices(json!([device]));
    let shares = |count: usize| {
        let share = json!({"deviceClassName": "any", "capacity": {"requests": {"memory": "2Gi"}}});
        let requests: Vec<Value> = (0..count)
            .map(|at| json!({"name": format!("r{at}"), "exactly": share}))
            .collect();
        json!({"requests": requests})
    };
    let first = claiming(&mut world, "first", shares(2));
    let bindings = placed(&mut world, &first).claims;
    let status = json!({"allocation": bindings[0].allocation});
    let results = &status["allocation"]["devices"]["results"];
    assert_eq!(results[0]["consumedCapacity"], json!({"memory": "2Gi"}));
    assert_eq!(results[0]["shareID"].as_str().unwrap().len(), 36);
    assert_ne!(results[0]["shareID"], results[1]["shareID"]);
    world.cluster.devices.assume(&bindings);
    store(&mut world, claim("first", 2, shares(2), status));
    assert_eq!(try_claim(&mut world, shares(2)), "r0=d r1=d");
    assert_eq!(try_claim(&mut world, shares(3)), NONE);
    assert_eq!(try_claim(&mut world, one_device()), NONE);
    assert!(!world.cluster.devices.settle(&bindings[0], Some(1)));
    assert!(world.cluster.devices.set_claim("default/first", None));
    assert_eq!(try_claim(&mut world, one_device()), "r=d");
}

#[test]
fn distinct_attribute_skips_equal_values() {
    let constraints = json!([{"distinctAttribute": "gpu.test/numa"}]);
    let spec = |count: usize| json!({"requests": [exactly("r", count, "")], "constraints": constraints});
    let mut world = one_node(&[0, 0, 1, 0]);
    assert!(try_claim(&mut world, spec(2)).contains("empty constraint"));
    let mut world = raised(world);
    assert_eq!(try_claim(&mut world, spec(2)), "r=d0 r=d2");
    assert_eq!(try_claim(&mut world, spec(3)), NONE);
}

#[test]
fn tainted_device_needs_a_toleration() {
    let tainted = |name: &str, effect: &str| json!({"name": name, "taints": [{"key": "k", "effect": effect}]});
    let mut world = with_devices(json!([tainted("bad", "NoSchedule"), tainted("good", "None")]));
    assert_eq!(try_claim(&mut world, one_device()), "r=good");
    let (mut spec, tolerations) = (one_device(), json!([{"key": "k", "operator": "Exists"}]));
    spec["requests"][0]["exactly"]["tolerations"] = tolerations.clone();
    let user = claiming(&mut world, "c", spec);
    let allocation = json!(placed(&mut world, &user).claims[0].allocation);
    assert_eq!(allocation["devices"]["results"][0]["device"], "bad");
    assert_eq!(allocation["devices"]["results"][0]["tolerations"], tolerations);
    world.cluster = world.cluster.with_features(Features::V1_34);
    assert_eq!(try_claim(&mut world, one_device()), "r=bad");
}

#[test]
fn rule_taints_the_devices_that_it_selects() {
    let list = json!([{"name": "d0"}, {"name": "d1"}]);
    let mut world = with_devices(list.clone());
    for (selector, expected) in [
        (json!({"driver": "gpu.test", "pool": "p", "device": "d0"}), "r=d1"),
        (json!({}), NONE),
        (json!(null), "r=d0"),
        (json!({"pool": "other"}), "r=d0"),
        (json!({"device": "d0"}), "r=d1"),
    ] {
        let rule = json!({"spec": {"deviceSelector": selector, "taint": {"key": "k", "effect": "NoSchedule"}}});
        let rule = serde_json::from_value(rule).unwrap();
        world.cluster.devices.set_rule("r", Some(std::sync::Arc::new(rule)));
        assert_eq!(try_claim(&mut world, one_device()), expected, "{selector}");
    }
    set_slice(&mut world, "s", json!({"nodeName": "a", "devices": list}));
    assert_eq!(try_claim(&mut world, one_device()), "r=d1");
    world.cluster.devices.set_rule("r", None);
    assert_eq!(try_claim(&mut world, one_device()), "r=d0");
}

#[test]
fn claim_is_deallocated_after_a_binding_failure_or_timeout() {
    let device = json!({"name": "d", "bindingConditions": ["Ready"], "bindingFailureConditions": ["Broken"]});
    let mut world = with_devices(json!([device]));
    let user = claiming(&mut world, "c", one_device());
    let mut allocation = json!(placed(&mut world, &user).claims[0].allocation);
    let epoch = "1970-01-01T00:00:00Z";
    allocation["allocationTimestamp"] = json!(epoch);
    for (kind, now_ms, is_usable) in [
        ("Other", 600_000, true),
        ("Other", 600_001, false),
        ("Ready", 600_001, true),
        ("Broken", 0, false),
    ] {
        let set = json!({"type": kind, "status": "True", "reason": "R", "message": "", "lastTransitionTime": epoch});
        let reported = json!({"driver": "gpu.test", "pool": "p", "device": "d", "conditions": [set]});
        let status = json!({"allocation": allocation, "devices": [reported]});
        store(&mut world, claim("c", 2, one_device(), status));
        world.cluster.set_time(now_ms);
        if is_usable {
            assert_eq!(outcome(&mut world, &user), "r=d");
        } else {
            assert!(refused(&mut world, &user).deallocate.is_some());
        }
    }
}

#[test]
fn extended_resources_come_from_dra_unless_a_device_plugin_has_them() {
    let mut world = one_node(&[0, 0, 0]);
    set_class(&mut world, "gpu", json!({"extendedResourceName": "a.test/gpu"}));
    let container = |name: &str, count: &str| json!({"name": name, "resources": {"requests": {"a.test/gpu": count}}});
    let init = [container("small", "2"), container("large", "3")];
    let user = pod(
        "p",
        json!({"initContainers": init, "containers": [container("main", "1")]}),
    );
    assert!(world.node_or_message(&user).contains("Insufficient a.test/gpu"));
    let mut world = raised(world);
    let (extra, main) = ("container-1-request-0", "container-2-request-0");
    assert_eq!(outcome(&mut world, &user), format!("{extra}=d0 {extra}=d1 {main}=d2"));
    let bindings = placed(&mut world, &user).claims;
    let generated = ExtendedClaim::of(&world.cluster, &user, "a", &bindings).unwrap();
    let uses: Vec<_> = generated
        .mappings
        .iter()
        .map(|one| (one.container_name.as_str(), one.request_name.as_str()))
        .collect();
    assert_eq!(
        uses,
        [
            ("main", main),
            ("small", main),
            ("small", extra),
            ("large", main),
            ("large", extra)
        ]
    );

    let implicit = requesting(json!({"deviceclass.resource.kubernetes.io/any": "1"}));
    let other = pod("q", json!({"containers": implicit}));
    assert_eq!(outcome(&mut world, &other), "container-0-request-0=d0");
    world.cluster.devices.assume(&bindings);
    assert_eq!(outcome(&mut world, &other), NONE);

    world
        .cluster
        .upsert_node(&node("a", json!({"status": {"allocatable": {"a.test/gpu": "3"}}})));
    assert!(placed(&mut world, &user).claims.is_empty());

    let mut leftover = generated.claim.clone();
    leftover.metadata.name = Some("p-extended-resources-abcde".to_owned());
    store(&mut world, leftover.into());
    assert_eq!(
        refused(&mut world, &user).deallocate.unwrap().key,
        "default/p-extended-resources-abcde"
    );
}

#[test]
fn device_class_change_requeues_a_pod_that_lacks_an_extended_resource() {
    for (features, expected) in [(Features::V1_34, 0), (V1_36, 1)] {
        let mut queue = SchedulingQueue::new(&Config::default()).with_features(features);
        let containers = requesting(json!({"a.test/gpu": "1"}));
        queue.upsert(pod("p", json!({"containers": containers})).into(), 0);
        queue.pop(0).unwrap();
        queue.refused("default/p", [Plugin::NodeResourcesFit].into(), 0);
        assert_eq!(queue.changed(Event::Devices, 0), expected);
    }
}

#[test]
fn node_with_an_earlier_subrequest_scores_higher() {
    let mut world = cluster(&["a", "b"]);
    for (name, numa) in [("a", 0), ("b", 1)] {
        let spec = json!({"nodeName": name, "pool": {"name": name}, "devices": devices(&[numa])});
        set_slice(&mut world, name, spec);
    }
    let request = first_available("r", &[(1, "numa == 1"), (1, "")]);
    let user = claiming(&mut world, "c", json!({"requests": [request]}));
    assert!(world.scores("DynamicResources", &user).is_empty());
    let mut world = raised(world);
    assert_eq!(
        world.scores("DynamicResources", &user),
        numbers([("a", 87), ("b", 100)])
    );
    assert_eq!(world.node_or_message(&user), "b");
}

#[test]
fn node_must_declare_the_features_that_a_pod_needs() {
    let declares = json!({"status": {"declaredFeatures": ["RestartAllContainersOnContainerExits"]}});
    let mut world = World::new([node("a", json!({})), node("b", declares)]);
    let container = json!({"name": "c", "restartPolicyRules": [{"action": "RestartAllContainers"}]});
    let user = pod("p", json!({"containers": [container]}));
    assert_eq!(world.verdicts(&user), texts([("a", "ok"), ("b", "ok")]));
    let reason = "NodeDeclaredFeatures: node(s) didn't match Pod's required features";
    assert_eq!(raised(world).verdicts(&user), texts([("a", reason), ("b", "ok")]));
}

#[test]
fn balanced_allocation_scores_the_change_in_balance() {
    let user = pod("p", json!({"containers": requesting(json!({"cpu": "2"}))}));
    let (mut world, plugin) = (cluster(&["a"]), "NodeResourcesBalancedAllocation");
    assert_eq!(world.scores(plugin, &user), numbers([("a", 75)]));
    assert_eq!(raised(world).scores(plugin, &user), numbers([("a", 62)]));
}

#[test]
fn assumed_pod_with_a_nominated_node_counts_once() {
    let half = |name: &str| pod(name, json!({"containers": requesting(json!({"cpu": "2"}))}));
    let mut world = raised(cluster(&["a"]));
    assert_eq!(world.place(&half("p")), "a");
    world.cluster.nominate(&half("p"), "a");
    assert_eq!(world.place(&half("q")), "a");
}
