//! Recognition of a distribution, and of the components that it installs.
//!
//! An installer's mark on an object decides first, so that a user's own copy of the same software is kept. Names decide
//! only where the distribution leaves no mark. An ingress controller that runs is kept like the user's own.

use std::collections::BTreeSet;
use std::fmt;

use engenho_apimachinery::json::{at, text};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::facts::{Resource, Source};
use crate::object::{API_SERVICE, CRD, HELM, RBAC, SYSTEM, annotation, is_in, label, name, namespace};

/// A Kubernetes distribution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// k3s.
    K3s,
    /// A cluster that kubeadm created.
    Kubeadm,
    /// k0s.
    K0s,
    /// MicroK8s.
    MicroK8s,
    /// Talos Linux.
    Talos,
    /// engenho.
    Engenho,
    /// Any other.
    #[default]
    Other,
}

use Distribution::{Engenho, K0s, K3s, Kubeadm, MicroK8s, Other, Talos};

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            K3s => "k3s",
            Kubeadm => "kubeadm",
            K0s => "k0s",
            MicroK8s => "MicroK8s",
            Talos => "Talos",
            Engenho => "engenho",
            Other => "Kubernetes",
        })
    }
}

/// API groups whose controllers are part of a distribution's binary.
const GROUPS: &str =
    "k3s.cattle.io k0s.k0sproject.io helm.k0sproject.io autopilot.k0sproject.io etcd.k0sproject.io talos.dev";
/// The files that k3s writes into its manifests folder.
const K3S_ADDONS: &str = "ccm coredns local-storage rolebindings runtimes aggregated-metrics-reader auth-delegator \
    auth-reader metrics-apiservice metrics-server-deployment metrics-server-service resource-reader";
const K3S_CHARTS: &str = "traefik traefik-crd gateway-api-crd";
pub(crate) const K0S_STACKS: &str = "api-config autopilot bootstraprbac calico calico_init coredns etcd-member helm \
    konnectivity kubeproxy kuberouter metrics metricserver windows k0s-worker-config-*";
pub(crate) const K0S_STACK: &str = "k0s.k0sproject.io/stack";
pub(crate) const OWNER_KIND: &str = "objectset.rio.cattle.io/owner-gvk";
/// The start of the URL of a chart that k3s serves itself.
pub(crate) const K3S_CHART_URL: &str = "https://%{KUBERNETES_API}%/";

/// Kinds, and the names of their objects in kube-system or without a namespace.
type Names = &'static [(&'static str, &'static str)];

const ROLES: &str = "ClusterRole ClusterRoleBinding Role RoleBinding";
const COREDNS: Names = &[
    ("Deployment ConfigMap ServiceAccount", "coredns"),
    (ROLES, "coredns system:coredns"),
];
const PROXY: Names = &[
    ("DaemonSet ConfigMap ServiceAccount", "kube-proxy"),
    (ROLES, "kube-proxy"),
];
const METRICS: Names = &[
    ("Deployment Service ServiceAccount", "metrics-server"),
    ("APIService", "v1beta1.metrics.k8s.io"),
    (ROLES, "system:metrics-server system:aggregated-metrics-reader"),
    (ROLES, "metrics-server-auth-reader metrics-server:system:auth-delegator"),
];
const K3S_STATE: Names = &[
    ("Secret", "k3s-serving *.node-password.k3s"),
    ("ConfigMap", "cluster-dns k3s-etcd-snapshots"),
    ("ServiceAccount", "svclb"),
];
const K3S_MANIFESTS: Names = &[
    ("Deployment", "local-path-provisioner"),
    ("ConfigMap", "local-path-config"),
    ("ServiceAccount", "local-path-provisioner-service-account"),
    (ROLES, "local-path-provisioner-role local-path-provisioner-bind"),
    (ROLES, "system:k3s-controller k3s-cloud-controller-manager*"),
    (ROLES, "kube-apiserver-kubelet-admin clustercidrs-node"),
];
const KUBEADM: Names = &[
    ("ConfigMap", "kubeadm-config kubelet-config"),
    ("Secret", "kubeadm-certs"),
    (ROLES, "kubeadm:*"),
];
const TALOS: Names = &[
    ("DaemonSet", "kube-flannel"),
    ("ConfigMap", "kube-flannel-cfg kubeconfig-in-cluster"),
    ("ServiceAccount", "flannel"),
    (ROLES, "flannel system:talos-nodes system-bootstrap-*"),
];
const MICROK8S: Names = &[
    ("Deployment", "hostpath-provisioner calico-kube-controllers"),
    ("PodDisruptionBudget", "calico-kube-controllers"),
    ("DaemonSet", "calico-node"),
    ("ConfigMap", "calico-config"),
    (
        "ServiceAccount ClusterRole ClusterRoleBinding",
        "calico-node calico-cni-plugin calico-kube-controllers microk8s-hostpath microk8s-admin",
    ),
];
const ENGENHO: Names = &[
    (ROLES, "system:engenho:* system:aggregated-metrics-reader"),
    ("ConfigMap", "engenho-quarantine engenho-addresses"),
    ("Secret", "engenho-addons-pruning engenho-acme-order-* helm-approval.*"),
    ("CSIDriver", crate::object::OUR_DRIVER),
];

