//! Zone lookup tests: the specification's examples, CoreDNS compatibility, and consistency with the API objects.

use std::collections::HashSet;

use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::zone::ResourceKind;

fn service(name: &str, spec: Value) -> Service {
    serde_json::from_value(json!({"metadata": {"name": name, "namespace": "default"}, "spec": spec})).unwrap()
}

fn slice(name: &str, service: &str, endpoints: Value, ports: Value) -> EndpointSlice {
    let labels = json!({"kubernetes.io/service-name": service});
    serde_json::from_value(json!({
        "metadata": {"name": name, "namespace": "default", "labels": labels},
        "addressType": "IPv4", "endpoints": endpoints, "ports": ports,
    }))
    .unwrap()
}

fn zone() -> Zone {
    let mut zone = Zone::new(
        Name::from_ascii("Cluster.Local").unwrap(),
        vec!["10.3.0.10".parse().unwrap()],
        7,
    );
    let https = json!([{"name": "https", "protocol": "TCP", "port": 443}]);
    let services = [
        service(
            "kubernetes",
            json!({"clusterIPs": ["10.3.0.1", "2001:db8::1"], "ports": https}),
        ),
        service("quiet", json!({"clusterIP": "10.3.0.2"})),
        service(
            "many",
            json!({"clusterIP": "10.3.0.3", "ports": [
            {"name": "dns", "protocol": "UDP", "port": 53}, {"name": "dns-tcp", "protocol": "TCP", "port": 53}]}),
        ),
        service("headless", json!({"clusterIP": "None", "ports": https})),
        service("idle", json!({"clusterIP": "None", "ports": https})),
        service(
            "foo",
            json!({"type": "ExternalName", "externalName": "www.example.com"}),
        ),
        service("number", json!({"type": "ExternalName", "externalName": "192.0.2.1"})),
        service("pending", json!({"ports": https})),
    ];
    services.iter().for_each(|service| zone.apply_service(service));
    let endpoints = json!([
        {"addresses": ["10.3.0.100"], "hostname": "my-pet", "conditions": {"ready": true}},
        {"addresses": ["10.3.0.101"], "conditions": {}},
        {"addresses": ["10.3.0.102"], "conditions": {"ready": false}},
    ]);
    zone.apply_slice(&slice("headless-a", "headless", endpoints, https.clone()));
    let endpoints = json!([{"addresses": ["2001:db8::5"], "hostname": "my-pet"}]);
    zone.apply_slice(&slice("headless-b", "headless", endpoints, https.clone()));
    zone.apply_slice(&slice("idle-a", "idle", json!([]), https.clone()));
    let endpoints = json!([{"addresses": ["10.3.0.101"], "conditions": {"ready": true}}]);
    zone.apply_slice(&slice("kubernetes-a", "kubernetes", endpoints, https));
    let namespace = json!({"metadata": {"name": "default"}});
    zone.apply_namespace(&serde_json::from_value::<Namespace>(namespace).unwrap());
    zone
}

/// Formats the answer to `NAME TYPE`: one record per line, additional records prefixed with `+`.
fn ask(zone: &Zone, question: &str) -> String {
    let (name, kind) = question.split_once(' ').unwrap();
    match zone.answer(&Name::from_ascii(name).unwrap(), kind.parse().unwrap(), 0) {
        Answer::Records { answers, additionals } => {
            let answers = answers.iter().map(Record::to_string);
            answers
                .chain(additionals.iter().map(|record| format!("+{record}")))
                .collect::<Vec<_>>()
                .join("\n")
        }
        Answer::Alias(record) => format!("alias {record}"),
        other => format!("{other:?}").to_lowercase(),
    }
}

