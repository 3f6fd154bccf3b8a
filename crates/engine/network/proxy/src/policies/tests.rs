//! NetworkPolicy tests: the generated rules, evaluated by the nftables model, are compared with a reference
//! implementation.

use std::collections::BTreeMap;
use std::net::IpAddr;

use engenho_apimachinery::selects;
use engenho_nft::Protocol;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::state::{Change, LOST_POD_WAIT, Policies};
use crate::desired::DesiredState;
use crate::model::{Lost, Model, Packet};
use crate::watch::{CompactObject, Update};

/// Name of the local node. It has no address in these tests.
const NODE: &str = "here";

fn read<T: serde::de::DeserializeOwned>(object: &Value) -> T {
    serde_json::from_value(object.clone()).unwrap()
}

fn update<T: CompactObject>(object: &Value) -> Update<T>
where
    T::Object: serde::de::DeserializeOwned,
{
    match T::new(read(object), NODE, &mut T::Shared::default()) {
        Some(compact) => Update::One(compact),
        None => Update::Gone(name_of(object).into()),
    }
}

fn name_of(object: &Value) -> String {
    let metadata = &object["metadata"];
    let name = metadata["name"].as_str().unwrap();
    metadata["namespace"]
        .as_str()
        .map_or_else(|| name.to_owned(), |namespace| format!("{namespace}/{name}"))
}

#[derive(Default)]
struct Fixture {
    policies: Policies,
    desired: DesiredState,
    model: Model,
    /// Objects by kind and name.
    objects: BTreeMap<(String, String), Value>,
}

impl Fixture {
    fn new(objects: &[Value]) -> Self {
        let mut fixture = Self::default();
        fixture
            .policies
            .apply(Change::Policy(Update::All(Vec::new())), &mut fixture.desired);
        objects.iter().for_each(|object| fixture.put(object));
        fixture
    }

    /// Applies an object as a watch event, if its kind is being watched.
    fn put(&mut self, object: &Value) {
        let kind = object["kind"].as_str().unwrap();
        self.objects.insert((kind.to_owned(), name_of(object)), object.clone());
        let change = match (kind, self.policies.watch_generation()) {
            ("NetworkPolicy", _) => Change::Policy(update(object)),
            ("Pod", Some(generation)) => Change::Pod(generation, update(object)),
            ("Namespace", Some(generation)) => Change::Namespace(generation, update(object)),
            _ => return,
        };
        self.apply(change);
    }

    fn remove(&mut self, kind: &str, name: &str) {
        self.objects.remove(&(kind.to_owned(), name.to_owned()));
        let change = match (kind, self.policies.watch_generation()) {
            ("NetworkPolicy", _) => Change::Policy(Update::Gone(name.into())),
            ("Pod", Some(generation)) => Change::Pod(generation, Update::Gone(name.into())),
            ("Namespace", Some(generation)) => Change::Namespace(generation, Update::Gone(name.into())),
            _ => return,
        };
        self.apply(change);
    }

    fn apply(&mut self, change: Change) {
        let before = self.policies.watch_generation();
        self.policies.apply(change, &mut self.desired);
        if let Some(generation) = self
            .policies
            .watch_generation()
            .filter(|_| self.policies.watch_generation() != before)
        {
            // The first policy starts the Pod and Namespace watches with a full list.
            let pods = self.all("Pod").filter_map(|pod| match update(pod) {
                Update::One(pod) => Some(pod),
                _ => None,
            });
            let pods = Update::All(pods.collect());
            let namespaces = self.all("Namespace").map(|namespace| match update(namespace) {
                Update::One(namespace) => namespace,
                other => panic!("{other:?}"),
            });
            let namespaces = Update::All(namespaces.collect());
            self.policies.apply(Change::Pod(generation, pods), &mut self.desired);
            self.policies
                .apply(Change::Namespace(generation, namespaces), &mut self.desired);
        }
        self.sync();
    }

    fn sync(&mut self) {
        self.policies.claim(&mut self.desired);
        self.model.sync(&mut self.desired);
    }

