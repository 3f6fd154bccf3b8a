//! Software of the user's own that overlaps with a built-in component.

use engenho_apimachinery::distributions::repository;
use engenho_apimachinery::json::{items, text, texts};
use serde_json::Value;

use crate::object::{containers, is_in};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Software {
    Calico,
    PodNetwork,
    Dns,
    MetalLb,
    KubeVip,
    MetricsServer,
    Traefik,
    IngressNginx,
    /// An ingress controller other than those two.
    Ingress,
    /// A load balancer other than MetalLB, set up to serve Services.
    LoadBalancer,
    HelmController,
    LocalPath,
}

/// The ends of image repositories.
const IMAGES: &[(&str, Software)] = &[
    ("*calico/node", Software::Calico),
    (
        "*/cilium */flannel *flannelcni-flannel */kube-router",
        Software::PodNetwork,
    ),
    ("*/weave-kube */kube-ovn */antrea-agent-ubuntu", Software::PodNetwork),
    ("*/coredns *k8s-dns-node-cache", Software::Dns),
    ("*metallb/controller */metallb-controller", Software::MetalLb),
    ("*/kube-vip", Software::KubeVip),
    ("*/metrics-server */mirrored-metrics-server", Software::MetricsServer),
    ("traefik */traefik *-library-traefik", Software::Traefik),
    (
        "*ingress-nginx/controller *ingress-nginx/controller-chroot */nginx-ingress-controller",
        Software::IngressNginx,
    ),
    (
        "*nginx/nginx-ingress *haproxytech/kubernetes-ingress */haproxy-ingress *projectcontour/contour \
         *kong/kubernetes-ingress-controller *caddy/ingress */apisix-ingress-controller",
        Software::Ingress,
    ),
    (
        "*purelb/allocator */openelb */openelb-controller",
        Software::LoadBalancer,
    ),
    (
        "*rancher/helm-controller *k3s-io/helm-controller",
        Software::HelmController,
    ),
    ("*/local-path-provisioner", Software::LocalPath),
];

impl Software {
    pub(crate) fn is_ingress_controller(self) -> bool {
        matches!(self, Self::Traefik | Self::IngressNginx | Self::Ingress)
    }
}

/// Returns the known software of a container.
pub(crate) fn of_container(container: &Value) -> Option<Software> {
    let repository = repository(text(&container["image"]));
    Some(IMAGES.iter().find(|(images, _)| is_in(images, repository))?.1)
}

/// Returns the known software among the images of a pod spec.
pub(crate) fn of(spec: &Value) -> Vec<Software> {
    containers(spec).filter_map(of_container).collect()
}

/// Returns whether a pod spec has kube-vip with its load balancer for Services turned on.
pub(crate) fn is_kube_vip_for_services(spec: &Value) -> bool {
    let is_on = |variable: &Value| variable["name"] == "svc_enable" && is_in("true True 1", text(&variable["value"]));
    containers(spec).any(|container| {
        of_container(container) == Some(Software::KubeVip)
            && (items(&container["env"]).iter().any(is_on) || texts(&container["args"]).any(|arg| arg == "--services"))
    })
}

/// Returns the literal value of a container's environment variable, or an empty string.
pub(crate) fn variable<'a>(container: &'a Value, name: &str) -> &'a str {
    let found = items(&container["env"]).iter().rfind(|entry| entry["name"] == name);
    found.map_or("", |entry| text(&entry["value"]))
}

/// Returns the address that a container of kube-vip holds for the control plane.
pub(crate) fn kube_vip_address(container: &Value) -> Option<&str> {
    let is_on =
        of_container(container) == Some(Software::KubeVip) && is_in("true True 1", variable(container, "cp_enable"));
    let addresses = ["address", "vip_address"].map(|name| variable(container, name));
    addresses.into_iter().find(|address| is_on && !address.is_empty())
}