pub(crate) fn is_own_group(group: &str) -> bool {
    group.contains('.') && is_in(GROUPS, group)
}

/// Returns the name of the k3s manifest that an object comes from.
pub(crate) fn k3s_addon(object: &Value) -> Option<&str> {
    (annotation(object, OWNER_KIND) == "k3s.cattle.io/v1, Kind=Addon")
        .then(|| annotation(object, "objectset.rio.cattle.io/owner-name"))
}

/// Returns the namespace and name of the Helm release that an object belongs to or records.
fn release(object: &Value) -> Option<(&str, &str)> {
    match annotation(object, "meta.helm.sh/release-name") {
        "" if object["type"] == "helm.sh/release.v1" => Some((namespace(object), label(object, "name"))),
        "" => None,
        name => Some((annotation(object, "meta.helm.sh/release-namespace"), name)),
    }
}

/// The source's distribution, and the optional components that it runs.
#[derive(Default)]
pub(crate) struct Components {
    pub distribution: Distribution,
    /// True if k3s marks its objects, so that an object without a mark is the user's.
    has_addon_marks: bool,
    /// The releases of k3s's packaged charts.
    charts: BTreeSet<String>,
    has_traefik_workload: bool,
}

impl Components {
    pub(crate) fn new(source: &Source) -> Self {
        let serves = |group: &str| source.resources.iter().any(|resource| resource.group == group);
        let distribution = match source.version.split_once('+').unwrap_or_default().1 {
            build if build.starts_with("engenho") => Engenho,
            build if build.starts_with("k3s") || serves("k3s.cattle.io") => K3s,
            build if build.starts_with("k0s") || serves("helm.k0sproject.io") => K0s,
            _ => Other,
        };
        Self {
            distribution,
            ..Self::default()
        }
    }

    pub(crate) fn observe(&mut self, resource: &Resource, object: &Value) {
        self.has_addon_marks |= k3s_addon(object).is_some_and(|addon| is_in(K3S_ADDONS, addon));
        // Its replicas do not count, because users scale workloads to 0 before the last pass.
        self.has_traefik_workload |= matches!(resource.group_kind(), ("apps", "Deployment" | "DaemonSet"))
            && (release(object) == Some((SYSTEM, "traefik"))
                || (namespace(object), name(object)) == (SYSTEM, "traefik"));
        let sign = match (resource.group_kind(), namespace(object), name(object)) {
            (("", "Node"), ..) if label(object, "microk8s.io/cluster") == "true" => MicroK8s,
            (("", "Node"), ..) if text(at(object, "status.nodeInfo.osImage")).starts_with("Talos") => Talos,
            (("", "Node"), ..) if text(at(object, "status.nodeInfo.kubeletVersion")).contains("+k3s") => K3s,
            (("", "ConfigMap"), SYSTEM, "kubeadm-config") => Kubeadm,
            ((RBAC, _), _, "system:k3s-controller") => K3s,
            ((HELM, "HelmChart"), SYSTEM, name)
                if is_in(K3S_CHARTS, name) && text(&object["spec"]["chart"]).starts_with(K3S_CHART_URL) =>
            {
                self.charts.insert(name.to_owned());
                K3s
            }
            (("apps", "DaemonSet"), "ingress", "nginx-ingress-microk8s-controller") => MicroK8s,
            _ if self.has_addon_marks => K3s,
            _ => Other,
        };
        if self.distribution == Other {
            self.distribution = sign;
        }
    }

