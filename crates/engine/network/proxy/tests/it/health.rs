//! `healthCheckNodePort` and kube-proxy's `/healthz`.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use engenho_nft::testing::netns::{Netns, eventually};
use serde_json::{Value, json};

use crate::it::testbed::{Testbed, service, slice};

fn get(from: &Netns, address: &str) -> Option<(u16, String, Value)> {
    get_path(from, address, "/")
}

fn get_path(from: &Netns, address: &str, path: &str) -> Option<(u16, String, Value)> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: node\r\n\r\n");
    let address: SocketAddr = address.parse().unwrap();
    let text = from.run(move || {
        let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
        stream.write_all(request.as_bytes()).ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).ok()?;
        Some(text)
    })?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, head.to_lowercase(), serde_json::from_str(body).ok()?))
}

#[test]
fn health_check_node_port_reports_local_endpoints() {
    let Some(testbed) = Testbed::new() else { return };
    let (_one, _two) = (testbed.start("one"), testbed.start("two"));
    let spec = json!({"type": "LoadBalancer", "externalTrafficPolicy": "Local", "healthCheckNodePort": 31000});
    testbed.api.put_all([
        service("web", &["10.96.0.1"], spec),
        slice("web", &[("one", "10.1.1.1"), ("one", "10.1.1.2")]),
    ]);
    let answer = |count: u32| json!({"service": {"namespace": "default", "name": "web"}, "localEndpoints": count, "serviceProxyHealthy": true});
    let outcome = |node: &str| get(&testbed.client, node).map(|(status, _, body)| (status, body));
    eventually(&Some((200, answer(2))), || outcome("192.0.2.1:31000"));
    eventually(&Some((200, answer(2))), || outcome("[2001:db8::1]:31000"));
    eventually(&Some((503, answer(0))), || outcome("192.0.2.2:31000"));
    let (_, head, _) = get(&testbed.client, "192.0.2.1:31000").unwrap();
    assert!(
        head.contains("x-load-balancing-endpoint-weight: 2") && head.contains("application/json"),
        "{head}"
    );
    testbed.api.put_all([slice("web", &[("two", "10.1.2.1")])]);
    eventually(&Some((503, answer(0))), || outcome("192.0.2.1:31000"));
    eventually(&Some((200, answer(1))), || outcome("192.0.2.2:31000"));
    testbed.api.remove("services", "default/web").unwrap();
    eventually(&None, || outcome("192.0.2.1:31000"));
}

#[test]
fn healthz_reports_node_eligibility_and_survives_a_taken_port() {
    let Some(testbed) = Testbed::new() else { return };
    let _taken = testbed
        .two
        .run(|| std::net::TcpListener::bind("0.0.0.0:10256").unwrap());
    let (_one, two) = (testbed.start("one"), testbed.start("two"));
    let code = |path: &str| get_path(&testbed.client, "192.0.2.1:10256", path).map(|(status, ..)| status);
    eventually(&Some(200), || code("/healthz"));
    let taints = json!([{"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}]);
    testbed.api.put_all([
        json!({"kind": "Node", "metadata": {"name": "one"}, "spec": {"taints": taints}}),
        service("web", &["10.96.0.1"], json!({})),
    ]);
    eventually(&Some(503), || code("/healthz"));
    assert_eq!(code("/livez"), Some(200));
    eventually(&1, || two.proxy.stats().services);
}
