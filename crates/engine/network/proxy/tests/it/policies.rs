//! NetworkPolicy ingress and egress, with real packets.

use std::net::TcpStream;
use std::time::Duration;

use engenho_nft::testing::netns::{eventually, talk};
use serde_json::{Value, json};

use crate::it::testbed::{Testbed, expect, expect_udp, pod, service, slice};

fn policy(name: &str, pod: &str, spec: Value) -> Value {
    let mut all = json!({"podSelector": {"matchLabels": {"name": pod}}});
    all.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    json!({"kind": "NetworkPolicy", "metadata": {"namespace": "default", "name": name}, "spec": all})
}

fn pods(name: &str) -> Value {
    json!([{"podSelector": {"matchLabels": {"name": name}}}])
}

#[test]
fn ingress_policies_filter_incoming_traffic() {
    let Some(testbed) = Testbed::new() else { return };
    let (_one, _two) = (testbed.start("one"), testbed.start("two"));
    expect(&testbed.b, "10.1.1.1:80", "a 10.1.1.2");
    testbed
        .api
        .put_all([policy("deny", "a", json!({"policyTypes": ["Ingress"]}))]);
    expect(&testbed.b, "10.1.1.1:80", "none");
    expect(&testbed.c, "10.1.1.1:80", "none");
    expect(&testbed.c, "[fd01::1:1]:80", "none");
    expect_udp(&testbed.c, "10.1.1.1:80", "none");
    // The node still reaches the pod, the pod's egress is open, and other pods are unaffected.
    expect(&testbed.one, "10.1.1.1:80", "a 169.254.1.1");
    expect(&testbed.a, "10.1.2.1:80", "c 10.1.1.1");
    expect(&testbed.c, "10.1.1.2:80", "b 10.1.2.1");

    let web = json!({"policyTypes": ["Ingress"], "ingress": [{"from": pods("c"), "ports": [{"port": "http"}]}]});
    testbed.api.put_all([
        policy("web", "a", web),
        service("web", &["10.96.0.1"], json!({})),
        slice("web", &[("one", "10.1.1.1")]),
    ]);
    expect(&testbed.c, "10.1.1.1:80", "a 10.1.2.1");
    expect(&testbed.c, "[fd01::1:1]:80", "a fd01::2:1");
    expect(&testbed.c, "10.96.0.1:80", "a 10.1.2.1");
    expect_udp(&testbed.c, "10.1.1.1:80", "none");
    expect(&testbed.b, "10.1.1.1:80", "none");
    expect(&testbed.b, "10.96.0.1:80", "none");
    expect(&testbed.a, "10.96.0.1:80", "a 169.254.1.1");
    // Change the labels of the client, then of the server.
    let mut relabelled = pod("b", "one", "1.2");
    relabelled["metadata"]["labels"] = json!({"name": "c"});
    testbed.api.put_all([relabelled]);
    expect(&testbed.b, "10.1.1.1:80", "a 10.1.1.2");
    let mut relabelled = pod("a", "one", "1.1");
    relabelled["metadata"]["labels"] = json!({"name": "other"});
    testbed.api.put_all([relabelled, pod("b", "one", "1.2")]);
    expect_udp(&testbed.b, "10.1.1.1:80", "a 10.1.1.2");
}

#[test]
fn egress_policies_filter_outgoing_traffic() {
    let Some(testbed) = Testbed::new() else { return };
    let (_one, _two) = (testbed.start("one"), testbed.start("two"));
    // Established connections keep working, including replies.
    let mut stream = testbed
        .b
        .run(|| TcpStream::connect_timeout(&"10.1.1.1:80".parse().unwrap(), Duration::from_secs(2)).unwrap());
    assert_eq!(talk(&mut stream).unwrap(), "a 10.1.1.2");
    let range = json!({"port": 79, "endPort": 81});
    let egress = json!({"policyTypes": ["Egress"], "egress": [{"to": pods("c"), "ports": [range]}]});
    testbed.api.put_all([policy("only-c", "a", egress)]);
    expect(&testbed.a, "10.1.1.2:80", "none");
    expect(&testbed.a, "10.1.2.1:80", "c 10.1.1.1");
    expect_udp(&testbed.a, "10.1.2.1:80", "none");
    assert_eq!(talk(&mut stream).unwrap(), "a 10.1.1.2");
    expect(&testbed.b, "10.1.1.1:80", "a 10.1.1.2");

    // An `ipBlock` with an exception for the other node.
    testbed.two.serve("192.0.2.2:90", "two");
    testbed.client.serve("192.0.2.9:90", "client");
    testbed.client.ip("route add 10.1.1.0/24 via 192.0.2.1");
    expect(&testbed.a, "192.0.2.9:90", "none");
    let block = json!([{"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.2/32"]}}]);
    let egress = json!({"policyTypes": ["Egress"], "egress": [{"to": block}]});
    testbed.api.put_all([policy("world", "a", egress)]);
    expect(&testbed.a, "192.0.2.9:90", "client 10.1.1.1");
    expect(&testbed.a, "192.0.2.2:90", "none");
    // The policies of both ends must allow the traffic.
    testbed
        .api
        .put_all([policy("deny", "c", json!({"policyTypes": ["Ingress"]}))]);
    expect(&testbed.a, "10.1.2.1:80", "none");
    for name in ["only-c", "world", "deny"] {
        testbed
            .api
            .remove("networkpolicies", &format!("default/{name}"))
            .unwrap();
    }
    expect(&testbed.a, "10.1.2.1:80", "c 10.1.1.1");
    expect(&testbed.a, "10.1.1.2:80", "b 10.1.1.1");
}

/// A new pod receives no disallowed packet, even before its IP is in its status.
#[test]
fn a_pod_is_isolated_before_its_containers_start() {
    let Some(testbed) = Testbed::new() else { return };
    let one = testbed.start("one");
    // Without policies there is no wait.
    one.isolate("a", "10.1.1.1");
    testbed
        .api
        .put_all([policy("deny", "new", json!({"policyTypes": ["Ingress"]}))]);
    eventually(&1, || one.proxy.stats().policies);
    let mut new = pod("new", "one", "1.1");
    new["status"] = json!({"phase": "Pending"});
    testbed.api.remove("pods", "default/a").unwrap();
    testbed.api.put_all([new]);
    assert!(testbed.b.ask("10.1.1.1:80").is_ok());
    one.isolate("new", "10.1.1.1");
    assert!(testbed.b.ask("10.1.1.1:80").is_err());
    assert_eq!(one.proxy.stats().isolated_pods, 1);
    testbed.api.put_all([pod("new", "one", "1.1")]);
    one.isolate("new", "10.1.1.1");
    assert!(testbed.b.ask("10.1.1.1:80").is_err());
}
