//! DynamicResources plugin: device allocation and its failure reasons.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_scheduler::resource_claims::ClaimBinding;
use engenho_scheduler::{Config, Decision, Event, FitError, Placement, Plugin, SchedulingQueue, awaits_claims};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::it::world::{World, node, over, pod, texts};

const DRIVER: &str = "gpu.test";

/// Nodes, and the class `any`, which selects every device.
pub(crate) fn cluster(nodes: &[&str]) -> World {
    let mut world = World::new(nodes.iter().map(|name| node(name, json!({}))));
    set_class(&mut world, "any", json!({}));
    world
}

pub(crate) fn set_class(world: &mut World, name: &str, spec: Value) {
    let class = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
    world.cluster.devices.set_class(name, Some(Arc::new(class)));
}

/// Publishes a slice of the one-slice pool `p`, with `other` laid over its spec.
pub(crate) fn set_slice(world: &mut World, name: &str, other: Value) {
    let mut spec = json!({"driver": DRIVER, "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1}});
    over(&mut spec, &other);
    let slice = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
    world.cluster.devices.set_slice(name, Some(Arc::new(slice)));
}

/// Devices `d0`, `d1`, ... with the attribute `index`, and the given values of the attribute `numa`.
pub(crate) fn devices(numa: &[i64]) -> Value {
    let device = |(index, numa): (usize, &i64)| json!({"name": format!("d{index}"), "attributes": {"index": {"int": index}, "numa": {"int": numa}}});
    numa.iter().enumerate().map(device).collect()
}

/// Node `a` with local devices.
pub(crate) fn one_node(numa: &[i64]) -> World {
    let mut world = cluster(&["a"]);
    set_slice(&mut world, "s", json!({"nodeName": "a", "devices": devices(numa)}));
    world
}

pub(crate) fn claim(name: &str, version: u64, devices: Value, status: Value) -> Arc<ResourceClaim> {
    let metadata = json!({"name": name, "namespace": "default", "uid": name, "resourceVersion": version.to_string()});
    let claim = json!({"metadata": metadata, "spec": {"devices": devices}, "status": status});
    Arc::new(serde_json::from_value(claim).unwrap())
}

pub(crate) fn store(world: &mut World, claim: Arc<ResourceClaim>) -> bool {
    let key = format!("default/{}", claim.metadata.name.as_deref().unwrap());
    world.cluster.devices.set_claim(&key, Some(claim))
}

fn user(claims: &[&str]) -> Pod {
    let entry = |(at, name): (usize, &&str)| json!({"name": format!("e{at}"), "resourceClaimName": name});
    let entries: Vec<_> = claims.iter().enumerate().map(entry).collect();
    pod("p", json!({"resourceClaims": entries}))
}

/// Stores an unallocated claim, and returns a pod that uses it.
pub(crate) fn claiming(world: &mut World, name: &str, devices: Value) -> Pod {
    store(world, claim(name, 1, devices, json!({})));
    user(&[name])
}

/// The fields of `exactly` or of a subrequest. A count of 0 stands for mode `All`.
fn wanted(count: usize, test: &str) -> Value {
    let mut wanted = match count {
        0 => json!({"deviceClassName": "any", "allocationMode": "All"}),
        _ => json!({"deviceClassName": "any", "allocationMode": "ExactCount", "count": count}),
    };
    if !test.is_empty() {
        let expression = format!("device.attributes[\"{DRIVER}\"].{test}");
        wanted["selectors"] = json!([{"cel": {"expression": expression}}]);
    }
    wanted
}

pub(crate) fn exactly(name: &str, count: usize, test: &str) -> Value {
    json!({"name": name, "exactly": wanted(count, test)})
}

/// A request with the subrequests `s0`, `s1`, ...
pub(crate) fn first_available(name: &str, alternatives: &[(usize, &str)]) -> Value {
    let subrequest = |(at, (count, test)): (usize, &(usize, &str))| {
        let mut subrequest = wanted(*count, test);
        subrequest["name"] = json!(format!("s{at}"));
        subrequest
    };
    json!({"name": name, "firstAvailable": alternatives.iter().enumerate().map(subrequest).collect::<Vec<_>>()})
}

pub(crate) fn one_device() -> Value {
    json!({"requests": [exactly("r", 1, "")]})
}

pub(crate) fn placed(world: &mut World, pod: &Pod) -> Placement {
    match world.decide(pod) {
        Decision::Placed(placement) => placement,
        Decision::Unschedulable(refusal) => panic!("{}", refusal.message),
    }
}

pub(crate) fn refused(world: &mut World, pod: &Pod) -> FitError {
    match world.decide(pod) {
        Decision::Placed(placement) => panic!("placed on {}", placement.node),
        Decision::Unschedulable(refusal) => refusal,
    }
}

/// Returns the request and device of each result.
fn results(binding: &ClaimBinding) -> Vec<(String, String)> {
    let results = binding
        .allocation
        .devices
        .iter()
        .flat_map(|devices| &devices.results)
        .flatten();
    results
        .map(|result| (result.request.clone(), result.device.clone()))
        .collect()
}

/// Returns `request=device ...`, or why the only node was refused.
pub(crate) fn outcome(world: &mut World, pod: &Pod) -> String {
    let Decision::Placed(placement) = world.decide(pod) else {
        let verdict = world.verdicts(pod).remove("a").unwrap();
        return verdict.strip_prefix("DynamicResources: ").unwrap().to_owned();
    };
    let all = placement.claims.iter().flat_map(results);
    all.map(|(request, device)| format!("{request}={device}"))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn requests_get_the_first_devices_that_satisfy_all_of_them() {
    let none = "cannot allocate all claims";
    let numa = |requests: &[&str]| json!([{"matchAttribute": "gpu.test/numa", "requests": requests}]);
    let free = || json!([]);
    let table = [
        (vec![], free(), ""),
        (vec![exactly("r", 2, "")], free(), "r=d0 r=d1"),
        (vec![exactly("r", 5, "")], free(), none),
        (vec![exactly("r", 1, "numa == 1")], free(), "r=d1"),
        (
            vec![exactly("r", 1, ""), exactly("q", 1, "index == 0")],
            free(),
            "r=d1 q=d0",
        ),
        (vec![exactly("r", 0, "numa == 1")], free(), "r=d1 r=d3"),
        (vec![exactly("r", 0, "numa == 7")], free(), none),
        (
            vec![exactly("r", 2, ""), exactly("q", 0, "numa == 1")],
            free(),
            "r=d0 r=d2 q=d1 q=d3",
        ),
        (vec![exactly("r", 2, "")], numa(&[]), "r=d1 r=d3"),
        (vec![exactly("r", 3, "")], numa(&[]), none),
        (
            vec![exactly("r", 1, ""), exactly("q", 2, "")],
            numa(&["q"]),
            "r=d0 q=d1 q=d3",
        ),
        (
            vec![exactly("r", 1, "")],
            json!([{"matchAttribute": "other.test/numa"}]),
            none,
        ),
        (
            vec![first_available("r", &[(5, ""), (2, ""), (1, "")])],
            free(),
            "r/s1=d0 r/s1=d1",
        ),
        (
            vec![first_available("r", &[(33, ""), (0, "numa == 7"), (0, "numa == 1")])],
            free(),
            "r/s2=d1 r/s2=d3",
        ),
        (
            vec![first_available("r", &[(3, ""), (1, "")]), exactly("q", 2, "")],
            free(),
            "r/s1=d0 q=d1 q=d2",
        ),
        (
            vec![first_available("r", &[(3, ""), (2, "")])],
            numa(&["r"]),
            "r/s1=d1 r/s1=d3",
        ),
        (
            vec![first_available("r", &[(3, ""), (2, "")])],
            numa(&["r/s0"]),
            "r/s1=d0 r/s1=d1",
        ),
        (
            vec![exactly("r", 33, "")],
            free(),
            "claim default/c: number of requested devices 33 exceeds the claim limit of 32",
        ),
        (
            vec![exactly("r", 0, "")],
            numa(&[]),
            "claim default/c, request r: cannot add device gpu.test/p/d1 because a claim constraint would not be satisfied",
        ),
        (
            vec![json!({"name": "r", "exactly": {"deviceClassName": "tpu"}})],
            free(),
            "request r: device class tpu does not exist",
        ),
    ];
    for (requests, constraints, expected) in table {
        let mut world = one_node(&[0, 1, 2, 1]);
        let spec = json!({"requests": requests, "constraints": constraints});
        let pod = claiming(&mut world, "c", spec.clone());
        assert_eq!(outcome(&mut world, &pod), expected, "{spec}");
    }
}

#[test]
fn only_the_latest_generation_of_a_valid_pool_is_used() {
    let slice = |device: &str, generation: i64, count: i64| json!({"nodeName": "a", "pool": {"generation": generation, "resourceSliceCount": count}, "devices": [{"name": device}]});
    let table = [
        (vec![slice("old", 1, 1), slice("new", 2, 1)], 0, "r=new"),
        (vec![slice("x", 1, 2), slice("y", 1, 2)], 0, "r=x r=y"),
        (vec![slice("x", 1, 2)], 1, "r=x"),
        (
            vec![slice("x", 1, 2)],
            0,
            "claim default/c, request r: asks for all devices, but resource pool gpu.test/p is currently being updated",
        ),
        (
            vec![slice("x", 1, 2), slice("x", 1, 2)],
            1,
            "pool p is invalid: duplicate device name x",
        ),
    ];
    for (slices, count, expected) in table {
        let mut world = cluster(&["a"]);
        for (at, slice) in slices.into_iter().enumerate() {
            set_slice(&mut world, &format!("s{at}"), slice);
        }
        let pod = claiming(&mut world, "c", json!({"requests": [exactly("r", count, "")]}));
        assert_eq!(outcome(&mut world, &pod), expected);
    }
}

#[test]
fn allocation_selects_the_nodes_that_reach_its_devices() {
    let selector = |field: &str, key: &str| json!({"nodeSelectorTerms": [{field: [{"key": key, "operator": "In", "values": ["b"]}]}]});
    let by_label = selector("matchExpressions", "kubernetes.io/hostname");
    let none = "DynamicResources: cannot allocate all claims";
    let table = [
        (json!({"nodeName": "b"}), none, selector("matchFields", "metadata.name")),
        (json!({"nodeSelector": by_label}), none, by_label),
        (json!({"allNodes": true}), "ok", Value::Null),
    ];
    for (mut slice, on_a, expected) in table {
        let mut world = cluster(&["a", "b"]);
        slice["devices"] = devices(&[0, 0]);
        set_slice(&mut world, "s", slice);
        let pod = claiming(&mut world, "c", json!({"requests": [exactly("r", 2, "")]}));
        assert_eq!(world.verdicts(&pod), texts([("a", on_a), ("b", "ok")]));
        assert_eq!(
            json!(placed(&mut world, &pod).claims[0].allocation.node_selector),
            expected
        );
    }
}

#[test]
fn allocation_has_class_config_and_the_claim_config_of_chosen_requests() {
    let opaque = |text: &str| json!({"driver": DRIVER, "parameters": {"for": text}});
    let mut world = one_node(&[0, 0]);
    set_class(&mut world, "any", json!({"config": [{"opaque": opaque("class")}]}));
    let config = ["q", "q/s0", "q/s1"].map(|name| json!({"requests": [name], "opaque": opaque(name)}));
    let config = [&[json!({"opaque": opaque("all")})][..], &config[..]].concat();
    let requests = [exactly("r", 1, ""), first_available("q", &[(2, ""), (1, "")])];
    let pod = claiming(&mut world, "c", json!({"requests": requests, "config": config}));
    assert_eq!(
        json!(placed(&mut world, &pod).claims[0].allocation)["devices"]["config"],
        json!([
            {"source": "FromClass", "requests": ["r", "q/s1"], "opaque": opaque("class")},
            {"source": "FromClaim", "opaque": opaque("all")},
            {"source": "FromClaim", "requests": ["q"], "opaque": opaque("q")},
            {"source": "FromClaim", "requests": ["q/s1"], "opaque": opaque("q/s1")},
        ])
    );
}

#[test]
fn selector_error_on_one_node_aborts_the_attempt() {
    let mut world = cluster(&["a", "b"]);
    set_slice(&mut world, "a", json!({"nodeName": "a", "devices": devices(&[0])}));
    set_slice(
        &mut world,
        "b",
        json!({"nodeName": "b", "pool": {"name": "q"}, "devices": [{"name": "bare"}]}),
    );
    let pod = claiming(&mut world, "c", json!({"requests": [exactly("r", 1, "numa == 0")]}));
    let refusal = refused(&mut world, &pod);
    assert!(refusal.is_error && refusal.plugins.is_empty());
    assert_eq!(
        refusal.message,
        "running \"DynamicResources\" filter plugin: claim default/c: selector #0: CEL runtime error: no such key: numa"
    );
    // A request's selectors never see a device that its class rules out.
    let expression = "has(device.attributes[\"gpu.test\"].numa)";
    set_class(
        &mut world,
        "any",
        json!({"selectors": [{"cel": {"expression": expression}}]}),
    );
    assert_eq!(world.node_or_message(&pod), "a");
}

#[test]
fn admin_access_ignores_holders_and_holds_nothing() {
    let mut world = one_node(&[0]);
    let mut request = exactly("r", 0, "");
    request["exactly"]["adminAccess"] = json!(true);
    for (name, spec) in [
        ("before", json!({"requests": [request]})),
        ("plain", one_device()),
        ("after", json!({"requests": [request]})),
    ] {
        let pod = claiming(&mut world, name, spec);
        let claims = placed(&mut world, &pod).claims;
        let flag = &json!(claims[0].allocation)["devices"]["results"][0]["adminAccess"];
        assert_eq!(*flag, json!((name != "plain").then_some(true)));
        world.cluster.devices.assume(&claims);
    }
}

#[test]
fn in_flight_device_is_held_until_the_outcome_of_its_write_is_known() {
    let mut world = one_node(&[0]);
    let (first, second) = (
        claiming(&mut world, "c", one_device()),
        claiming(&mut world, "d", one_device()),
    );
    let claims = placed(&mut world, &first).claims;
    world.cluster.devices.assume(&claims);
    assert_eq!(outcome(&mut world, &second), "cannot allocate all claims");
    assert_eq!(
        outcome(&mut world, &first),
        "resource claim default/c is in the process of being allocated"
    );
    assert!(world.cluster.devices.settle(&claims[0], None), "nothing was written");
    assert_eq!(outcome(&mut world, &second), "r=d0");

    // The write on version 1 timed out: only the same claim may have the device, until version 2 shows that it failed.
    world.cluster.devices.assume(&claims);
    assert!(!world.cluster.devices.settle(&claims[0], Some(1)));
    assert_eq!(outcome(&mut world, &second), "cannot allocate all claims");
    assert_eq!(outcome(&mut world, &first), "r=d0");
    assert!(store(&mut world, claim("c", 2, one_device(), json!({}))));
    assert_eq!(outcome(&mut world, &second), "r=d0");
}

#[test]
fn allocated_claim_is_shared_or_deallocated_when_unused() {
    let mut world = cluster(&["a", "b"]);
    set_slice(&mut world, "s", json!({"nodeName": "b", "devices": devices(&[0])}));
    claiming(&mut world, "c", one_device());
    let claims = placed(&mut world, &user(&["c", "c"])).claims;
    assert_eq!(claims.len(), 1);
    let reserved = |uids: &[&str]| {
        let consumers: Vec<_> = uids
            .iter()
            .map(|uid| json!({"resource": "pods", "name": "x", "uid": uid}))
            .collect();
        claim(
            "c",
            2,
            one_device(),
            json!({"allocation": claims[0].allocation, "reservedFor": consumers}),
        )
    };
    store(&mut world, reserved(&["other"]));
    let placement = placed(&mut world, &user(&["c"]));
    assert_eq!((&*placement.node, placement.claims[0].is_new), ("b", false));
    store(&mut world, reserved(&["other"; 256]));
    assert_eq!(outcome(&mut world, &user(&["c"])), "resourceclaim in use");

    world.cluster.remove_node("b");
    let table: [(&[&str], _); 3] = [
        (&["other"], "still not schedulable"),
        (&["uid-p"], "deallocation of ResourceClaim completed"),
        (&[], "deallocation of ResourceClaim completed"),
    ];
    for (consumers, post_filter) in table {
        store(&mut world, reserved(consumers));
        let refusal = refused(&mut world, &user(&["c"]));
        let expected = format!(
            "0/1 nodes are available: 1 resourceclaim not available on the node. {post_filter}, preemption: 0/1 nodes are \
             available: 1 Preemption is not helpful for scheduling."
        );
        assert_eq!(refusal.message, expected);
        let version = refusal.deallocate.map(|claim| claim.resource_version);
        assert_eq!(
            version.as_deref(),
            post_filter.starts_with("deallocation").then_some("2")
        );
    }
}

#[test]
fn search_proves_a_shortage_of_equal_devices_and_gives_up_on_a_hard_problem() {
    let mut world = one_node(&[0; 31]).with_args("DynamicResources", json!({"filterTimeout": "1ms"}));
    let requests = [exactly("r", 16, ""), exactly("q", 16, "")];
    let pod = claiming(&mut world, "c", json!({"requests": requests}));
    assert_eq!(outcome(&mut world, &pod), "cannot allocate all claims");
    // The constraint makes every device distinct.
    let requests = [exactly("r", 15, ""), exactly("q", 16, ""), exactly("last", 1, "")];
    let constraints = json!([{"matchAttribute": "gpu.test/index", "requests": ["last"]}]);
    let pod = claiming(
        &mut world,
        "c",
        json!({"requests": requests, "constraints": constraints}),
    );
    assert_eq!(outcome(&mut world, &pod), "timed out trying to allocate devices");
}

#[test]
fn pod_is_gated_until_its_claim_exists_and_requeued_by_device_events() {
    let (mut world, pod) = (one_node(&[0]), Arc::new(user(&["c"])));
    let mut queue = SchedulingQueue::new(&Config::default());
    queue.upsert(Arc::clone(&pod), 0);
    assert!(queue.pop(0).is_some() && awaits_claims(&world.cluster, &world.profile, &pod));
    queue.gate("default/p");
    let (own, other) = (
        claim("c", 1, one_device(), json!({})),
        claim("d", 1, one_device(), json!({})),
    );
    assert_eq!(
        queue.changed(Event::Devices, 0) + queue.changed(Event::ResourceClaim(&other), 0),
        0
    );
    assert_eq!((queue.pop(0).is_some(), queue.stats().gated), (false, 1));
    store(&mut world, Arc::clone(&own));
    assert_eq!(queue.changed(Event::ResourceClaim(&own), 0), 1);
    assert!(!awaits_claims(&world.cluster, &world.profile, &pod));

    let new_node = node("b", json!({}));
    let table = [
        (Event::Devices, 1),
        (Event::ResourceClaim(&own), 1),
        (
            Event::Node {
                before: None,
                now: &new_node,
            },
            1,
        ),
        (Event::ResourceClaim(&other), 0),
    ];
    for (event, requeued) in table {
        assert!(queue.pop(0).is_some());
        queue.refused("default/p", [Plugin::DynamicResources].into(), 0);
        assert_eq!(queue.changed(event, 0), requeued, "{event:?}");
    }
}

/// Tries every assignment of devices to `slots`, each of which accepts one NUMA node or (`None`) any.
fn is_solvable(slots: &[(Option<i64>, bool)], free: &[i64], shared: Option<i64>) -> bool {
    let Some(((accepts, constrained), rest)) = slots.split_first() else {
        return true;
    };
    free.iter().enumerate().any(|(at, numa)| {
        let others = [&free[..at], &free[at + 1..]].concat();
        accepts.is_none_or(|only| only == *numa)
            && (!*constrained || shared.is_none_or(|shared| shared == *numa))
            && is_solvable(rest, &others, if *constrained { Some(*numa) } else { shared })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn pruned_search_finds_a_solution_whenever_one_exists(
        numa in prop::collection::vec(0..3_i64, 1..7),
        requests in prop::collection::vec((1..3_usize, prop::option::weighted(0.4, 0..3_i64), any::<bool>()), 1..4),
    ) {
        let (mut written, mut constrained, mut slots) = (Vec::new(), Vec::new(), Vec::new());
        for (at, (count, accepts, is_constrained)) in requests.into_iter().enumerate() {
            let test = accepts.map(|numa| format!("numa == {numa}")).unwrap_or_default();
            written.push(exactly(&format!("r{at}"), count, &test));
            constrained.extend(is_constrained.then(|| format!("r{at}")));
            slots.extend(vec![(accepts, is_constrained); count]);
        }
        let constraint = json!({"matchAttribute": "gpu.test/numa", "requests": constrained});
        let constraints = Vec::from_iter((!constrained.is_empty()).then_some(constraint));
        let mut world = one_node(&numa);
        let pod = claiming(&mut world, "c", json!({"requests": written, "constraints": constraints}));
        prop_assert_eq!(matches!(world.decide(&pod), Decision::Placed(_)), is_solvable(&slots, &numa, None));
    }

    /// Decisions, writes that commit at once, late or never, deallocations and a lagging informer, in any order.
    #[test]
    fn no_device_is_allocated_twice(steps in prop::collection::vec((0..8_u8, 0..4_usize), 0..120)) {
        let mut world = one_node(&[0; 3]);
        let names = ["c0", "c1", "c2", "c3"];
        let spec = |at: usize| json!({"requests": [exactly("r", 1 + at % 2, "")]});
        let pods: Vec<Pod> = (0..4).map(|at| claiming(&mut world, names[at], spec(at))).collect();
        // The API server's state: each claim's version and allocation. Then the in-flight bindings, writes and events.
        let mut stored: Vec<(u64, Option<ClaimBinding>)> = vec![(1, None); 4];
        let (mut binding, mut sent, mut events) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (step, at) in steps {
            let mut write = None;
            match step {
                0 | 1 => {
                    if let Decision::Placed(mut placement) = world.decide(&pods[at]) {
                        world.cluster.devices.assume(&placement.claims);
                        binding.extend(placement.claims.pop().filter(|claim| claim.is_new).map(|claim| (at, claim)));
                    }
                }
                2..=4 => {
                    if let Some(claim) = binding.remove(&at) {
                        let written_on = (step != 4 && stored[at].1.is_none()).then_some(stored[at].0);
                        world.cluster.devices.settle(&claim, written_on);
                        let request = written_on.map(|version| (at, version, Some(claim)));
                        if step == 2 { write = request } else { sent.extend(request) }
                    }
                }
                5 => write = sent.pop(),
                6 => write = Some((at, stored[at].0, None)),
                _ => {
                    for event in events.drain(..events.len().min(at + 1)) {
                        store(&mut world, event);
                    }
                }
            }
            if let Some((at, version, allocated)) = write.filter(|(at, version, _)| stored[*at].0 == *version) {
                let status = json!({"allocation": allocated.as_ref().map(|claim| &claim.allocation)});
                events.push(claim(names[at], version + 1, spec(at), status));
                stored[at] = (version + 1, allocated);
            }
            let taken: Vec<_> = stored.iter().flat_map(|(_, claim)| claim).flat_map(results).map(|(_, device)| device).collect();
            prop_assert_eq!(taken.iter().collect::<BTreeSet<_>>().len(), taken.len(), "{:?}", taken);
        }
    }
}
