//! The source's CoreDNS, its settings, and a user's own DNS server.

use super::{finding, import, target};

/// Imports a kubeadm cluster. `expected` has the results of its ConfigMap, Deployment, other objects and Service.
fn kubeadm(expected: [&str; 4], forward: &str, more: &str) {
    let [map, deployment, other, service] = expected;
    let text = format!(
        r#"
-replaced ConfigMap kube-system/kubeadm-config
{map} ConfigMap kube-system/coredns data: {{Corefile: ". {{\nkubernetes cluster.local\nforward . {forward}\n}}"}}
{deployment} Deployment kube-system/coredns spec: {{template: {{metadata: {{labels: {{k8s-app: kube-dns}}}}}}}}
{other} ServiceAccount kube-system/coredns
{other} ClusterRole system:coredns
{service} Service kube-system/kube-dns spec: {{selector: {{k8s-app: kube-dns}}, ports: [{{port: 53}}]}}
{more}"#
    );
    import("v1.36.1", None, &text);
}

const KEPT: [&str; 4] = ["copy", "copy!coredns-kept", "copy", "copy"];

#[test]
fn edited_corefile_is_copied_and_an_unsupported_one_keeps_coredns() {
    kubeadm(
        ["-replaced", "-replaced", "-replaced", "-bootstrap"],
        "/etc/resolv.conf",
        "",
    );
    kubeadm(
        ["copy!corefile", "-replaced", "-replaced", "-bootstrap"],
        "192.0.2.1",
        "",
    );
    kubeadm(KEPT, "grpc://192.0.2.1", "");
}

#[test]
fn coredns_is_kept_for_those_that_need_its_pods() {
    for more in [
        "copy DaemonSet cni/agent spec: {template: {spec: {containers: [{name: cilium-agent}]}}}",
        "copy Service kube-system/upstream spec: {selector: {k8s-app: kube-dns}, ports: [{port: 53}]}",
    ] {
        kubeadm(KEPT, "/etc/resolv.conf", more);
    }
}

#[test]
fn node_hosts_are_copied_only_with_other_names() {
    for (expected, hosts) in [("-replaced", "192.0.2.1 n1"), ("copy!corefile", "192.0.2.1 n1 nas")] {
        let text = format!(
            "unread Node n1\n{expected} ConfigMap kube-system/coredns data: {{NodeHosts: {hosts}}}\n\
             copy ConfigMap kube-system/coredns-custom data: {{a.override: forward . 192.0.2.1}}"
        );
        import("v1.36.1+k3s1", None, &text);
    }
}

#[test]
fn own_chart_keeps_its_service_and_address() {
    for (name, ip, expected) in [
        ("kube-dns", "10.43.0.10", "copy"),
        ("coredns", "10.43.0.10", "copy"),
        ("kube-dns", "10.43.0.53", "copy!dns-address"),
    ] {
        let text = format!(
            "
-bootstrap Service default/kubernetes spec: {{clusterIPs: [10.43.0.1]}}
copy Deployment kube-system/coredns annotations: {{meta.helm.sh/release-name: coredns}},
  spec: {{template: {{metadata: {{labels: {{a: b}}}}, spec: {{containers: [{{image: coredns/coredns}}]}}}}}}
{expected} Service kube-system/{name} spec: {{clusterIPs: [{ip}], selector: {{a: b}}, ports: [{{port: 53}}]}}"
        );
        let settings = "\ncopy ConfigMap kube-system/coredns-custom data: {a.override: whoami}";
        let text = text + if expected == "copy" { settings } else { "" };
        let (plan, _) = import("v1.36.1", Some(target("")), &text);
        assert_eq!(finding(&plan, "service-address"), None);
    }
}

#[test]
fn unsupported_setting_is_named_if_there_is_no_coredns_to_keep() {
    let text = "copy!dns-settings ConfigMap kube-system/coredns-custom data: {a.server: x}";
    import("v1.36.1+k3s1", None, text);
}