    fn all(&self, kind: &str) -> impl Iterator<Item = &Value> {
        self.objects
            .iter()
            .filter(move |((of, _), _)| of == kind)
            .map(|(_, object)| object)
    }

    /// Returns whether the generated rules allow a packet.
    fn passes(&self, from: &str, to: &str, protocol: Protocol) -> bool {
        match self.model.send(&[], &Packet::new(from, to, protocol)) {
            Ok(_) => true,
            Err(Lost::Dropped) => false,
            Err(Lost::Refused) => panic!("policies drop packets and never reject them"),
        }
    }

    /// Returns whether the reference implementation allows a packet.
    fn should_pass(&self, from: &str, to: &str, protocol: Protocol) -> bool {
        let packet = Packet::new(from, to, protocol);
        let (source, destination) = (packet.source, packet.destination.ip());
        let pods: Vec<Pod> = self.all("Pod").map(read).collect();
        let pod = |address: IpAddr| pods.iter().find(|pod| address_of(pod) == Some(address));
        let (from, to) = (pod(source), pod(destination));
        let port = (protocol, packet.destination.port());
        let allows = |isolated: Option<&Pod>, ingress: bool| {
            let Some(isolated) = isolated.filter(|pod| is_here(pod)) else {
                return true;
            };
            let (peer, address) = if ingress { (from, source) } else { (to, destination) };
            self.allows(isolated, ingress, peer, address, to, port)
        };
        source == destination || (allows(from, false) && allows(to, true))
    }

    fn allows(
        &self,
        isolated: &Pod,
        ingress: bool,
        peer: Option<&Pod>,
        address: IpAddr,
        to: Option<&Pod>,
        port: (Protocol, u16),
    ) -> bool {
        let kind = if ingress { "Ingress" } else { "Egress" };
        let mut isolates = false;
        for policy in self.all("NetworkPolicy").map(read::<NetworkPolicy>) {
            let spec = policy.spec.unwrap();
            if policy.metadata.namespace != isolated.metadata.namespace
                || !selects!(
                    &spec.pod_selector.unwrap_or_default(),
                    isolated.metadata.labels.as_ref(),
                )
                || !spec.policy_types.unwrap().iter().any(|found| found == kind)
            {
                continue;
            }
            isolates = true;
            let rules: Vec<_> = if ingress {
                spec.ingress
                    .into_iter()
                    .flatten()
                    .map(|rule| (rule.from, rule.ports))
                    .collect()
            } else {
                spec.egress
                    .into_iter()
                    .flatten()
                    .map(|rule| (rule.to, rule.ports))
                    .collect()
            };
            let namespace = policy.metadata.namespace.unwrap();
            if rules.into_iter().any(|(peers, ports)| {
                let (peers, ports) = (peers.unwrap_or_default(), ports.unwrap_or_default());
                let is_peer = |of: &NetworkPolicyPeer| self.is_peer(of, &namespace, peer, address);
                // A named port matches only pod peers, whatever else the rule allows.
                let named = |of: &NetworkPolicyPort| !ingress && matches!(of.port, Some(IntOrString::String(_)));
                let is_named_peer = || {
                    let of_pods = |of: &&NetworkPolicyPeer| of.ip_block.is_none();
                    peer.is_some() && (peers.is_empty() || peers.iter().filter(of_pods).any(is_peer))
                };
                let by_port = |of: &NetworkPolicyPort| is_port(of, to, port) && (!named(of) || is_named_peer());
                (peers.is_empty() || peers.iter().any(is_peer)) && (ports.is_empty() || ports.iter().any(by_port))
            }) {
                return true;
            }
        }
        !isolates
    }

