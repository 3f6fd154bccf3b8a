//! Service proxy tests: packets are evaluated against the generated rules by the nftables model.

use std::collections::BTreeSet;
use std::net::IpAddr;

use engenho_nft::reserved::{Destination, Holder, Reserved};
use engenho_nft::{FlowTuple, Protocol};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::conntrack::{Frontend, is_stale};
use super::info::{NodeInfo, ServiceInfo, SliceInfo};
use super::layout::Layout;
use super::plan::LocalNode;
use super::state::{Change, Services};
use crate::desired::DesiredState;
use crate::model::{Lost, Model, Packet};
use crate::watch::{CompactObject, Update};
use crate::{Avoided, NodePorts};

const NODE: &str = "192.0.2.1";
const POD: &str = "10.1.0.9";
const OUTSIDE: &str = "198.51.100.7";

struct Fixture {
    services: Services,
    desired: DesiredState,
    model: Model,
}

fn compact<T: CompactObject>(object: Value) -> T
where
    T::Object: serde::de::DeserializeOwned,
{
    T::new(
        serde_json::from_value(object).unwrap(),
        "here",
        &mut T::Shared::default(),
    )
    .expect("the object is relevant to the proxy")
}

fn service(name: &str, spec: Value) -> Value {
    json!({"metadata": {"namespace": "default", "name": name}, "spec": spec})
}

/// Builds an EndpointSlice from IPs with conditions and hints. An endpoint is local if its IP ends in an odd number.
fn slice(name: &str, endpoints: &[(&str, Value)]) -> Value {
    let endpoint = |(address, more): &(&str, Value)| {
        let last: u8 = address.rsplit(['.', ':']).next().unwrap().parse().unwrap();
        let node = if last % 2 == 1 { "here" } else { "there" };
        let mut endpoint = json!({"addresses": [address], "nodeName": node});
        endpoint
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        endpoint
    };
    let version = if endpoints.first().is_some_and(|(address, _)| address.contains(':')) {
        "IPv6"
    } else {
        "IPv4"
    };
    json!({
        "metadata": {"namespace": "default", "name": format!("{name}-{version}"), "labels": {"kubernetes.io/service-name": name}},
        "addressType": version, "endpoints": endpoints.iter().map(endpoint).collect::<Vec<_>>(),
        "ports": [{"name": "http", "port": 8080}, {"name": "dns", "port": 5353, "protocol": "UDP"}],
    })
}