#[test]
fn answers_match_the_examples_of_the_specification() {
    let zone = zone();
    let table = [
        (
            "dns-version.cluster.local. TXT",
            "dns-version.cluster.local. 28800 IN TXT 1.1.0",
        ),
        (
            "kubernetes.default.svc.cluster.local. A",
            "kubernetes.default.svc.cluster.local. 5 IN A 10.3.0.1",
        ),
        (
            "kubernetes.default.svc.cluster.local. AAAA",
            "kubernetes.default.svc.cluster.local. 5 IN AAAA 2001:db8::1",
        ),
        (
            "_https._tcp.kubernetes.default.svc.cluster.local. SRV",
            "_https._tcp.kubernetes.default.svc.cluster.local. 5 IN SRV 0 50 443 kubernetes.default.svc.cluster.local.\n\
             +kubernetes.default.svc.cluster.local. 5 IN A 10.3.0.1\n\
             +kubernetes.default.svc.cluster.local. 5 IN AAAA 2001:db8::1",
        ),
        (
            "1.0.3.10.in-addr.arpa. PTR",
            "1.0.3.10.in-addr.arpa. 5 IN PTR kubernetes.default.svc.cluster.local.",
        ),
        (
            "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa. PTR",
            "1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.8.b.d.0.1.0.0.2.ip6.arpa. 5 IN PTR \
             kubernetes.default.svc.cluster.local.",
        ),
        (
            "headless.default.svc.cluster.local. A",
            "headless.default.svc.cluster.local. 5 IN A 10.3.0.100\nheadless.default.svc.cluster.local. 5 IN A 10.3.0.101",
        ),
        (
            "headless.default.svc.cluster.local. AAAA",
            "headless.default.svc.cluster.local. 5 IN AAAA 2001:db8::5",
        ),
        ("idle.default.svc.cluster.local. A", "nxdomain"),
        (
            "my-pet.headless.default.svc.cluster.local. A",
            "my-pet.headless.default.svc.cluster.local. 5 IN A 10.3.0.100",
        ),
        (
            "_https._tcp.headless.default.svc.cluster.local. SRV",
            "_https._tcp.headless.default.svc.cluster.local. 5 IN SRV 0 33 443 my-pet.headless.default.svc.cluster.local.\n\
             _https._tcp.headless.default.svc.cluster.local. 5 IN SRV 0 33 443 \
             10-3-0-101.headless.default.svc.cluster.local.\n\
             +my-pet.headless.default.svc.cluster.local. 5 IN A 10.3.0.100\n\
             +10-3-0-101.headless.default.svc.cluster.local. 5 IN A 10.3.0.101\n\
             +my-pet.headless.default.svc.cluster.local. 5 IN AAAA 2001:db8::5",
        ),
        (
            "100.0.3.10.in-addr.arpa. PTR",
            "100.0.3.10.in-addr.arpa. 5 IN PTR my-pet.headless.default.svc.cluster.local.",
        ),
        (
            "foo.default.svc.cluster.local. A",
            "alias foo.default.svc.cluster.local. 5 IN CNAME www.example.com.",
        ),
        (
            "foo.default.svc.cluster.local. CNAME",
            "foo.default.svc.cluster.local. 5 IN CNAME www.example.com.",
        ),
    ];
    for (question, answer) in table {
        assert_eq!(ask(&zone, question), answer, "{question}");
    }
}

#[test]
fn nodata_and_nxdomain_match_coredns() {
    let zone = zone();
    let table = [
        ("cluster.local. A", "nodata"),
        (
            "cluster.local. NS",
            "cluster.local. 5 IN NS ns.dns.cluster.local.\n+ns.dns.cluster.local. 5 IN A 10.3.0.10",
        ),
        ("cluster.local. AXFR", "refused"),
        ("ns.dns.cluster.local. A", "ns.dns.cluster.local. 5 IN A 10.3.0.10"),
        ("svc.cluster.local. A", "nodata"),
        ("pod.cluster.local. A", "nodata"),
        ("default.svc.cluster.local. A", "nodata"),
        ("other.svc.cluster.local. A", "nxdomain"),
        ("other.cluster.local. A", "nxdomain"),
        ("no.default.svc.cluster.local. A", "nxdomain"),
        (
            "quiet.default.svc.cluster.local. A",
            "quiet.default.svc.cluster.local. 5 IN A 10.3.0.2",
        ),
        ("quiet.default.svc.cluster.local. AAAA", "nodata"),
        ("quiet.default.svc.cluster.local. SRV", "nodata"),
        ("quiet.default.svc.cluster.local. TXT", "nodata"),
        ("_https._tcp.quiet.default.svc.cluster.local. SRV", "nxdomain"),
        ("_dns._tcp.many.default.svc.cluster.local. SRV", "nxdomain"),
        (
            "_https._tcp.kubernetes.default.svc.cluster.local. A",
            "_https._tcp.kubernetes.default.svc.cluster.local. 5 IN A 10.3.0.1",
        ),
        ("https.tcp.kubernetes.default.svc.cluster.local. SRV", "nxdomain"),
        ("a._https._tcp.kubernetes.default.svc.cluster.local. SRV", "nxdomain"),
        ("no.headless.default.svc.cluster.local. A", "nxdomain"),
        ("my-pet.headless.default.svc.cluster.local. TXT", "nodata"),
        ("10-3-0-102.headless.default.svc.cluster.local. A", "nxdomain"),
        // Endpoints of a Service with a cluster IP have names too.
        (
            "10-3-0-101.kubernetes.default.svc.cluster.local. A",
            "10-3-0-101.kubernetes.default.svc.cluster.local. 5 IN A 10.3.0.101",
        ),
        ("foo.default.svc.cluster.local. SRV", "nodata"),
        ("_https._tcp.foo.default.svc.cluster.local. SRV", "nxdomain"),
        ("a.foo.default.svc.cluster.local. A", "nxdomain"),
        ("number.default.svc.cluster.local. A", "nxdomain"),
        ("pending.default.svc.cluster.local. A", "nodata"),
        (
            "10-1-2-3.default.pod.cluster.local. A",
            "10-1-2-3.default.pod.cluster.local. 5 IN A 10.1.2.3",
        ),
        (
            "fd00--3.default.pod.cluster.local. AAAA",
            "fd00--3.default.pod.cluster.local. 5 IN AAAA fd00::3",
        ),
        ("10-1-2-3.default.pod.cluster.local. AAAA", "nodata"),
        ("10-1-2-3.other.pod.cluster.local. A", "nxdomain"),
        ("web-0.default.pod.cluster.local. A", "nxdomain"),
        ("*.default.svc.cluster.local. A", "nxdomain"),
        (
            "KUBERNETES.Default.svc.CLUSTER.local. A",
            "KUBERNETES.Default.svc.CLUSTER.local. 5 IN A 10.3.0.1",
        ),
        ("www.example.com. A", "forward"),
        ("cluster.local.example.com. A", "forward"),
        ("9.9.9.9.in-addr.arpa. PTR", "forward"),
        ("3.10.in-addr.arpa. PTR", "forward"),
        (
            "101.0.3.10.in-addr.arpa. PTR",
            "101.0.3.10.in-addr.arpa. 5 IN PTR 10-3-0-101.headless.default.svc.cluster.local.\n\
             101.0.3.10.in-addr.arpa. 5 IN PTR 10-3-0-101.kubernetes.default.svc.cluster.local.",
        ),
    ];
    for (question, answer) in table {
        assert_eq!(ask(&zone, question), answer, "{question}");
    }
}