    fn is_peer(&self, of: &NetworkPolicyPeer, namespace: &str, peer: Option<&Pod>, address: IpAddr) -> bool {
        if let Some(block) = &of.ip_block {
            let contains = |net: &String| net.parse::<IpNet>().unwrap().contains(&address);
            return contains(&block.cidr) && !block.except.iter().flatten().any(contains);
        }
        let Some(peer) = peer else { return false };
        let its = peer.metadata.namespace.as_deref().unwrap();
        let in_namespace = match &of.namespace_selector {
            None => its == namespace,
            Some(selector) => {
                let found = self
                    .objects
                    .get(&("Namespace".to_owned(), its.to_owned()))
                    .map(read::<Namespace>);
                found.is_some_and(|found| selects!(selector, found.metadata.labels.as_ref()))
            }
        };
        let labels = peer.metadata.labels.as_ref();
        in_namespace
            && of
                .pod_selector
                .as_ref()
                .is_none_or(|selector| selects!(selector, labels))
    }
}

fn is_here(pod: &Pod) -> bool {
    pod.spec
        .as_ref()
        .is_some_and(|spec| spec.node_name.as_deref() == Some(NODE))
}

fn address_of(pod: &Pod) -> Option<IpAddr> {
    pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()
}

fn is_port(of: &NetworkPolicyPort, to: Option<&Pod>, (protocol, number): (Protocol, u16)) -> bool {
    if of.protocol.as_deref().unwrap_or("TCP") != protocol.to_string() {
        return false;
    }
    match &of.port {
        None => true,
        Some(IntOrString::Int(first)) => (*first..=of.end_port.unwrap_or(*first)).contains(&i32::from(number)),
        Some(IntOrString::String(name)) => to.is_some_and(|to| {
            let ports = to
                .spec
                .iter()
                .flat_map(|spec| &spec.containers)
                .flat_map(|container| container.ports.iter().flatten());
            ports.into_iter().any(|port| {
                port.name.as_ref() == Some(name)
                    && port.container_port == i32::from(number)
                    && port.protocol.as_deref().unwrap_or("TCP") == protocol.to_string()
            })
        }),
    }
}

fn namespace(name: &str, labels: Value) -> Value {
    json!({"kind": "Namespace", "metadata": {"name": name, "labels": labels}})
}

/// Builds a pod, which is local if its IP ends in an odd number.
fn pod(namespace: &str, last: u8, labels: Value, web: u16) -> Value {
    let node = if last % 2 == 1 { NODE } else { "there" };
    json!({
        "kind": "Pod", "metadata": {"namespace": namespace, "name": format!("p{last}"), "labels": labels},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": [{"name": "web", "containerPort": web}]}]},
        "status": {"podIP": format!("10.1.0.{last}"), "podIPs": [{"ip": format!("10.1.0.{last}")}]},
    })
}

fn policy(namespace: &str, name: &str, selected: Value, more: Value) -> Value {
    let mut spec = json!({"podSelector": selected});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    json!({"kind": "NetworkPolicy", "metadata": {"namespace": namespace, "name": name}, "spec": spec})
}

fn two_namespaces() -> Vec<Value> {
    vec![
        namespace("a", json!({"team": "x"})),
        namespace("b", json!({"team": "y"})),
        pod("a", 1, json!({"app": "db"}), 80),
        pod("a", 2, json!({"app": "web"}), 80),
        pod("a", 3, json!({"app": "web"}), 80),
        pod("b", 4, json!({"app": "web"}), 81),
    ]
}

#[test]
fn table_is_empty_without_policies() {
    let mut fixture = Fixture::new(&two_namespaces());
    assert_eq!(fixture.model, Model::default());
    assert!(fixture.policies.watch_generation().is_none() && fixture.policies.is_settled("a/p1"));
    fixture.put(&policy("a", "deny", json!({}), json!({"policyTypes": ["Ingress"]})));
    assert!(!fixture.passes("10.1.0.2", "10.1.0.1:80", Protocol::Tcp));
    fixture.remove("NetworkPolicy", "a/deny");
    assert!(fixture.passes("10.1.0.2", "10.1.0.1:80", Protocol::Tcp));
    fixture.model.sweep(&mut fixture.desired);
    assert_eq!(fixture.model, Model::default());
    assert!(fixture.desired.is_unclaimed());
}

