//! Pods for cluster DNS, under a network plugin that enforces policies itself.
//!
//! Such a plugin matches a policy's peers against pods, so a rule for the pods `k8s-app=kube-dns` cannot allow the
//! node's own server. These pods have that label, and relay every query to the server on their node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use serde_json::{Value, json};
use tokio::net::UdpSocket;

/// Name of the DaemonSet and of its NetworkPolicy, in kube-system.
pub(crate) const NAME: &str = "engenho-dns";
pub(crate) const NAME_LABEL: &str = "app.kubernetes.io/name";
const IMAGE: &str = "registry.k8s.io/coredns/coredns:v1.12.1";
/// The port of each node's server on the cluster DNS address. Port 53 leads back to these pods.
const SERVER_PORT: u16 = 10_253;
/// The containers of the plugins. Their names stay the same when the images come from a mirror.
const PLUGINS: [&str; 7] = [
    "cilium-agent",
    "calico-node",
    "antrea-agent",
    "kube-router",
    "kube-network-policies",
    "weave-npc",
    "cni-server",
];
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns whether a DaemonSet runs a network plugin that enforces policies.
pub(crate) fn enforces_policies(set: &DaemonSet) -> bool {
    let mut specs = set.spec.template.spec.iter();
    specs.any(|spec| spec.host_network == Some(true) && spec.containers.iter().any(|it| PLUGINS.contains(&&*it.name)))
}

pub(crate) fn daemon_set(address: IpAddr) -> DaemonSet {
    let server = SocketAddr::new(address, SERVER_PORT);
    let corefile = format!(".:53 {{\n  errors\n  ready\n  forward . {server}\n}}\n");
    let file = json!({"path": "Corefile", "fieldRef": {"fieldPath": "metadata.annotations['engenho.io/corefile']"}});
    let container = json!({
        "name": "coredns",
        "image": IMAGE,
        "args": ["-conf", "/etc/coredns/Corefile"],
        "ports": [
            {"name": "dns", "containerPort": 53, "protocol": "UDP"},
            {"name": "dns-tcp", "containerPort": 53, "protocol": "TCP"},
        ],
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 8181}, "periodSeconds": 3, "timeoutSeconds": 3},
        "resources": {"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "170Mi"}},
        "securityContext": {
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"add": ["NET_BIND_SERVICE"], "drop": ["ALL"]},
        },
        "volumeMounts": [{"name": "config", "mountPath": "/etc/coredns", "readOnly": true}],
    });
    let template = json!({
        "metadata": {"labels": {NAME_LABEL: NAME, "k8s-app": "kube-dns"}, "annotations": {"engenho.io/corefile": corefile}},
        "spec": {
            "automountServiceAccountToken": false,
            "dnsPolicy": "Default",
            "priorityClassName": "system-node-critical",
            "tolerations": [{"operator": "Exists"}],
            "containers": [container],
            "volumes": [{"name": "config", "downwardAPI": {"items": [file]}}],
        },
    });
    let spec = json!({"selector": {"matchLabels": {NAME_LABEL: NAME}}, "template": template});
    serde_json::from_value(json!({"metadata": metadata(), "spec": spec})).expect("a DaemonSet")
}

/// Returns the policy that exempts the pods from a default denial.
pub(crate) fn policy() -> NetworkPolicy {
    let rules = |port: u16| json!([{"ports": [{"port": port, "protocol": "UDP"}, {"port": port, "protocol": "TCP"}]}]);
    let spec = json!({
        "podSelector": {"matchLabels": {NAME_LABEL: NAME}},
        "policyTypes": ["Ingress", "Egress"],
        "ingress": rules(53),
        "egress": rules(SERVER_PORT),
    });
    serde_json::from_value(json!({"metadata": metadata(), "spec": spec})).expect("a NetworkPolicy")
}

fn metadata() -> Value {
    json!({"name": NAME, "namespace": "kube-system", "labels": {NAME_LABEL: NAME}})
}

/// Returns a query for the PTR record of an address.
fn reverse_query(address: IpAddr) -> Vec<u8> {
    let (mut labels, zone): (Vec<String>, _) = match address {
        IpAddr::V4(ip) => (ip.octets().map(|octet| octet.to_string()).into(), "in-addr"),
        IpAddr::V6(ip) => (
            format!("{:032x}", ip.to_bits()).chars().map(String::from).collect(),
            "ip6",
        ),
    };
    labels.reverse();
    // The header has an ID, the flag RD and one question.
    let mut query = vec![0x65, 0x6e, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in labels.iter().map(String::as_str).chain([zone, "arpa", ""]) {
        query.push(label.len() as u8);
        query.extend(label.bytes());
    }
    query.extend([0, 12, 0, 1]);
    query
}

/// Returns whether a pod knows the name of the cluster DNS address. Its readiness does not show that it reaches its
/// node's server.
pub(crate) async fn resolves(pod: SocketAddr, address: IpAddr) -> bool {
    let exchange = async {
        let any: IpAddr = match pod {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = UdpSocket::bind((any, 0)).await.ok()?;
        socket.connect(pod).await.ok()?;
        socket.send(&reverse_query(address)).await.ok()?;
        let mut response = [0; 512];
        socket.recv(&mut response).await.ok()?;
        let (code, answers) = (response[3] & 0x0f, u16::from_be_bytes([response[6], response[7]]));
        Some(code == 0 && answers > 0)
    };
    tokio::time::timeout(PROBE_TIMEOUT, exchange).await == Ok(Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pod_resolves_only_if_it_returns_a_record() {
        let pod = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        for (code, answers, expected) in [(0, 1, true), (0, 0, false), (2, 0, false)] {
            let respond = async {
                let mut message = [0; 512];
                let (length, client) = pod.recv_from(&mut message).await.unwrap();
                assert_eq!(
                    &message[12..length],
                    b"\x0210\x010\x0296\x0210\x07in-addr\x04arpa\0\0\x0c\0\x01"
                );
                (message[3], message[7]) = (code, answers);
                pod.send_to(&message[..length], client).await.unwrap();
            };
            let (found, ()) = tokio::join!(resolves(pod.local_addr().unwrap(), [10, 96, 0, 10].into()), respond);
            assert_eq!(found, expected);
        }
    }
}
