//! Tests of ingress address selection.

use serde_json::{Value, json};

use super::*;
use crate::fixtures::{node, object, objects, service};

fn balanced(name: &str, created: &str, port: u16, addresses: &[&str]) -> Service {
    let ingress: Vec<Value> = addresses.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP"})).collect();
    object(json!({
        "metadata": {"name": name, "namespace": "ns", "uid": name, "creationTimestamp": created},
        "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"], "ports": [{"port": port, "protocol": "TCP"}]},
        "status": {"loadBalancer": {"ingress": ingress}},
    }))
}

fn nodes(changes: &[(usize, Value)]) -> Vec<Arc<Node>> {
    let nodes = (1..=3).map(|number| {
        let mut node = serde_json::to_value(node(number, "z")).unwrap();
        for (_, change) in changes.iter().filter(|(of, _)| *of == number) {
            for (path, value) in change.as_object().unwrap() {
                let (parent, field) = path.rsplit_once('/').unwrap();
                node.pointer_mut(parent).unwrap()[field] = value.clone();
            }
        }
        node
    });
    objects(&nodes.collect::<Vec<_>>())
}

fn addresses(
    service: &Service,
    nodes: &[Arc<Node>],
    slices: &[Arc<EndpointSlice>],
    others: &[Arc<Service>],
) -> Result<Vec<String>, NoAddress> {
    let view = View {
        service,
        nodes,
        slices,
        others,
        api_ports: &[16443, 6443],
        used_ports: &[],
    };
    plan(&view).map(|ingress| ingress.into_iter().map(|ingress| ingress.ip.unwrap()).collect())
}

fn ips(numbers: &[u8]) -> Vec<String> {
    numbers.iter().map(|number| format!("192.168.0.{number}")).collect()
}

#[test]
fn only_eligible_nodes_are_published() {
    let service = service(json!({"type": "LoadBalancer"}));
    let excluded = "node.kubernetes.io/exclude-from-external-load-balancers";
    let external = json!([
        {"type": "InternalIP", "address": "192.168.0.1"}, {"type": "ExternalIP", "address": "192.0.2.1"},
        {"type": "ExternalIP", "address": "2001:db8::1"}, {"type": "Hostname", "address": "n1"},
    ]);
    let cases: [(Vec<(usize, Value)>, Vec<String>); 5] = [
        (vec![], ips(&[1, 2, 3])),
        (
            vec![(
                1,
                json!({"/status/conditions": [{"type": "Ready", "status": "Unknown"}]}),
            )],
            ips(&[2, 3]),
        ),
        (vec![(2, json!({"/metadata/labels": {excluded: ""}}))], ips(&[1, 3])),
        (
            vec![(3, json!({"/metadata/deletionTimestamp": "2023-11-14T22:13:20Z"}))],
            ips(&[1, 2]),
        ),
        (
            vec![(1, json!({"/status/addresses": external}))],
            [vec!["192.0.2.1".to_owned()], ips(&[1, 2, 3])].concat(),
        ),
    ];
    for (changes, wanted) in cases {
        assert_eq!(
            addresses(&service, &nodes(&changes), &[], &[]),
            Ok(wanted),
            "{changes:?}"
        );
    }
    assert_eq!(addresses(&service, &[], &[], &[]), Err(NoAddress::NoNodes));
}