    /// Returns whether k3s's packaged charts are copied, which needs Traefik's workload.
    pub(crate) fn keeps_traefik(&self) -> bool {
        self.charts.contains("traefik") && self.has_traefik_workload
    }

    /// Returns whether k3s's Traefik is enabled but not installed, so that the built-in gateway takes its place.
    pub(crate) fn replaces_traefik(&self) -> bool {
        self.charts.contains("traefik") && !self.has_traefik_workload
    }

    /// Returns whether the built-in gateway takes over a class name of the distribution.
    pub(crate) fn serves_class(&self, class: &str) -> bool {
        self.replaces_traefik() && class == "traefik"
    }

    /// Returns the names of k3s's packaged HelmCharts that are copied.
    pub(crate) fn kept_charts(&self) -> impl Iterator<Item = &String> {
        self.charts.iter().filter(|_| self.keeps_traefik())
    }

    /// Returns whether an object is one of k3s's packaged charts, its settings, or part of its release.
    pub(crate) fn is_packaged(&self, resource: &Resource, object: &Value) -> bool {
        let own = (resource.group == HELM).then(|| (namespace(object), name(object)));
        own.or_else(|| release(object))
            .is_some_and(|(namespace, name)| namespace == SYSTEM && self.charts.contains(name))
    }

    /// Returns whether the distribution installed an object.
    pub(crate) fn contains(&self, resource: &Resource, object: &Value) -> bool {
        let (kind, namespace, name) = (resource.kind.as_str(), namespace(object), name(object));
        match resource.group_kind() {
            // Other CRDs stay, because they hold the user's objects.
            CRD => return is_own_group(text(&object["spec"]["group"])),
            ("", "Namespace" | "PersistentVolume" | "PersistentVolumeClaim") => return false,
            ("apps", "DaemonSet") if !label(object, "svccontroller.k3s.cattle.io/svcname").is_empty() => return true,
            (HELM, _) => return self.is_packaged(resource, object) && !self.keeps_traefik(),
            (group, _) if is_own_group(group) => return true,
            _ => {}
        }
        let is_system = match namespace {
            "" | SYSTEM => true,
            "default" => return self.distribution == Talos && name == "talos" && label(object, "provider") == "talos",
            "k0s-system" | "k0s-autopilot" | "kube-public" => false,
            _ => return false,
        };
        if release(object).is_some() {
            return self.is_packaged(resource, object) && !self.keeps_traefik();
        }
        // An earlier import leaves the marks of the first source on the objects that it keeps.
        match (self.distribution, k3s_addon(object), label(object, K0S_STACK)) {
            (K3s, Some(addon), _) => return is_in(K3S_ADDONS, addon),
            (K0s, _, stack) => return is_in(K0S_STACKS, stack),
            _ if kind == "IngressClass" => return self.serves_class(name),
            _ => {}
        }
        let tables: &[Names] = match self.distribution {
            K3s if self.has_addon_marks => &[K3S_STATE],
            K3s => &[K3S_STATE, K3S_MANIFESTS, COREDNS, METRICS],
            Kubeadm => &[KUBEADM, COREDNS, PROXY],
            Talos => &[TALOS, COREDNS, PROXY],
            MicroK8s => &[MICROK8S, COREDNS, METRICS],
            Engenho => &[ENGENHO],
            K0s | Other => &[COREDNS, PROXY],
        };
        let is_built_in =
            !resource.group.contains('.') || [RBAC, API_SERVICE.0, crate::object::STORAGE].contains(&&*resource.group);
        let mut rows = tables.iter().copied().flatten();
        is_built_in
            && (is_system || name.starts_with("kubeadm:"))
            && rows.any(|(kinds, names)| is_in(kinds, kind) && is_in(names, name))
    }
}