fn ready(addresses: &[&'static str]) -> Vec<(&'static str, Value)> {
    addresses.iter().map(|address| (*address, json!({}))).collect()
}

impl Fixture {
    fn with(node_ports: NodePorts) -> Self {
        let layout = Layout {
            pods: vec!["10.1.0.0/16".parse().unwrap(), "fd01::/48".parse().unwrap()],
            node_ports,
        };
        let local_node = LocalNode {
            served: vec!["10.96.0.10".parse().unwrap()],
            ..LocalNode::default()
        };
        let node = json!({"metadata": {"name": "here", "labels": {"topology.kubernetes.io/zone": "a"}},
            "status": {"addresses": [{"type": "InternalIP", "address": NODE}, {"type": "Hostname", "address": "here"}]}});
        let mut services = Services::new(layout, local_node);
        services.apply(Change::Service(Update::All(Vec::new())));
        services.apply(Change::Slice(Update::All(Vec::new())));
        assert!(!services.is_complete());
        services.apply(Change::Node(Update::All(vec![compact::<NodeInfo>(node)])));
        assert!(services.is_complete());
        Self {
            services,
            desired: DesiredState::default(),
            model: Model::default(),
        }
    }

    fn new(objects: &[Value]) -> Self {
        let mut fixture = Self::with(NodePorts::All);
        fixture.put(objects);
        fixture
    }

    fn put(&mut self, objects: &[Value]) {
        for object in objects {
            self.services.apply(match object.get("addressType") {
                Some(_) => Change::Slice(Update::One(compact::<SliceInfo>(object.clone()))),
                None => Change::Service(Update::One(compact::<ServiceInfo>(object.clone()))),
            });
        }
        self.sync();
    }

    fn sync(&mut self) {
        self.services.claim(&mut self.desired);
        self.model.sync(&mut self.desired);
    }

    fn avoid(&mut self, unreachable: &[&str], degraded: &[&str]) {
        let ranges = |addresses: &[&str]| addresses.iter().map(|it| format!("{it}/32").parse().unwrap()).collect();
        let avoided = Avoided {
            unreachable: ranges(unreachable),
            degraded: ranges(degraded),
        };
        self.services.apply(Change::Avoided(avoided.into()));
        self.sync();
    }

    fn own(&self) -> Vec<IpAddr> {
        [NODE, "127.0.0.1", "10.1.0.254", "10.96.0.10"]
            .map(|address| address.parse().unwrap())
            .into()
    }

    /// Returns all destinations that packets reach, with `*` if masqueraded, or how they are lost.
    fn ask(&self, from: &str, to: &str) -> String {
        self.ask_by(Protocol::Tcp, from, to)
    }

    fn ask_by(&self, protocol: Protocol, from: &str, to: &str) -> String {
        let outcomes: BTreeSet<String> = (0..12)
            .map(|roll| {
                let packet = Packet {
                    roll,
                    ..Packet::new(from, to, protocol)
                };
                match self.model.send(&self.own(), &packet) {
                    Ok(packet) if packet.masqueraded => format!("{}*", packet.destination),
                    Ok(packet) => packet.destination.to_string(),
                    Err(Lost::Dropped) => "dropped".to_owned(),
                    Err(Lost::Refused) => "refused".to_owned(),
                }
            })
            .collect();
        outcomes.into_iter().collect::<Vec<_>>().join(" ")
    }
}

fn web(more: Value) -> Value {
    let mut spec = json!({"clusterIPs": ["10.96.0.1"], "ports": [{"name": "http", "port": 80, "nodePort": 30080}]});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    service("web", spec)
}

#[test]
fn cluster_ip_balances_over_all_endpoints() {
    let fixture = Fixture::new(&[web(json!({})), slice("web", &ready(&["10.1.0.1", "10.1.0.2"]))]);
    // Pods keep their source IP. The node and external clients are masqueraded.
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.1:8080 10.1.0.2:8080");
    assert_eq!(fixture.ask(NODE, "10.96.0.1:80"), "10.1.0.1:8080* 10.1.0.2:8080*");
    assert_eq!(fixture.ask(OUTSIDE, "10.96.0.1:80"), "10.1.0.1:8080* 10.1.0.2:8080*");
    // Hairpin traffic is masqueraded.
    assert_eq!(fixture.ask("10.1.0.1", "10.96.0.1:80"), "10.1.0.1:8080* 10.1.0.2:8080");
    // Other ports of the cluster IP, other protocols and other IPs.
    assert_eq!(fixture.ask(POD, "10.96.0.1:81"), "refused");
    assert_eq!(fixture.ask_by(Protocol::Udp, POD, "10.96.0.1:80"), "refused");
    assert_eq!(fixture.ask(POD, "10.96.0.2:80"), "10.96.0.2:80");
    assert_eq!(fixture.ask(POD, "10.1.0.1:80"), "10.1.0.1:80");
}

#[test]
fn node_port_balances_over_all_endpoints() {
    let fixture = Fixture::new(&[
        web(json!({"type": "NodePort"})),
        slice("web", &ready(&["10.1.0.1", "10.1.0.2"])),
    ]);
    assert_eq!(fixture.ask(OUTSIDE, "192.0.2.1:30080"), "10.1.0.1:8080* 10.1.0.2:8080*");
    assert_eq!(fixture.ask(NODE, "192.0.2.1:30080"), "10.1.0.1:8080* 10.1.0.2:8080*");
    assert_eq!(
        fixture.ask("127.0.0.1", "127.0.0.1:30080"),
        "10.1.0.1:8080* 10.1.0.2:8080*"
    );
    assert_eq!(fixture.ask(OUTSIDE, "127.0.0.1:30080"), "127.0.0.1:30080");
    assert_eq!(fixture.ask(OUTSIDE, "192.0.2.9:30080"), "192.0.2.9:30080");

    let mut fixture = Fixture::with(NodePorts::Only(vec!["10.1.0.0/16".parse().unwrap()]));
    fixture.put(&[web(json!({"type": "NodePort"})), slice("web", &ready(&["10.1.0.1"]))]);
    assert_eq!(fixture.ask(OUTSIDE, "192.0.2.1:30080"), "192.0.2.1:30080");
    assert_eq!(fixture.ask(OUTSIDE, "10.1.0.254:30080"), "10.1.0.1:8080*");
}

#[test]
fn local_traffic_policies_use_only_local_endpoints() {
    let external = json!({"type": "NodePort", "externalTrafficPolicy": "Local"});
    let mut fixture = Fixture::new(&[web(external.clone()), slice("web", &ready(&["10.1.0.1", "10.1.0.2"]))]);
    // The client's source IP is preserved.
    assert_eq!(fixture.ask(OUTSIDE, "192.0.2.1:30080"), "10.1.0.1:8080");
    // Clients inside the cluster reach all endpoints.
    assert_eq!(fixture.ask(POD, "192.0.2.1:30080"), "10.1.0.1:8080 10.1.0.2:8080");
    assert_eq!(fixture.ask(NODE, "192.0.2.1:30080"), "10.1.0.1:8080* 10.1.0.2:8080*");
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.1:8080 10.1.0.2:8080");
    fixture.put(&[slice("web", &ready(&["10.1.0.2"]))]);
    assert_eq!(fixture.ask(OUTSIDE, "192.0.2.1:30080"), "dropped");
    assert_eq!(fixture.ask(POD, "192.0.2.1:30080"), "10.1.0.2:8080");
    fixture.put(&[slice("web", &[])]);
    assert_eq!(fixture.ask(OUTSIDE, "192.0.2.1:30080"), "refused");

    let internal = json!({"type": "NodePort", "internalTrafficPolicy": "Local"});
    let mut fixture = Fixture::new(&[web(internal), slice("web", &ready(&["10.1.0.1", "10.1.0.2"]))]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.1:8080");
    assert_eq!(fixture.ask(OUTSIDE, "192.0.2.1:30080"), "10.1.0.1:8080* 10.1.0.2:8080*");
    fixture.put(&[slice("web", &ready(&["10.1.0.2"]))]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "dropped");
}

#[test]
fn source_ranges_restrict_only_load_balancer_ips() {
    let ingress = |more: Value| {
        let mut object = web(json!({"type": "LoadBalancer", "externalIPs": ["203.0.113.1"],
            "loadBalancerSourceRanges": ["198.51.100.0/25"]}));
        let mut ingress = json!({"ip": "203.0.113.2"});
        ingress
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        object["status"] = json!({"loadBalancer": {"ingress": [ingress]}});
        object
    };
    let mut fixture = Fixture::new(&[ingress(json!({"ipMode": "VIP"})), slice("web", &ready(&["10.1.0.1"]))]);
    assert_eq!(fixture.ask(OUTSIDE, "203.0.113.1:80"), "10.1.0.1:8080*");
    assert_eq!(fixture.ask(OUTSIDE, "203.0.113.2:80"), "10.1.0.1:8080*");
    assert_eq!(fixture.ask("198.51.100.200", "203.0.113.2:80"), "dropped");
    assert_eq!(fixture.ask(POD, "203.0.113.2:80"), "dropped");
    assert_eq!(fixture.ask("198.51.100.200", "203.0.113.1:80"), "10.1.0.1:8080*");
    // With `ipMode: Proxy`, packets go to the load balancer untranslated.
    fixture.put(&[ingress(json!({"ipMode": "Proxy"}))]);
    assert_eq!(fixture.ask("198.51.100.200", "203.0.113.2:80"), "203.0.113.2:80");
    assert_eq!(fixture.ask(OUTSIDE, "203.0.113.1:80"), "10.1.0.1:8080*");
}

#[test]
fn only_the_best_rank_of_endpoints_is_used_and_the_last_is_kept() {
    let [a, b, c] = ["10.1.0.2", "10.1.0.4", "10.1.0.6"];
    let ending = json!({"conditions": {"ready": false, "serving": true, "terminating": true}});
    let hint = |zone: &str| json!({"hints": {"forZones": [{"name": zone}]}});
    let endpoints = [(a, hint("a")), (b, hint("b")), (c, ending)];
    let mut fixture = Fixture::new(&[web(json!({})), slice("web", &endpoints)]);
    for (unreachable, degraded, expected) in [
        (&[a][..], &[][..], b),
        (&[], &[a], b),
        (&[a], &[b], b),
        (&[], &[a, b], a),
        (&[a, b], &[], c),
        (&[a, b, c], &[], a),
        (&[], &[], a),
    ] {
        fixture.avoid(unreachable, degraded);
        assert_eq!(fixture.ask(POD, "10.96.0.1:80"), format!("{expected}:8080"));
        assert!(fixture.services.take_avoided().is_some());
    }
    fixture.avoid(&["10.1.9.9"], &[]);
    assert!(fixture.services.take_avoided().is_none());
}

#[test]
fn endpoint_is_withdrawn_once_it_no_longer_serves() {
    let [a, b] = ["10.1.0.2", "10.1.0.4"];
    let mut fixture = Fixture::new(&[web(json!({})), slice("web", &ready(&[a, b]))]);
    let mut withdrawn = |endpoints: &[(&str, Value)]| {
        fixture.put(&[slice("web", endpoints)]);
        Vec::from_iter(fixture.services.take_withdrawn().iter().map(IpAddr::to_string))
    };
    let ending = |serving: bool| json!({"conditions": {"ready": false, "serving": serving, "terminating": true}});
    assert_eq!(withdrawn(&[(a, ending(true)), (b, json!({}))]), [""; 0]);
    assert_eq!(withdrawn(&[(a, ending(false)), (b, json!({}))]), [a]);
    assert_eq!(withdrawn(&[]), [b]);
}

#[test]
fn local_policy_keeps_a_degraded_local_endpoint() {
    let spec = json!({"type": "NodePort", "externalTrafficPolicy": "Local"});
    let mut fixture = Fixture::new(&[web(spec), slice("web", &ready(&["10.1.0.1", "10.1.0.2"]))]);
    fixture.avoid(&[], &["10.1.0.1"]);
    assert_eq!(fixture.ask(OUTSIDE, "192.0.2.1:30080"), "10.1.0.1:8080");
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.2:8080");
}

#[test]
fn udp_flows_leave_only_an_unreachable_endpoint_that_is_not_the_last() {
    let [a, b] = ["10.1.0.2", "10.1.0.4"];
    let spec = json!({"clusterIPs": ["10.96.0.1"], "ports": [{"name": "dns", "port": 53, "protocol": "UDP"}]});
    let mut fixture = Fixture::new(&[service("dns", spec), slice("dns", &ready(&[a, b]))]);
    fixture.services.take_moved();
    let mut serving = |unreachable: &[&str], degraded: &[&str]| {
        fixture.avoid(unreachable, degraded);
        let moved = fixture.services.take_moved().into_values().flatten();
        Vec::from_iter(moved.flat_map(|serving| Vec::from_iter(serving.iter().map(|it| it.ip().to_string()))))
    };
    assert_eq!(serving(&[], &[a]), [""; 0]);
    assert_eq!(serving(&[a], &[]), [b]);
    assert_eq!(serving(&[a, b], &[]), [a, b]);
}

#[test]
fn terminating_endpoints_are_used_only_without_ready_ones() {
    let ending = json!({"conditions": {"ready": false, "serving": true, "terminating": true}});
    let waiting = json!({"conditions": {"ready": false, "serving": false}});
    let all = [
        ("10.1.0.1", json!({})),
        ("10.1.0.2", ending.clone()),
        ("10.1.0.3", waiting.clone()),
    ];
    let mut fixture = Fixture::new(&[web(json!({})), slice("web", &all)]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.1:8080");
    fixture.put(&[slice("web", &all[1..])]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.2:8080");
    fixture.put(&[slice("web", &all[2..])]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "refused");
}

#[test]
fn topology_hints_prefer_the_node_then_the_zone() {
    let zone = |zone: &str| json!({"hints": {"forZones": [{"name": zone}]}});
    let node = |node: &str, zone: &str| json!({"hints": {"forZones": [{"name": zone}], "forNodes": [{"name": node}]}});
    let asked =
        |endpoints: &[(&str, Value)]| Fixture::new(&[web(json!({})), slice("web", endpoints)]).ask(POD, "10.96.0.1:80");
    assert_eq!(
        asked(&[("10.1.0.1", zone("a")), ("10.1.0.2", zone("b"))]),
        "10.1.0.1:8080"
    );
    assert_eq!(
        asked(&[("10.1.0.1", zone("b")), ("10.1.0.2", zone("b"))]),
        "10.1.0.1:8080 10.1.0.2:8080"
    );
    assert_eq!(
        asked(&[("10.1.0.1", zone("a")), ("10.1.0.2", json!({}))]),
        "10.1.0.1:8080 10.1.0.2:8080"
    );
    let near = [
        ("10.1.0.1", node("here", "a")),
        ("10.1.0.3", node("there", "a")),
        ("10.1.0.2", node("there", "b")),
    ];
    assert_eq!(asked(&near), "10.1.0.1:8080");
    assert_eq!(asked(&near[1..]), "10.1.0.3:8080");
}

#[test]
fn dual_stack_and_udp_ports_are_translated() {
    let both = json!({"clusterIPs": ["10.96.0.1", "fd96::1"], "ports": [
        {"name": "http", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}]});
    let fixture = Fixture::new(&[
        service("web", both),
        slice("web", &ready(&["10.1.0.1"])),
        slice("web", &ready(&["fd01::2"])),
    ]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.1:8080");
    assert_eq!(fixture.ask("fd01::9", "[fd96::1]:80"), "[fd01::2]:8080");
    assert_eq!(
        fixture.ask_by(Protocol::Udp, "fd01::9", "[fd96::1]:53"),
        "[fd01::2]:5353"
    );
    assert_eq!(fixture.ask("fd01::9", "[fd96::1]:53"), "refused");
}

#[test]
fn headless_external_name_and_delegated_services_are_ignored() {
    let objects = [
        json!({"clusterIPs": ["None"], "clusterIP": "None"}),
        json!({"type": "ExternalName", "externalName": "example.org"}),
    ];
    for spec in objects {
        let object = serde_json::from_value(service("web", spec)).unwrap();
        assert_eq!(ServiceInfo::new(object, "here", &mut ()), None);
    }
    for label in [
        "service.kubernetes.io/service-proxy-name",
        "service.kubernetes.io/headless",
    ] {
        let mut labelled = web(json!({}));
        labelled["metadata"]["labels"] = json!({label: ""});
        let labelled = serde_json::from_value(labelled).unwrap();
        assert_eq!(ServiceInfo::new(labelled, "here", &mut ()), None, "{label}");
    }
}

/// The node serves the cluster DNS IP unless a Service with endpoints has it.
#[test]
fn node_local_service_ip_is_not_rejected_without_endpoints() {
    let spec = json!({"clusterIPs": ["10.96.0.10"], "ports": [{"name": "dns", "port": 53, "protocol": "UDP"}]});
    let mut fixture = Fixture::new(&[service("dns", spec)]);
    assert_eq!(fixture.ask_by(Protocol::Udp, POD, "10.96.0.10:53"), "10.96.0.10:53");
    fixture.put(&[slice("dns", &ready(&["10.1.0.2"]))]);
    assert_eq!(fixture.ask_by(Protocol::Udp, POD, "10.96.0.10:53"), "10.1.0.2:5353");
}

#[test]
fn session_affinity_adds_endpoint_membership_elements() {
    let affinity =
        json!({"sessionAffinity": "ClientIP", "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 60}}});
    let fixture = Fixture::new(&[web(affinity), slice("web", &ready(&["10.1.0.1", "10.1.0.2"]))]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.1:8080 10.1.0.2:8080");
    assert_eq!(fixture.model.elements("members-4"), 2);
}

#[test]
fn affinity_and_many_external_ips_do_not_change_the_reachable_endpoints() {
    for (internal, external) in [
        ("Cluster", "Cluster"),
        ("Cluster", "Local"),
        ("Local", "Cluster"),
        ("Local", "Local"),
    ] {
        for endpoints in [&["10.1.0.1", "10.1.0.2", "10.1.0.3"][..], &["10.1.0.2"], &[]] {
            let outcomes = |affinity: &str, addresses: u8| {
                let addresses = Vec::from_iter((1..=addresses).map(|last| format!("203.0.113.{last}")));
                let spec = json!({"type": "NodePort", "sessionAffinity": affinity, "externalIPs": addresses,
                    "internalTrafficPolicy": internal, "externalTrafficPolicy": external});
                let fixture = Fixture::new(&[web(spec), slice("web", &ready(endpoints))]);
                let frontends = ["10.96.0.1:80", "203.0.113.2:80", "192.0.2.1:30080"];
                [POD, NODE, OUTSIDE, "10.1.0.1"].map(|from| frontends.map(|to| fixture.ask(from, to)))
            };
            assert_eq!(outcomes("ClientIP", 2), outcomes("None", 2));
            assert_eq!(outcomes("None", 20), outcomes("None", 2));
        }
    }
}

#[test]
fn affinity_entries_have_one_limit_for_all_services() {
    let endpoints = slice("web", &ready(&["10.1.0.1", "10.1.0.2", "10.1.0.3"]));
    for objects in [&[][..], &[web(json!({"sessionAffinity": "ClientIP"})), endpoints]] {
        assert_eq!(Fixture::new(objects).model.dynamic_capacity(), 2 * 262_144);
    }
}

#[test]
fn nft_lists_the_rules_of_any_services() {
    let either = |one, other| prop::sample::select(vec![one, other]);
    let policies = (
        either("Cluster", "Local"),
        either("Cluster", "Local"),
        either("None", "ClientIP"),
    );
    let shapes = prop::collection::vec((policies, any::<[bool; 2]>(), 0..12_usize, 0..4_usize), 1..5);
    engenho_nft::testing::listing::check((shapes, any::<bool>()), |(shapes, is_restricted)| {
        let mut fixture = Fixture::with(match is_restricted {
            true => NodePorts::Only(vec!["192.0.2.0/24".parse().unwrap()]),
            false => NodePorts::All,
        });
        for (number, ((internal, external, affinity), [has_node_port, is_guarded], ips, endpoints)) in (1..).zip(shapes)
        {
            let both = |last: usize| [format!("10.96.{number}.{last}"), format!("fd96::{number}:{last}")];
            let name = format!("s{number}");
            let node_port = has_node_port.then_some(30000 + number);
            let mut object = service(
                &name,
                json!({"type": "LoadBalancer", "clusterIPs": both(0), "sessionAffinity": affinity,
                "internalTrafficPolicy": internal, "externalTrafficPolicy": external,
                "loadBalancerSourceRanges": is_guarded.then_some(["198.51.100.0/25", "fd02::/64"]),
                "ports": [{"name": "http", "port": 80, "nodePort": node_port},
                    {"name": "dns", "port": 53, "protocol": "UDP", "nodePort": node_port}]}),
            );
            let ingress = Vec::from_iter((1..=ips).flat_map(both).map(|ip| json!({"ip": ip})));
            object["status"] = json!({"loadBalancer": {"ingress": ingress}});
            fixture.put(&[
                object,
                slice(&name, &ready(&["10.1.0.2", "10.1.0.3", "10.1.0.5"][..endpoints])),
                slice(&name, &ready(&["fd01::2", "fd01::3", "fd01::5"][..endpoints])),
            ]);
        }
        crate::model::install(super::TABLE, fixture.desired);
    });
}

#[test]
fn one_change_is_a_small_transaction() {
    let many = |number: u32| {
        let (address, name) = (format!("10.97.{}.{}", number / 250, number % 250), format!("s{number}"));
        let spec = json!({"clusterIPs": [address], "ports": [{"name": "http", "port": 80}]});
        [
            service(&name, spec),
            slice(&name, &ready(&["10.1.0.1", "10.1.0.2", "10.1.0.3"])),
        ]
    };
    let mut fixture = Fixture::new(&(0..200).flat_map(many).collect::<Vec<_>>());
    let [_, mut changed] = many(7);
    changed["endpoints"][2]["addresses"] = json!(["10.1.0.5"]);
    fixture
        .services
        .apply(Change::Slice(Update::One(compact::<SliceInfo>(changed))));
    fixture.services.claim(&mut fixture.desired);
    let changes = fixture.model.sync(&mut fixture.desired);
    let count: usize = changes
        .gone
        .values()
        .chain(changes.elements.values())
        .map(Vec::len)
        .sum();
    assert!(
        changes.sets.is_empty() && changes.chains.is_empty() && count <= 4,
        "{changes:?}"
    );
}

#[test]
fn health_check_counts_ready_local_endpoints() {
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000});
    let mut fixture = Fixture::new(&[web(spec), slice("web", &ready(&["10.1.0.1", "10.1.0.2", "10.1.0.3"]))]);
    let health = fixture.services.health()["default/web"];
    assert_eq!((health.port, health.endpoints), (31000, 2));
    fixture.put(&[web(json!({"healthCheckNodePort": 31000}))]);
    assert!(fixture.services.health().is_empty());
}

#[test]
fn conntrack_entries_of_removed_endpoints_are_stale() {
    let spec = json!({"type": "NodePort", "clusterIPs": ["10.96.0.1"],
        "ports": [{"name": "dns", "port": 53, "protocol": "UDP", "nodePort": 30053}]});
    let mut fixture = Fixture::new(&[service("dns", spec), slice("dns", &ready(&["10.1.0.1", "10.1.0.2"]))]);
    assert_eq!(fixture.services.take_moved().len(), 2);
    assert!(fixture.services.take_moved().is_empty());
    let waiting = json!({"conditions": {"ready": false, "serving": true, "terminating": true}});
    fixture.put(&[slice("dns", &[("10.1.0.1", waiting), ("10.1.0.4", json!({}))])]);
    let moved = fixture.services.take_moved();
    let own: [IpAddr; 1] = [NODE.parse().unwrap()];
    let is_stale = |to: &str, endpoint: &str| {
        let (client, to, endpoint) = (
            "10.1.0.9:5000".parse().unwrap(),
            to.parse().unwrap(),
            endpoint.parse().unwrap(),
        );
        let original = FlowTuple {
            source: client,
            destination: to,
        };
        let reply = FlowTuple {
            source: endpoint,
            destination: client,
        };
        is_stale(&moved, &own, original, reply)
    };
    assert!(is_stale("10.96.0.1:53", "10.1.0.2:5353"));
    assert!(!is_stale("10.96.0.1:53", "10.1.0.1:5353") && !is_stale("10.96.0.1:53", "10.1.0.4:5353"));
    // The flow started before the Service existed.
    assert!(is_stale("10.96.0.1:53", "10.96.0.1:53") && is_stale("192.0.2.1:30053", "192.0.2.1:30053"));
    assert!(is_stale("192.0.2.1:30053", "10.1.0.2:5353") && !is_stale("192.0.2.1:30053", "10.1.0.1:5353"));
    // Unrelated flows.
    assert!(!is_stale("10.1.0.2:30053", "10.1.0.2:30053") && !is_stale("10.96.0.7:53", "10.1.0.2:5353"));
    fixture
        .services
        .apply(Change::Service(Update::Gone("default/dns".into())));
    fixture.sync();
    let moved = fixture.services.take_moved();
    assert!(moved[&Frontend::Address("10.96.0.1:53".parse().unwrap())].is_empty());
}

fn some_object() -> impl Strategy<Value = Value> {
    let policy = || prop::sample::select(vec!["Cluster", "Local"]);
    let kind = prop::sample::select(vec!["ClusterIP", "NodePort"]);
    let service = (0_u8..4, kind, policy(), policy(), any::<bool>()).prop_map(|(number, kind, internal, external, sticky)| {
        let port = json!({"name": "http", "port": 80, "nodePort": (kind == "NodePort").then_some(30000 + i32::from(number))});
        let affinity = if sticky { "ClientIP" } else { "None" };
        let spec = json!({"type": kind, "clusterIPs": [format!("10.96.0.{number}")], "ports": [port],
            "internalTrafficPolicy": internal, "externalTrafficPolicy": external, "sessionAffinity": affinity});
        self::service(&format!("s{number}"), spec)
    });
    let addresses = prop::sample::subsequence(vec!["10.1.0.1", "10.1.0.2", "10.1.0.3", "10.1.0.4"], 0..4);
    let slice =
        (0_u8..4, addresses).prop_map(|(number, addresses)| self::slice(&format!("s{number}"), &ready(&addresses)));
    prop_oneof![service, slice]
}

proptest! {
    /// After any sequence of changes, the rules equal those built from only the final objects.
    #[test]
    fn incremental_rules_equal_a_fresh_sync(steps in prop::collection::vec((some_object(), any::<bool>()), 1..20)) {
        let (mut fixture, mut last) = (Fixture::new(&[]), std::collections::BTreeMap::new());
        for (object, gone) in steps {
            let name = object["metadata"]["name"].as_str().unwrap().to_owned();
            if gone {
                last.remove(&name);
                let name = format!("default/{name}").into();
                fixture.services.apply(match object.get("addressType") {
                    Some(_) => Change::Slice(Update::Gone(name)),
                    None => Change::Service(Update::Gone(name)),
                });
                fixture.sync();
            } else {
                fixture.put(std::slice::from_ref(&object));
                last.insert(name, object);
            }
        }
        fixture.model.sweep(&mut fixture.desired);
        let fresh = Fixture::new(&last.into_values().collect::<Vec<_>>());
        prop_assert_eq!(fixture.model, fresh.model);
    }
}

fn reserve(fixture: &mut Fixture, held: &[(&str, Holder)]) {
    let mut reserved = Reserved::new([NODE.parse().unwrap()]);
    for (address, holder) in held {
        let address: std::net::SocketAddr = address.parse().unwrap();
        reserved.insert(Destination::new(Protocol::Tcp, address), *holder);
    }
    fixture.services.apply(Change::Reserved(reserved.into()));
    fixture.sync();
}

#[test]
fn reserved_ports_are_neither_translated_nor_rejected() {
    let mut balanced = web(
        json!({"type": "LoadBalancer", "externalIPs": ["192.0.2.2", "192.0.2.3", "192.0.2.4"],
        "loadBalancerSourceRanges": ["10.1.0.0/16"]}),
    );
    balanced["status"] =
        json!({"loadBalancer": {"ingress": [{"ip": NODE}, {"ip": "192.0.2.5"}, {"ip": "192.0.2.200"}]}});
    let held = [
        ("192.0.2.1:80", Holder::Member),
        ("192.0.2.1:30080", Holder::Host),
        ("192.0.2.2:80", Holder::Member),
        ("192.0.2.3:80", Holder::Dns),
        ("192.0.2.4:80", Holder::Gateway),
        ("10.96.0.1:80", Holder::Member),
    ];
    for (endpoints, outcome) in [(vec![], "refused"), (vec!["10.1.0.1"], "10.1.0.1:8080*")] {
        let mut fixture = Fixture::new(&[balanced.clone(), slice("web", &ready(&endpoints))]);
        assert_eq!(fixture.ask(POD, "192.0.2.1:80"), outcome);
        reserve(
            &mut fixture,
            &[&held[..], &[("192.0.2.5:80", Holder::Gateway)]].concat(),
        );
        for (to, _) in held {
            for from in [OUTSIDE, POD, NODE] {
                assert_eq!(fixture.ask(from, to), to, "from {from}");
            }
        }
        assert_eq!(fixture.ask(POD, "10.96.0.1:22"), "10.96.0.1:22");
        // A virtual IP may use any port, and a load balancer IP the gateway's.
        assert_eq!(fixture.ask(POD, "192.0.2.200:80"), outcome);
        assert_eq!(fixture.ask(POD, "192.0.2.5:80"), outcome);
        let warnings = fixture.services.take_warnings();
        assert_eq!(
            Vec::from_iter(warnings.iter().map(|warning| warning.message.as_str())),
            ["192.0.2.1:80/TCP is not forwarded, because engenho uses it; choose another port"]
        );
        reserve(&mut fixture, &[]);
        assert_eq!(fixture.ask(POD, "192.0.2.1:30080"), outcome);
    }
}

#[test]
fn external_ip_does_not_capture_the_cluster_ip_of_a_newer_service() {
    let spec = json!({"clusterIPs": ["10.96.0.2"], "externalIPs": ["10.96.0.1", "203.0.113.1"],
        "ports": [{"name": "http", "port": 80}]});
    let (older, mut newer) = (service("older", spec), web(json!({})));
    newer["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
    let mut fixture = Fixture::new(&[older, slice("older", &ready(&["10.1.0.2"]))]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.2:8080*");

    fixture.put(&[newer]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "refused");
    fixture.put(&[slice("web", &ready(&["10.1.0.1"]))]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.1:8080");
    assert_eq!(fixture.ask(POD, "203.0.113.1:80"), "10.1.0.2:8080*");
    let warnings = fixture.services.take_warnings();
    let warned = Vec::from_iter(warnings.iter().map(|warning| (&*warning.name, warning.reason)));
    assert_eq!(warned, [("default/older", "ExternalIPInUse")]);

    fixture
        .services
        .apply(Change::Service(Update::Gone("default/web".into())));
    fixture.sync();
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "10.1.0.2:8080*");
}

#[test]
fn service_beyond_its_namespaces_limit_is_forwarded_once_there_is_room() {
    let mut fixture = Fixture::new(&[]);
    for number in 0..super::budget::CHAINS_MAX {
        let name = format!("s{number}");
        let spec = json!({"clusterIPs": [format!("10.97.{}.{}", number / 256, number % 256)],
            "ports": [{"name": "http", "port": 80}], "sessionAffinity": "ClientIP",
            "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": number + 1}}});
        let slice = compact(slice(&name, &ready(&["10.1.0.1"])));
        fixture.services.apply(Change::Slice(Update::One(slice)));
        let service = compact(service(&name, spec));
        fixture.services.apply(Change::Service(Update::One(service)));
    }
    fixture.sync();
    fixture.put(&[web(json!({})), slice("web", &ready(&["10.1.0.1"]))]);
    assert_eq!(fixture.ask(POD, "10.96.0.1:80"), "refused");
    assert_eq!(fixture.services.take_warnings()[0].reason, "LimitExceeded");

    let mut other = [
        service(
            "web",
            json!({"clusterIPs": ["10.96.0.2"], "ports": [{"name": "http", "port": 80}]}),
        ),
        slice("web", &ready(&["10.1.0.1"])),
    ];
    for object in &mut other {
        object["metadata"]["namespace"] = json!("other");
    }
    fixture.put(&other);
    assert_eq!(fixture.ask(POD, "10.96.0.2:80"), "10.1.0.1:8080");

    // The Service needs one chain for its cluster IP and two for its node port.
    for (name, outcome) in [("s0", "refused"), ("s1", "refused"), ("s2", "10.1.0.1:8080")] {
        let gone = Update::Gone(format!("default/{name}").into());
        fixture.services.apply(Change::Service(gone));
        fixture.sync();
        assert_eq!(fixture.ask(POD, "10.96.0.1:80"), outcome);
    }
}

#[test]
fn loopback_listener_keeps_its_port_and_the_node_port_keeps_other_addresses() {
    let mut fixture = Fixture::new(&[web(json!({"type": "NodePort"})), slice("web", &ready(&["10.1.0.1"]))]);
    reserve(&mut fixture, &[("127.0.0.1:30080", Holder::Host)]);
    assert_eq!(fixture.ask("127.0.0.1", "127.0.0.1:30080"), "127.0.0.1:30080");
    assert_eq!(fixture.ask(OUTSIDE, "192.0.2.1:30080"), "10.1.0.1:8080*");
    reserve(&mut fixture, &[]);
    assert_eq!(fixture.ask("127.0.0.1", "127.0.0.1:30080"), "10.1.0.1:8080*");
}

#[test]
fn local_api_replaces_the_endpoints_of_the_kubernetes_service_only() {
    let objects = [("kubernetes", "10.96.0.1"), ("other", "10.96.0.2")].map(|(name, address)| {
        let mut slice = slice(name, &ready(&["192.0.2.2"]));
        slice["ports"] = json!([{"name": "https", "port": 6443}]);
        [
            service(
                name,
                json!({"clusterIP": address, "ports": [{"name": "https", "port": 443}]}),
            ),
            slice,
        ]
    });
    let mut fixture = Fixture::new(objects.as_flattened());
    for (local, reached) in [
        ("192.0.2.1:6444".parse().ok(), "192.0.2.1:6444"),
        (None, "192.0.2.2:6443"),
    ] {
        fixture.services.apply(Change::LocalApi(local));
        fixture.sync();
        assert_eq!(fixture.ask(POD, "10.96.0.1:443"), reached);
        assert_eq!(fixture.ask(POD, "10.96.0.2:443"), "192.0.2.2:6443");
    }
}
