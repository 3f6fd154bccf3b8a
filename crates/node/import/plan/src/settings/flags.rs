//! The meaning here of each flag of a replaced component.

use super::Flag;
use crate::object::is_in;

pub(super) const API_SERVER: &str = "kube-apiserver";
pub(super) const CONTROLLER_MANAGER: &str = "kube-controller-manager";
pub(super) const SCHEDULER: &str = "kube-scheduler";
pub(super) const ETCD: &str = "etcd";
pub(super) const KUBELET: &str = "kubelet";
pub(super) const PROXY: &str = "kube-proxy";
pub(super) const COREDNS: &str = "CoreDNS";
pub(super) const FLANNEL: &str = "flannel";
pub(super) const METRICS_SERVER: &str = "metrics-server";
pub(super) const LOCAL_PATH: &str = "local-path-provisioner";
/// Also RKE2, which has the same flags.
pub(super) const K3S: &str = "k3s";
pub(super) const GATES: &str = "feature-gates";

/// The step by which the user keeps a setting.
#[derive(Clone, Copy)]
pub(super) enum Action {
    /// Nothing: it only connects the source's parts, the import copies its effect, or another finding covers it.
    Nothing,
    /// Store its value in the cluster setting of the same name, which has this default.
    Set(&'static str),
    /// Store a file in this cluster setting.
    File(&'static str),
    /// Follow this advice.
    Advice(&'static str),
}

use Action::{Advice, File, Nothing, Set};

const KUBELET_FILE: Action =
    Advice("pass a KubeletConfiguration with those settings to the members' `--kubelet-config`");
const RESOLVERS: Action = Advice(
    "cluster DNS forwards to the hosts' resolvers; name others with `forward` in the ConfigMap kube-system/coredns",
);
const INTERFACE: Action = Advice("run each member with `--node-ip`, and the address of that interface");

/// Components, their flags, the values that distributions set by themselves, and the action for any other value. Each
/// is a [list](is_in), and the first match counts.
#[rustfmt::skip]
const FLAGS: &[(&str, &str, &str, Action)] = &[
    ("kube-apiserver k3s", "service-node-port-range", "30000-32767", Set("30000-32767")),
    (API_SERVER, "event-ttl", "1h 1h0m0s", Set("1h")),
    (CONTROLLER_MANAGER, "terminated-pod-gc-threshold", "12500", Set("12500")),
    (CONTROLLER_MANAGER, "node-monitor-grace-period", "", Set("10s")),
    (API_SERVER, "oidc-* authentication-config", "", File("authentication-config")),
    (API_SERVER, "anonymous-auth", "false", File("authentication-config")),
    (API_SERVER, "authentication-token-webhook-*", "", File("authentication-token-webhook-config-file")),
    (API_SERVER, "token-auth-file", "", File("token-auth-file")),
    (API_SERVER, "authorization-*", "Node,RBAC RBAC,Node", File("authorization-config")),
    (API_SERVER, "audit-policy-file", "", File("audit-policy")),
    ("kube-apiserver k3s", "admission-control-config-file pod-security-admission-config-file", "", File("admission-control-config-file")),
    (SCHEDULER, "config", "", File("scheduler-config")),
    (K3S, "private-registry", "", File("registries")),
    (API_SERVER, "audit-log-*", "", Advice("members write and rotate the audit log in DATA_DIR/audit: collect it there")),
    (API_SERVER, "service-account-issuer", "https://kubernetes.default.svc* *:6443", Advice("create the cluster with that `--service-account-issuer`")),
    ("kube-apiserver k3s", "secure-port https-listen-port", "6443", Advice("run the members with that port in `--api`")),
    (API_SERVER, "default-not-ready-toleration-seconds default-unreachable-toleration-seconds", "300",
        Advice("stateless pods fail over sooner by themselves; give others a toleration with `tolerationSeconds`")),
    (ETCD, "quota-backend-bytes", "", Advice("set `store-quota` with `engenho config set`")),
    (ETCD, "election-timeout heartbeat-interval", "", Advice("the timeout adapts by itself; its minimum is the setting `election-timeout-ms`")),
    (KUBELET, "config config-dir", "", KUBELET_FILE),
    (KUBELET, "image-credential-provider-*", "", Advice("run the members with the flags of the same names")),
    (KUBELET, "root-dir", "/var/lib/kubelet /var/lib/k0s/kubelet", Advice("change that directory to /var/lib/kubelet in your workloads")),
    (KUBELET, "resolvConf", "/etc/resolv.conf /run/systemd/resolve/resolv.conf */agent/etc/resolv.conf /system/resolved/resolv.conf", RESOLVERS),
    (K3S, "resolv-conf", "/etc/resolv.conf /run/systemd/resolve/resolv.conf", RESOLVERS),
    (COREDNS, "dnsConfig*", "", RESOLVERS),
    (K3S, "tls-san", "", Advice("run the members with the same `--tls-san`")),
    (K3S, "node-ip", "", Advice("run each member with the same `--node-ip`")),
    (KUBELET, "node-ip", "0.0.0.0 ::", Advice("run each member with the same `--node-ip`")),
    (FLANNEL, "iface*", "", INTERFACE),
    (FLANNEL, "Backend.MTU", "", Advice("run the members with `--pod-mtu`")),
    (FLANNEL, "Backend.Type Backend.DirectRouting", "vxlan wireguard",
        Advice("pod traffic is encrypted; for direct routes, run `engenho config set pod-encryption=off direct-routes=true`")),
    // Only other values than these are settings.
    (API_SERVER, "enable-admission-plugins", "NodeRestriction", Nothing),
    (API_SERVER, "api-audiences", "https://kubernetes.default.svc* *:6443", Nothing),
    (CONTROLLER_MANAGER, "controllers", "*,tokencleaner *,-cloud-node-lifecycle", Nothing),
    (CONTROLLER_MANAGER, "node-cidr-mask-size*", "24 64", Nothing),
    ("kube-* kubelet", "tls-min-version tlsMinVersion", "VersionTLS12", Nothing),
    (KUBELET, "clusterDNS", "*.10\"] *::a\"]", Nothing),
    (KUBELET, "failSwapOn", "false", Nothing),
    (PROXY, "conntrack-* conntrack.*", "0 0s 32768 131072 1h0m0s 24h0m0s", Nothing),
    (PROXY, "ipvs-scheduler ipvs.scheduler", "rr", Nothing),
    (METRICS_SERVER, "metric-resolution", "15s", Nothing),
    (K3S, "flannel-backend", "vxlan wireguard-native none", Nothing),
];

/// The flags that need no action with any value.
#[rustfmt::skip]
const PLUMBING: &[(&str, &str)] = &[
    ("*", "v vmodule log* alsologtostderr profiling bind-address secure-port cert-dir *kubeconfig *-file *-cert *-key \
        tls-cipher-suites requestheader-* leader-elect* cluster-cidr service-cluster-ip-range hostname-override apiVersion kind"),
    (API_SERVER, "advertise-* allow-privileged etcd-* kubelet-* enable-bootstrap-token-auth enable-aggregator-routing \
        encryption-provider-config* storage-backend"),
    (CONTROLLER_MANAGER, "allocate-node-cidrs cluster-name configure-cloud-routes flex-volume-plugin-dir permit-port-sharing \
        use-service-account-credentials"),
    (SCHEDULER, "authentication-tolerate-lookup-failure permit-port-sharing"),
    (ETCD, "*-urls name data-dir initial-* *client-cert-auth snapshot-count experimental-* feature-gates watch-progress-notify-interval"),
    (KUBELET, "address authentication authorization cgroupDriver cgroup-driver clusterDomain cluster-domain containerRuntimeEndpoint \
        container-runtime-endpoint healthz* rotateCertificates serverTLSBootstrap rotate-server-certificates staticPodPath tls* *Cgroup \
        *Cgroups volumePluginDir volume-plugin-dir eventRecordQPS node-labels register-with-taints"),
    (PROXY, "config mode proxy-mode bindAddress clusterCIDR clientConnection.* metrics* healthz* ipvs.strictARP ipvs-strict-arp \
        *yncPeriod *.masqueradeBit oomScoreAdj udpIdleTimeout"),
    (COREDNS, "conf"),
    (FLANNEL, "ip-masq kube-subnet-mgr *Network Enable* Backend.Port Backend.VNI"),
    (METRICS_SERVER, "kubelet-*"),
    (LOCAL_PATH, "config debug helper-image service-account-name"),
    (K3S, "token t agent-token cluster-secret server s cluster-init c config d data-dir debug l o write-kubeconfig* node-name \
        with-node-id node-label node-taint service-cidr cluster-dns cluster-domain disable no-deploy disable-cloud-controller \
        disable-apiserver disable-etcd default-local-storage-path datastore-* secrets-encryption* embedded-registry \
        etcd-expose-metrics prefer-bundled-bin tls-san-security egress-selector-mode pause-image"),
];

/// Returns the component to which a flag of k3s, such as `kubelet-arg`, passes its value.
pub(super) fn component_of(flag: &str) -> Option<&'static str> {
    match flag.strip_suffix("-arg")? {
        "kube-controller" => Some(CONTROLLER_MANAGER),
        name => [API_SERVER, CONTROLLER_MANAGER, SCHEDULER, ETCD, KUBELET, PROXY]
            .into_iter()
            .find(|component| *component == name),
    }
}

/// Returns the action for a flag, or `None` if engenho has no equivalent that these tables know.
pub(super) fn action(flag: &Flag) -> Option<Action> {
    let has = |components: &str, names: &str| is_in(components, flag.component) && is_in(names, &flag.name);
    match FLAGS.iter().find(|(components, names, ..)| has(components, names)) {
        Some((_, _, usual, _)) if is_in(usual, &flag.value) => Some(Nothing),
        Some((.., Nothing)) => None,
        Some((.., action)) => Some(*action),
        // These two name a file, but change the behaviour.
        None if is_in("audit-webhook-* tracing-*", &flag.name) => None,
        None => PLUMBING
            .iter()
            .any(|(components, names)| has(components, names))
            .then_some(Nothing),
    }
}
