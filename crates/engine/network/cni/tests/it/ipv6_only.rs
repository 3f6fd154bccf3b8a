//! Two hosts without IPv4, with the real overlay and Service proxy.

use std::net::SocketAddr;

use engenho_client::fake::FakeApi;
use serde_json::json;

use crate::it::api::Nodes;
use crate::it::node::Node;
use crate::it::node_source::start_proxy;
use crate::it::testbed::Testbed;

#[test]
fn pods_services_and_the_dns_address_work_without_ipv4() {
    let Some(mut testbed) = Testbed::new() else { return };
    let [a, b] = testbed.machines(["a", "b"]);
    let nodes = Nodes::new(&[("a", "fd44:0:0:1::/64", "fd99::1"), ("b", "fd44:0:0:2::/64", "fd99::2")]);
    let dns: SocketAddr = "[fd96::a]:10253".parse().unwrap();
    let [a, b] = [(a, "a", 1), (b, "b", 2)].map(|(host, name, number)| {
        host.ip(&format!("addr del 192.168.9.{number}/24 dev eth0"));
        Node::start(&host, name, &nodes, |options, _| {
            options.dns = Some(dns);
            options.service_ranges = vec!["fd96::/112".parse().unwrap()];
        })
    });
    let client = a.attach(testbed.netns("client"), &[], &[]).unwrap();
    let server = b.attach(testbed.netns("server"), &[], &[]).unwrap();
    let (source, endpoint) = (client.addresses[0].to_string(), server.addresses[0].to_string());
    assert_eq!(client.netns.ask(&endpoint, 80), source);

    let api = FakeApi::default();
    let ports = json!([{"name": "tcp", "port": 80}, {"name": "udp", "port": 80, "protocol": "UDP"}]);
    api.put_all([
        json!({
            "kind": "Service", "metadata": {"namespace": "default", "name": "web"},
            "spec": {"type": "ClusterIP", "clusterIPs": ["fd96::1"], "ports": ports},
        }),
        json!({
            "kind": "EndpointSlice", "addressType": "IPv6", "ports": ports,
            "metadata": {"namespace": "default", "name": "web", "labels": {"kubernetes.io/service-name": "web"}},
            "endpoints": [{"addresses": [endpoint], "nodeName": "b"}],
        }),
    ]);
    let _proxy = start_proxy(&a, ["fd99::1"], &api);
    assert_eq!(client.netns.ask("fd96::1", 80), source);
    assert_eq!(a.netns.ask("fd96::1", 80), "fd44:0:0:1::1");

    let (network, addresses) = (&a.network, [dns.ip()]);
    let bound = a
        .netns
        .block_on(async || network.bind_service_addresses(&addresses).await);
    bound.unwrap();
    a.netns.serve("fd96::a", dns.port());
    assert_eq!(client.netns.ask("fd96::a", 53), source);
}
