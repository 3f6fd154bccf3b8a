//! Tests of the planners' limits: output and peak memory for objects whose fields multiply.

use proptest::prelude::*;
use serde_json::{Value, json};

use crate::policies::plan::{MEMBERS_MAX, RANGES_MAX, RULES_MAX};
use crate::services::budget::{CHAINS_MAX, ELEMENTS_MAX};
use crate::{PlanSize, Reserved, plan_size};

fn address(network: u8, number: usize) -> String {
    format!(
        "10.{}.{}.{}",
        usize::from(network) + (number >> 16),
        (number >> 8) & 255,
        number & 255
    )
}

fn list(count: usize, item: impl Fn(usize) -> Value) -> Vec<Value> {
    (0..count).map(item).collect()
}

fn service(number: usize, ports: usize, endpoints: usize, external: usize, affinity: usize) -> [Value; 2] {
    let name = format!("s{number}");
    let ports = list(
        ports,
        |port| json!({"name": format!("p{port}"), "port": port + 1, "protocol": "UDP"}),
    );
    let metadata = json!({"namespace": "a", "name": name, "labels": {"kubernetes.io/service-name": name}});
    [
        json!({"kind": "Service", "metadata": metadata, "spec": {
            "clusterIPs": [address(96, number)], "ports": ports, "externalTrafficPolicy": "Local",
            "externalIPs": list(external, |ip| json!(address(200, ip))),
            "sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": affinity}}}}),
        json!({"kind": "EndpointSlice", "metadata": metadata, "addressType": "IPv4", "ports": ports,
            "endpoints": list(endpoints, |ip| json!({"addresses": [address(1, ip)], "nodeName": "here"}))}),
    ]
}

/// Builds a policy for all pods, whose egress rules each have their own peers and ports.
fn policy(number: usize, rules: usize, peers: usize, ports: usize, is_named: bool) -> Value {
    let rule = |rule: usize| {
        let peer = |peer: usize| match peer % 2 {
            0 => json!({"podSelector": {"matchExpressions": [
                {"key": format!("k{number}-{rule}-{peer}"), "operator": "DoesNotExist"}]}}),
            _ => json!({"ipBlock": {"cidr": format!("{}/32", address(100, 2 * (rule + peer)))}}),
        };
        let port = |port: usize| match is_named {
            true => json!({"port": format!("p{port}")}),
            false => json!({"port": 1 + rule + 2 * port}),
        };
        json!({"to": list(peers, peer), "ports": list(ports, port)})
    };
    json!({"kind": "NetworkPolicy", "metadata": {"namespace": "a", "name": format!("p{number}")},
        "spec": {"podSelector": {}, "policyTypes": ["Egress"], "egress": list(rules, rule)}})
}

fn pod(number: usize) -> Value {
    json!({"kind": "Pod", "metadata": {"namespace": "a", "name": format!("p{number}")},
        "spec": {"nodeName": if number < 110 { "here" } else { "there" }, "containers": []},
        "status": {"podIP": address(1, number)}})
}

/// Plans the objects, and checks the peak memory against their size and that of the output.
fn plan(objects: &[Value]) -> PlanSize {
    let mut size = PlanSize::default();
    let peak = allocation_counter::measure(|| size = plan_size(objects, "here", &Reserved::default())).bytes_max;
    let input: usize = objects.iter().map(|object| object.to_string().len()).sum();
    // A refused object may be built and dropped again.
    let refused = if size.warnings > 0 { 64 << 20 } else { 0 };
    let allowed = (1 << 20) + 64 * input + 1024 * size.elements + 8192 * size.rules + refused;
    assert!(
        peak < allowed as u64,
        "{peak} bytes for {input} bytes of input and {size:?}"
    );
    size
}

#[test]
fn service_whose_fields_multiply_is_refused_and_its_neighbour_is_not() {
    let alone = plan(&service(1, 2, 3, 1, 10));
    for large in [service(0, 2000, 1000, 0, 10), service(0, 2000, 0, 2000, 10)] {
        let size = plan(&[service(1, 2, 3, 1, 10), large].concat());
        assert_eq!((size.elements, size.warnings), (alone.elements + 1, 1));
    }
}

#[test]
fn chains_of_a_namespace_are_limited() {
    let services = (0..CHAINS_MAX + 10).flat_map(|number| service(number, 1, 1, 0, 1 + number));
    assert_eq!(plan(&Vec::from_iter(services)).warnings, 10);
}

#[test]
fn chains_of_source_ranges_are_limited() {
    let services = (0..CHAINS_MAX + 10).map(|number| {
        let [mut guarded, _] = service(number, 1, 0, 0, 0);
        guarded["spec"]["type"] = json!("LoadBalancer");
        guarded["spec"]["loadBalancerSourceRanges"] = json!([format!("{}/32", address(100, number))]);
        guarded["status"] = json!({"loadBalancer": {"ingress": [{"ip": address(200, number)}]}});
        guarded
    });
    assert_eq!(plan(&Vec::from_iter(services)).warnings, 10);
}

#[test]
fn frontends_and_affinity_do_not_multiply_the_cost_of_endpoints() {
    for (affinity, external) in [("None", 8), ("None", 1000), ("ClientIP", 1)] {
        let [mut large, slice] = service(0, 6, 1000, external, 10);
        large["spec"]["sessionAffinity"] = json!(affinity);
        assert_eq!(
            plan(&[large, slice]).warnings,
            0,
            "{affinity} with {external} external IPs"
        );
    }
}

#[test]
fn policy_whose_fields_multiply_is_refused_and_its_neighbour_is_not() {
    let small = [list(600, pod), vec![policy(0, 1, 2, 1, false)]].concat();
    let alone = plan(&small);
    for large in [
        policy(1, 1, 2000, 2000, true),
        policy(1, RULES_MAX + 1, 0, 1, false),
        policy(1, 1, 0, RANGES_MAX / 5, false),
        policy(1, MEMBERS_MAX / 500, 1, 0, false),
    ] {
        let size = plan(&[small.clone(), vec![large]].concat());
        assert_eq!(size, PlanSize { warnings: 1, ..alone });
    }
}

/// Returns sizes that are spread evenly over the orders of magnitude.
fn count(bits_max: u32) -> impl Strategy<Value = usize> {
    (0..=bits_max).prop_flat_map(|bits| 0..1_usize << bits)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn services_of_a_namespace_stay_within_the_limits(
        shapes in prop::collection::vec((count(10), count(10), count(10), 1..4_usize), 1..6),
    ) {
        let build = |(number, shape): (usize, &(_, _, _, _))| service(number, shape.0, shape.1, shape.2, shape.3);
        let size = plan(&Vec::from_iter(shapes.iter().enumerate().flat_map(build)));
        prop_assert!(size.elements <= ELEMENTS_MAX + shapes.len());
    }

    #[test]
    fn policies_of_a_namespace_stay_within_the_limits(
        shapes in prop::collection::vec((count(7), count(7), count(7), any::<bool>()), 1..4),
        pods in count(9),
    ) {
        let build = |(number, shape): (usize, &(_, _, _, _))| policy(number, shape.0, shape.1, shape.2, shape.3);
        let size = plan(&Vec::from_iter(shapes.iter().enumerate().map(build).chain((0..pods).map(pod))));
        prop_assert!(size.rules <= RULES_MAX + 8 && size.elements <= MEMBERS_MAX + RANGES_MAX + 2 * pods);
    }
}