#[test]
fn addresses_are_rotated_round_robin() {
    let (zone, name) = (zone(), Name::from_ascii("headless.default.svc.cluster.local.").unwrap());
    let first = |rotation| match zone.answer(&name, RecordType::A, rotation) {
        Answer::Records { answers, .. } => answers[0].data.ip_addr().unwrap().to_string(),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        [first(0), first(1), first(2)],
        ["10.3.0.100", "10.3.0.101", "10.3.0.100"]
    );
}

#[test]
fn relist_removes_records_of_deleted_objects() {
    let mut zone = zone();
    assert!(!zone.complete());
    for table in [
        ResourceKind::Namespaces,
        ResourceKind::Services,
        ResourceKind::EndpointSlices,
    ] {
        zone.keep(table, &HashSet::from(["kubernetes.default".into()]));
    }
    assert!(zone.complete());
    assert_eq!(ask(&zone, "default.svc.cluster.local. A"), "nxdomain");
    assert_eq!(ask(&zone, "headless.default.svc.cluster.local. A"), "nxdomain");
    assert_eq!(ask(&zone, "100.0.3.10.in-addr.arpa. PTR"), "forward");
    assert_ne!(ask(&zone, "kubernetes.default.svc.cluster.local. A"), "nxdomain");
}

/// Generates Services from few names and IPs, so that they collide.
fn any_service() -> impl Strategy<Value = Service> {
    let spec = prop_oneof![
        (0..4u8).prop_map(|address| json!({"clusterIP": format!("10.0.0.{address}")})),
        Just(json!({"clusterIP": "None"})),
        Just(json!({"type": "ExternalName", "externalName": "a.example"})),
    ];
    let ports = prop::sample::subsequence(vec!["http", "grpc"], 0..=2);
    ("[a-c]", spec, ports).prop_map(|(name, mut spec, ports)| {
        spec["ports"] = ports
            .into_iter()
            .map(|name| json!({"name": name, "port": 80}))
            .collect();
        service(&name, spec)
    })
}

fn any_slice() -> impl Strategy<Value = EndpointSlice> {
    let endpoint = (0..6u8, prop::option::of("[x-z]"), any::<bool>()).prop_map(|(address, hostname, ready)| {
        json!({"addresses": [format!("10.1.0.{address}")], "hostname": hostname, "conditions": {"ready": ready}})
    });
    let endpoints = prop::collection::vec(endpoint, 0..4);
    ("[p-s]", "[a-c]", endpoints).prop_map(|(name, service, endpoints)| {
        slice(
            &name,
            &service,
            endpoints.into(),
            json!([{"name": "http", "port": 8080}]),
        )
    })
}

#[derive(Debug, Clone)]
enum Change {
    Service(Service),
    Slice(EndpointSlice),
    NoService(String),
    NoSlice(String),
}

