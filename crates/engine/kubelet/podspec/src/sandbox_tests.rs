//! Tests of sandboxes.

use engenho_cri::v1::{LinuxPodSandboxStatus, Namespace, NamespaceOption, PodSandboxNetworkStatus};
use serde_json::{Value, json};

use super::*;
use crate::settings::NodeSettings;

fn pod(spec: Value) -> Pod {
    let metadata = json!({"name": "web-0", "namespace": "ns", "uid": "u-1", "labels": {"app": "web"},
        "annotations": {"a": "b", "cdi.k8s.io/a": "nvidia.com/gpu=all", "nvidia.cdi.k8s.io/a": "nvidia.com/gpu=all"}});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap()
}

fn made(spec: Value) -> PodSandboxConfig {
    let node = NodeSettings {
        cluster_dns: vec!["10.96.0.10".parse().unwrap()],
        ..NodeSettings::new(engenho_features::Features::V1_34)
    };
    sandbox_config(&PodContext::new(&pod(spec), &node), 2).unwrap().config
}

#[test]
fn pod_spec_maps_to_sandbox_config() {
    let resources = json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "1", "memory": "1Gi"}});
    let ports = json!([{"containerPort": 80, "hostPort": 8080, "hostIP": "192.0.2.1"},
        {"containerPort": 53, "protocol": "UDP", "name": "dns"}, {"containerPort": 54, "name": "dns"}]);
    let shared = json!({"runAsUser": 1000, "fsGroup": 7, "supplementalGroups": [8],
        "sysctls": [{"name": "net.ipv4.tcp_syncookies", "value": "1"}]});
    let made = made(json!({
        "containers": [{"name": "c", "resources": resources, "ports": ports}],
        "ephemeralContainers": [{"name": "debug", "securityContext": {"privileged": true}}],
        "securityContext": shared, "overhead": {"cpu": "250m", "memory": "64Mi"},
    }));
    let metadata = made.metadata.unwrap();
    assert_eq!(
        (metadata.name.as_str(), metadata.uid.as_str(), metadata.attempt),
        ("web-0", "u-1", 2)
    );
    assert_eq!(
        (made.hostname.as_str(), made.log_directory.as_str()),
        ("web-0", "/var/log/pods/ns_web-0_u-1")
    );
    assert_eq!(
        json!(made.labels),
        json!({"app": "web", "io.kubernetes.pod.name": "web-0", "io.kubernetes.pod.namespace": "ns",
            "io.kubernetes.pod.uid": "u-1"})
    );
    assert_eq!(json!(made.annotations), json!({"a": "b"}));
    let ports: Vec<_> = made
        .port_mappings
        .iter()
        .map(|port| (port.protocol(), port.container_port, port.host_port))
        .collect();
    assert_eq!(ports, [(Protocol::Tcp, 80, 8080), (Protocol::Udp, 53, 0)]);
    let linux = made.linux.unwrap();
    assert_eq!(linux.cgroup_parent, "/kubepods/burstable/podu-1");
    assert_eq!(json!(linux.sysctls), json!({"net.ipv4.tcp_syncookies": "1"}));
    let security = linux.security_context.unwrap();
    assert!(security.privileged);
    assert_eq!(
        (security.run_as_user.unwrap().value, security.supplemental_groups),
        (1000, vec![7, 8])
    );
    let (overhead, resources) = (linux.overhead.unwrap(), linux.resources.unwrap());
    assert_eq!(
        (overhead.cpu_shares, overhead.cpu_quota, overhead.memory_limit_in_bytes),
        (256, 25_000, 64 << 20)
    );
    assert_eq!(
        (
            resources.cpu_shares,
            resources.cpu_quota,
            resources.memory_limit_in_bytes
        ),
        (512, 100_000, 1 << 30)
    );
}

#[test]
fn host_network_sandbox_has_no_hostname() {
    assert_eq!(made(json!({"containers": [], "hostNetwork": true})).hostname, "");
}

fn sandbox(state: PodSandboxState, attempt: u32, network: NamespaceMode, ip: &str) -> PodSandboxStatus {
    let options = NamespaceOption {
        network: network as i32,
        ..NamespaceOption::default()
    };
    PodSandboxStatus {
        id: format!("s{attempt}"),
        metadata: Some(PodSandboxMetadata {
            attempt,
            ..PodSandboxMetadata::default()
        }),
        state: state as i32,
        network: Some(PodSandboxNetworkStatus {
            ip: ip.to_owned(),
            additional_ips: Vec::new(),
        }),
        linux: Some(LinuxPodSandboxStatus {
            namespaces: Some(Namespace { options: Some(options) }),
        }),
        ..PodSandboxStatus::default()
    }
}

#[test]
fn only_a_ready_sandbox_is_reused() {
    use NamespaceMode::{Node, Pod as Own};
    use PodSandboxState::{SandboxNotready as Gone, SandboxReady as Ready};
    let (own, host) = (
        pod(json!({"containers": []})),
        pod(json!({"containers": [], "hostNetwork": true})),
    );
    let next = |pod: &Pod, sandboxes: &[PodSandboxStatus]| match next_sandbox(pod, sandboxes) {
        NextSandbox::Keep(sandbox) => sandbox.id.clone(),
        NextSandbox::Make(attempt) => attempt.to_string(),
    };
    assert_eq!(next(&own, &[]), "0");
    assert_eq!(
        next(&own, &[sandbox(Ready, 1, Own, "10.0.0.1"), sandbox(Gone, 0, Own, "")]),
        "s1"
    );
    assert_eq!(next(&own, &[sandbox(Ready, 1, Own, "")]), "2");
    assert_eq!(next(&own, &[sandbox(Gone, 1, Own, "10.0.0.1")]), "2");
    assert_eq!(
        next(
            &own,
            &[sandbox(Ready, 1, Own, "10.0.0.1"), sandbox(Ready, 0, Own, "10.0.0.2")]
        ),
        "2"
    );
    assert_eq!(next(&own, &[sandbox(Ready, 1, Node, "10.0.0.1")]), "2");
    assert_eq!(next(&host, &[sandbox(Ready, 1, Node, "")]), "s1");
}