#[test]
fn local_traffic_goes_to_nodes_with_ready_endpoints() {
    let service = service(json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local"}));
    let endpoint =
        |node: &str, ready: bool| json!({"addresses": ["10.0.0.1"], "nodeName": node, "conditions": {"ready": ready}});
    let slice =
        json!({"metadata": {}, "addressType": "IPv4", "endpoints": [endpoint("n1", true), endpoint("n2", false)]});
    let slices = objects(&[slice]);
    assert_eq!(addresses(&service, &nodes(&[]), &slices, &[]), Ok(ips(&[1])));
    assert_eq!(addresses(&service, &nodes(&[]), &[], &[]), Err(NoAddress::NoNodes));
}

#[test]
fn address_and_port_belong_to_one_service() {
    let (early, late) = ("2023-11-14T22:13:20Z", "2023-11-14T22:13:21Z");
    let cases = [
        // Different ports do not conflict. The same port conflicts only on the other Service's addresses.
        (
            balanced("b", late, 80, &[]),
            balanced("a", early, 81, &["192.168.0.1"]),
            Ok(ips(&[1, 2, 3])),
        ),
        (
            balanced("b", late, 80, &[]),
            balanced("a", early, 80, &["192.168.0.1"]),
            Ok(ips(&[2, 3])),
        ),
        // The current holder keeps the address, regardless of age.
        (
            balanced("b", early, 80, &[]),
            balanced("a", late, 80, &["192.168.0.1"]),
            Ok(ips(&[2, 3])),
        ),
        // If both hold the address, the older Service keeps it.
        (
            balanced("b", early, 80, &["192.168.0.1"]),
            balanced("a", late, 80, &["192.168.0.1"]),
            Ok(ips(&[1, 2, 3])),
        ),
        (
            balanced("b", late, 80, &["192.168.0.1"]),
            balanced("a", early, 80, &["192.168.0.1"]),
            Ok(ips(&[2, 3])),
        ),
        (
            balanced("b", late, 80, &[]),
            balanced("a", early, 80, &["192.168.0.1", "192.168.0.2", "192.168.0.3"]),
            Err(NoAddress::PortsTaken),
        ),
        (
            balanced("b", late, 6443, &[]),
            balanced("a", early, 80, &[]),
            Err(NoAddress::ApiPort(6443)),
        ),
    ];
    for (number, (service, other, wanted)) in cases.into_iter().enumerate() {
        assert_eq!(
            addresses(&service, &nodes(&[]), &[], &[Arc::new(other)]),
            wanted,
            "case {number}"
        );
    }
}

#[test]
fn other_load_balancer_classes_are_ignored() {
    for (spec, wanted) in [
        (json!({"type": "LoadBalancer"}), true),
        (
            json!({"type": "LoadBalancer", "loadBalancerClass": "engenho.io/node"}),
            true,
        ),
        (
            json!({"type": "LoadBalancer", "loadBalancerClass": "example.com/other"}),
            false,
        ),
        (json!({"type": "NodePort"}), false),
    ] {
        assert_eq!(is_wanted(&service(spec.clone())), wanted, "{spec}");
    }
}

#[test]
fn nodes_on_which_the_port_is_in_use_are_left_out() {
    let nodes = nodes(&[]);
    let used = |numbers: &[usize], protocol, user| -> Vec<UsedPort> {
        let on = |number: &usize| UsedPort {
            node: nodes[number - 1].metadata.name.clone().unwrap(),
            port: 22,
            protocol,
            user,
        };
        numbers.iter().map(on).collect()
    };
    let count = |service: &Service, slices: &[Arc<EndpointSlice>], used_ports: &[UsedPort]| {
        let view = View {
            service,
            nodes: &nodes,
            slices,
            others: &[],
            api_ports: &[],
            used_ports,
        };
        plan(&view).map(|ingress| ingress.len())
    };
    let new = balanced("new", "2023-11-14T22:13:20Z", 22, &[]);
    let old = balanced("old", "2023-11-14T22:13:20Z", 22, &["192.168.0.1"]);
    let everywhere = used(&[1, 2, 3], "TCP", PortUser::Host);
    assert_eq!(count(&old, &[], &used(&[2], "UDP", PortUser::Member)), Ok(3));
    assert_eq!(count(&old, &[], &used(&[2], "TCP", PortUser::Host)), Ok(2));
    assert_eq!(count(&old, &[], &used(&[2], "TCP", PortUser::Gateway)), Ok(3));
    assert_eq!(count(&new, &[], &used(&[2], "TCP", PortUser::Gateway)), Ok(2));
    for used in [&everywhere, &used(&[2], "TCP", PortUser::Member)] {
        assert_eq!(count(&old, &[], used), Err(NoAddress::PortInUse(used[0].clone())));
    }
    let mut forge = old.clone();
    let ports = forge.spec.as_mut().unwrap().ports.as_mut().unwrap();
    ports.push(serde_json::from_value(json!({"port": 443})).unwrap());
    assert_eq!(count(&forge, &[], &everywhere), Ok(3));

    let on_host = objects(&[
        json!({"metadata": {"name": "s"}, "addressType": "IPv4", "ports": [{"port": 22}],
        "endpoints": [{"addresses": ["192.168.0.3"]}]}),
    ]);
    assert_eq!(count(&new, &on_host, &everywhere), Ok(1));
    let mut restricted = new.clone();
    restricted.spec.as_mut().unwrap().load_balancer_source_ranges = Some(vec!["10.0.0.0/8".to_owned()]);
    assert!(count(&restricted, &on_host, &everywhere).is_err());
}

#[test]
fn external_ip_of_another_namespace_is_not_published() {
    for (namespace, port, held, expected) in [
        ("other", 80, &[][..], &[2, 3][..]),
        ("other", 81, &[], &[1, 2, 3]),
        ("other", 80, &["192.168.0.1"], &[1, 2, 3]),
        ("ns", 80, &[], &[1, 2, 3]),
    ] {
        let other: Service = object(json!({
            "metadata": {"name": "other", "namespace": namespace},
            "spec": {"externalIPs": ["192.168.0.1"], "ports": [{"port": port}]},
        }));
        let service = balanced("web", "2023-11-14T22:13:20Z", 80, held);
        assert_eq!(
            addresses(&service, &nodes(&[]), &[], &[Arc::new(other)]),
            Ok(ips(expected))
        );
    }
}