#[test]
fn rules_follow_pods_and_their_labels() {
    let mut fixture = Fixture::new(&two_namespaces());
    let from = json!([{"podSelector": {"matchLabels": {"app": "web"}}}]);
    let ingress = json!({"policyTypes": ["Ingress"], "ingress": [{"from": from, "ports": [{"port": "web"}]}]});
    fixture.put(&policy("a", "db", json!({"matchLabels": {"app": "db"}}), ingress));
    let passes = |fixture: &Fixture, from| fixture.passes(from, "10.1.0.1:80", Protocol::Tcp);
    assert!(passes(&fixture, "10.1.0.2") && passes(&fixture, "10.1.0.3") && !passes(&fixture, "10.1.0.4"));
    assert!(!fixture.passes("10.1.0.2", "10.1.0.1:81", Protocol::Tcp));
    assert!(!fixture.passes("10.1.0.2", "10.1.0.1:80", Protocol::Udp));
    fixture.put(&pod("a", 2, json!({"app": "other"}), 80));
    assert!(!passes(&fixture, "10.1.0.2"));
    fixture.put(&pod("a", 6, json!({"app": "web"}), 80));
    assert!(passes(&fixture, "10.1.0.6"));
    fixture.put(&pod("a", 1, json!({"app": "other"}), 80));
    assert!(passes(&fixture, "10.1.0.4"));
}

/// The kubelet has a pod's IP before the API server does.
#[test]
fn pods_are_isolated_before_they_start() {
    let mut fixture = Fixture::new(&two_namespaces());
    fixture.put(&policy("a", "deny", json!({}), json!({"policyTypes": ["Ingress"]})));
    let mut new = pod("a", 7, json!({}), 80);
    new["status"] = json!({});
    assert!(!fixture.policies.is_settled("a/p7") && fixture.policies.is_settled("b/p7"));
    fixture.put(&new);
    assert!(fixture.passes("10.1.0.4", "10.1.0.7:80", Protocol::Tcp));
    let assigned = |address: &str| Change::AssignedIps("a/p7".into(), vec![address.parse().unwrap()]);
    fixture.apply(assigned("10.1.0.7"));
    assert!(fixture.policies.is_settled("a/p7"));
    assert!(!fixture.passes("10.1.0.4", "10.1.0.7:80", Protocol::Tcp));
    // A pod of the same name replaces it, and must be observed before it counts as enforced.
    let mut terminating = pod("a", 7, json!({}), 80);
    terminating["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    fixture.put(&terminating);
    fixture.apply(assigned("10.1.0.17"));
    assert!(!fixture.policies.is_settled("a/p7"));
    assert!(!fixture.passes("10.1.0.4", "10.1.0.7:80", Protocol::Tcp));
    fixture.remove("Pod", "a/p7");
    fixture.put(&new);
    assert!(fixture.policies.is_settled("a/p7"));
    assert!(!fixture.passes("10.1.0.4", "10.1.0.17:80", Protocol::Tcp));
    assert!(fixture.passes("10.1.0.4", "10.1.0.7:80", Protocol::Tcp));
}

#[test]
fn assigned_ips_of_pods_that_never_appear_expire() {
    for (waited, is_expired) in [(LOST_POD_WAIT / 2, false), (LOST_POD_WAIT, true)] {
        let mut fixture = Fixture::new(&[policy("a", "deny", json!({}), json!({}))]);
        fixture.apply(Change::AssignedIps("a/p9".into(), vec!["10.1.0.9".parse().unwrap()]));
        let start = std::time::Instant::now();
        for now in [start, start, start + waited] {
            fixture.policies.check(now);
        }
        let mut late = pod("a", 9, json!({}), 80);
        late["status"] = json!({});
        fixture.put(&late);
        assert_eq!(fixture.passes("10.1.0.4", "10.1.0.9:80", Protocol::Tcp), is_expired);
    }
}

#[test]
fn a_change_of_one_pod_is_a_small_transaction() {
    let mut fixture = Fixture::new(&[namespace("a", json!({}))]);
    for last in 1..200 {
        fixture.put(&pod("a", last, json!({"app": "web"}), 80));
    }
    let from = json!([{"podSelector": {}}]);
    fixture.put(&policy(
        "a",
        "own",
        json!({}),
        json!({"policyTypes": ["Ingress"], "ingress": [{"from": from}]}),
    ));
    let new = update(&pod("a", 200, json!({"app": "web"}), 80));
    fixture.policies.apply(Change::Pod(0, new), &mut fixture.desired);
    fixture.policies.claim(&mut fixture.desired);
    let changes = fixture.model.sync(&mut fixture.desired);
    let count: usize = changes
        .gone
        .values()
        .chain(changes.elements.values())
        .map(Vec::len)
        .sum();
    assert!(changes.chains.is_empty() && count == 1, "{changes:?}");
}

fn labels() -> impl Strategy<Value = Value> {
    let value = || prop::sample::select(vec!["x", "y"]);
    (prop::option::of(value()), prop::option::of(value())).prop_map(|(app, tier)| {
        let labels = [("app", app), ("tier", tier)].into_iter();
        Value::Object(
            labels
                .filter_map(|(key, value)| Some((key.to_owned(), json!(value?))))
                .collect(),
        )
    })
}

fn selector() -> impl Strategy<Value = Value> {
    let except = prop::sample::select(vec!["x", "y"]);
    prop_oneof![
        Just(json!({})),
        labels().prop_map(|labels| json!({"matchLabels": labels})),
        except.prop_map(|value| json!({"matchExpressions": [{"key": "app", "operator": "NotIn", "values": [value]}]})),
    ]
}

fn peer() -> impl Strategy<Value = Value> {
    let block = (0_u8..8, 29_u8..33, prop::option::of(0_u8..8)).prop_map(|(last, length, except)| {
        let net = IpNet::new([10, 1, 0, last].into(), length).unwrap().trunc();
        let except: Vec<_> = except.map(|last| format!("10.1.0.{last}/32")).into_iter().collect();
        json!({"ipBlock": {"cidr": net.to_string(), "except": except}})
    });
    prop_oneof![
        selector().prop_map(|pods| json!({"podSelector": pods})),
        selector().prop_map(|namespaces| json!({"namespaceSelector": namespaces})),
        (selector(), selector())
            .prop_map(|(namespaces, pods)| json!({"namespaceSelector": namespaces, "podSelector": pods})),
        block,
    ]
}

fn port() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(json!({})),
        Just(json!({"protocol": "UDP"})),
        Just(json!({"port": "web"})),
        (79_u16..83).prop_map(|port| json!({"port": port, "protocol": "TCP"})),
        (79_u16..83, 0_u16..3).prop_map(|(port, more)| json!({"port": port, "endPort": port + more})),
    ]
}