fn any_change() -> impl Strategy<Value = Change> {
    prop_oneof![
        3 => any_service().prop_map(Change::Service),
        3 => any_slice().prop_map(Change::Slice),
        1 => "[a-c]\\.default".prop_map(Change::NoService),
        1 => "[p-s]\\.default".prop_map(Change::NoSlice),
    ]
}

proptest! {
    /// After any sequence of changes, the zone equals one built from only the final objects.
    #[test]
    fn incremental_zone_equals_a_fresh_one(changes in prop::collection::vec(any_change(), 0..40)) {
        let empty = Zone::new(Name::from_ascii("cluster.local.").unwrap(), vec![], 0);
        let (mut zone, mut fresh) = (empty.clone(), empty);
        let (mut services, mut slices) = (std::collections::BTreeMap::new(), std::collections::BTreeMap::new());
        for change in changes {
            match change {
                Change::Service(service) => {
                    zone.apply_service(&service);
                    services.insert(crate::zone::key(&service.metadata), service);
                }
                Change::Slice(slice) => {
                    zone.apply_slice(&slice);
                    slices.insert(crate::zone::key(&slice.metadata), slice);
                }
                Change::NoService(key) => {
                    zone.remove(ResourceKind::Services, &key);
                    services.remove(&key);
                }
                Change::NoSlice(key) => {
                    zone.remove(ResourceKind::EndpointSlices, &key);
                    slices.remove(&key);
                }
            }
        }
        services.values().for_each(|service| fresh.apply_service(service));
        slices.values().for_each(|slice| fresh.apply_slice(slice));
        prop_assert_eq!(&zone.services, &fresh.services);
        prop_assert_eq!(&zone.slices, &fresh.slices);
        prop_assert_eq!(&zone.slices_of, &fresh.slices_of);
        prop_assert_eq!(&zone.services_at, &fresh.services_at);
        prop_assert_eq!(&zone.endpoints_at, &fresh.endpoints_at);

        // Exactly the names derived from objects resolve.
        for name in ["a", "b", "c", "d"] {
            let answer = ask(&zone, &format!("{name}.default.svc.cluster.local. A"));
            let Some(service) = services.get(&format!("{name}.default")) else {
                prop_assert_eq!(answer, "nxdomain");
                continue;
            };
            let spec = service.spec.as_ref().unwrap();
            if spec.external_name.is_some() {
                prop_assert!(answer.starts_with("alias"));
            } else if let Some(address) = spec.cluster_ip.as_ref().filter(|address| *address != "None") {
                prop_assert_eq!(answer, format!("{name}.default.svc.cluster.local. 5 IN A {address}"));
            } else {
                let label = "kubernetes.io/service-name";
                let own = slices.values().filter(|slice| slice.metadata.labels.as_ref().unwrap()[label] == name);
                let ready = own.flat_map(|slice| slice.endpoints.iter().flatten());
                let ready = ready.filter(|endpoint| endpoint.conditions.as_ref().unwrap().ready == Some(true));
                let ready: HashSet<_> = ready.map(|endpoint| &endpoint.addresses[0]).collect();
                let found = if answer == "nxdomain" { 0 } else { answer.lines().count() };
                prop_assert_eq!(found, ready.len());
                prop_assert!(ready.iter().all(|address| answer.contains(address.as_str())));
            }
        }
    }

    /// Queries are untrusted input.
    #[test]
    fn arbitrary_queries_do_not_panic(labels in prop::collection::vec("[a-z0-9_][a-z0-9_-]{0,9}|[*]|svc|pod|default", 0..8)) {
        let name = format!("{}.cluster.local.", labels.join("."));
        for kind in ["A", "SRV", "PTR", "ANY"] {
            ask(&zone(), &format!("{} {kind}", name.trim_start_matches('.')));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn answer_does_not_grow_with_endpoints_times_ports(endpoints in 1..6000_usize, ports in 1..2000_usize) {
        let mut zone = zone();
        let endpoint = |number| json!({"addresses": [format!("10.4.{}.{}", number / 256, number % 256)]});
        let port = |number: usize| json!({"name": format!("p{number}"), "port": number + 1});
        let lists = ((0..endpoints).map(endpoint).collect(), (0..ports).map(port).collect());
        zone.apply_slice(&slice("idle-a", "idle", lists.0, lists.1));
        let name = Name::from_ascii("idle.default.svc.cluster.local.").unwrap();
        for (kind, all) in [(RecordType::A, endpoints), (RecordType::SRV, endpoints * ports)] {
            let mut count = 0;
            let peak = allocation_counter::measure(|| {
                if let Answer::Records { answers, .. } = zone.answer(&name, kind, 0) {
                    count = answers.len();
                }
            });
            prop_assert_eq!(count, all.min(RECORDS_MAX));
            prop_assert!(peak.bytes_max < 8 << 20, "{} bytes", peak.bytes_max);
        }
    }
}