fn some_policy() -> impl Strategy<Value = Value> {
    let rule = || {
        let (peers, ports) = (prop::collection::vec(peer(), 0..3), prop::collection::vec(port(), 0..3));
        (peers, ports)
    };
    let ingress = prop::collection::vec(
        rule().prop_map(|(from, ports)| json!({"from": from, "ports": ports})),
        0..3,
    );
    let egress = prop::collection::vec(rule().prop_map(|(to, ports)| json!({"to": to, "ports": ports})), 0..3);
    let types = prop::sample::subsequence(vec!["Ingress", "Egress"], 1..3);
    let place = (prop::sample::select(vec!["a", "b"]), 0_u8..3);
    (place, selector(), types, ingress, egress).prop_map(|((namespace, number), selected, types, ingress, egress)| {
        let more = json!({"policyTypes": types, "ingress": ingress, "egress": egress});
        policy(namespace, &format!("policy{number}"), selected, more)
    })
}

fn some_pod() -> impl Strategy<Value = Value> {
    // The IP determines the namespace, so that no two pods share an IP.
    (0_u8..8, labels(), 80_u16..82)
        .prop_map(|(last, labels, web)| pod(if last < 4 { "a" } else { "b" }, last, labels, web))
}

fn some_object() -> impl Strategy<Value = Value> {
    let some_namespace = (prop::sample::select(vec!["a", "b"]), labels());
    prop_oneof![
        3 => some_policy(),
        3 => some_pod(),
        1 => some_namespace.prop_map(|(name, labels)| namespace(name, labels)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// After any sequence of changes, the rules allow exactly the packets that the reference implementation allows.
    #[test]
    fn rules_match_the_reference_implementation(
        first in prop::collection::vec(some_object(), 0..12),
        steps in prop::collection::vec((some_object(), prop::bool::weighted(0.3)), 1..12),
    ) {
        // Every pod's namespace exists.
        let mut fixture = Fixture::new(&[namespace("a", json!({})), namespace("b", json!({"app": "x"}))]);
        first.iter().for_each(|object| fixture.put(object));
        for (object, gone) in steps {
            if gone && object["kind"] != "Namespace" {
                fixture.remove(object["kind"].as_str().unwrap(), &name_of(&object));
            } else {
                fixture.put(&object);
            }
        }
        for from in 0..9 {
            for to in 0..9 {
                for (port, protocol) in [(80, Protocol::Tcp), (81, Protocol::Tcp), (80, Protocol::Udp)] {
                    let (from, to) = (format!("10.1.0.{from}"), format!("10.1.0.{to}:{port}"));
                    let should = fixture.should_pass(&from, &to, protocol);
                    prop_assert_eq!(fixture.passes(&from, &to, protocol), should, "{} to {} {}", from, to, protocol);
                }
            }
        }
        fixture.model.sweep(&mut fixture.desired);
        let objects: Vec<Value> = fixture.objects.values().cloned().collect();
        let fresh = Fixture::new(&objects);
        prop_assert_eq!(fixture.model, fresh.model);
    }
}

#[test]
fn host_network_peer_follows_the_nodes_and_other_selectors_admit_no_host() {
    let from = |peer: Value| policy("a", "in", json!({}), json!({"ingress": [{"from": [peer]}]}));
    let label = json!({"matchLabels": {"engenho.io/host-network": "true"}});
    let hosts = from(json!({"namespaceSelector": label}));
    let mut fixture = Fixture::new(&[namespace("a", json!({})), pod("a", 3, json!({}), 80), hosts.clone()]);
    assert!(!fixture.policies.is_complete());
    fixture.apply(Change::Host(0, Update::All(Vec::new())));
    let admitted =
        |fixture: &Fixture| ["10.1.7.1", "10.1.7.2"].map(|from| fixture.passes(from, "10.1.0.3:80", Protocol::Tcp));
    assert_eq!(admitted(&fixture), [false, false]);

    let node = json!({"kind": "Node", "metadata": {"name": "there"}, "spec": {"podCIDRs": ["10.1.7.0/24"]}});
    fixture.apply(Change::Host(0, update(&node)));
    assert_eq!(admitted(&fixture), [true, false]);
    for other in [
        json!({"namespaceSelector": {}}),
        json!({"namespaceSelector": label, "podSelector": {"matchLabels": {"app": "web"}}}),
    ] {
        fixture.put(&from(other));
        assert_eq!(admitted(&fixture), [false, false]);
    }
    fixture.put(&hosts);
    assert_eq!(admitted(&fixture), [true, false]);
    fixture.apply(Change::Host(0, Update::Gone("there".into())));
    assert_eq!(admitted(&fixture), [false, false]);
}

#[test]
fn nft_lists_the_rules_of_any_policies() {
    engenho_nft::testing::listing::check(prop::collection::vec(some_object(), 0..24), |objects| {
        let blocks = ["10.2.0.0/16", "fd02::/64"].map(|cidr| json!({"ipBlock": {"cidr": cidr}}));
        let isolated = [
            namespace("a", json!({})),
            namespace("b", json!({"app": "x"})),
            pod("a", 3, json!({}), 80),
            policy("a", "all", json!({}), json!({"ingress": [{"from": blocks}]})),
        ];
        crate::model::install(super::TABLE, Fixture::new(&[&isolated[..], &objects].concat()).desired);
    });
}
