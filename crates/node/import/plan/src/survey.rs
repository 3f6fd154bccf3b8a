//! The first reading of a cluster, for the facts that decisions on other objects depend on.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

use engenho_apimachinery::json::{is_empty, items, text, texts};
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::distribution::{Components, Distribution};
use crate::facts::{Inputs, Resource, Source};
use crate::object::*;
use crate::settings::Settings;
use crate::software::{self, Software};

pub(crate) const DEFAULT_STORAGE_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
pub(crate) const DEFAULT_INGRESS_CLASS: &str = "ingressclass.kubernetes.io/is-default-class";

/// The lists of a survey. Those that identify the distribution come first, and owners precede their dependents.
const READS: &[(&str, &str, Option<&str>)] = &[
    ("", "nodes", None),
    ("", "namespaces", None),
    (CRD.0, "customresourcedefinitions", None),
    (HELM, "helmcharts", Some(SYSTEM)),
    (HELM, "helmchartconfigs", Some(SYSTEM)),
    (RBAC, "clusterrolebindings", None),
    ("", "configmaps", Some(SYSTEM)),
    ("", "serviceaccounts", Some(SYSTEM)),
    (RBAC, "clusterroles", None),
    ("apps", "daemonsets", None),
    ("apps", "deployments", None),
    ("apps", "replicasets", Some(SYSTEM)),
    ("", "pods", None),
    ("", "services", None),
    (API_SERVICE.0, "apiservices", None),
    (NETWORKING, "servicecidrs", None),
    (NETWORKING, "ingressclasses", None),
    (STORAGE, "storageclasses", None),
    ("cilium.io", "ciliumloadbalancerippools", None),
    ("k0s.k0sproject.io", "clusterconfigs", Some(SYSTEM)),
];

/// One list that a survey needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The resource to list.
    pub resource: Resource,
    /// The only namespace of interest, or `None` for all.
    pub namespace: Option<&'static str>,
}

/// A set of names or uids that stores 8 bytes for each.
#[derive(Default)]
pub(crate) struct Fingerprints(BTreeSet<u64>);

impl Fingerprints {
    fn of(text: &str) -> u64 {
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        hasher.finish()
    }

    pub(crate) fn insert(&mut self, text: &str) {
        self.0.insert(Self::of(text));
    }

    pub(crate) fn contains(&self, text: &str) -> bool {
        !text.is_empty() && self.0.contains(&Self::of(text))
    }
}

pub(crate) struct Crd {
    pub storage_version: String,
    pub has_status: bool,
}

/// The facts of a cluster's objects. It keeps a summary of each Node, CRD and class, and a few bytes for each Service
/// and each pod without a controller.
#[derive(Default)]
pub struct Survey {
    pub(crate) source: Source,
    pub(crate) inputs: Inputs,
    pub(crate) components: Components,
    pub(crate) settings: Settings,
    pub(crate) nodes: Vec<Value>,
    pub(crate) crds: BTreeMap<String, Crd>,
    pub(crate) aggregated_groups: BTreeSet<String>,
    pub(crate) software: BTreeSet<Software>,
    pub(crate) terminating_namespaces: Fingerprints,
    /// The uids of the distribution's objects.
    pub(crate) replaced: Fingerprints,
    /// Those of them that belong to k3s's packaged charts, until it is known that these are copied.
    packaged: Fingerprints,
    /// A hash of the specs of the packaged charts and their settings.
    pub(crate) packaged_settings: u64,
    /// True if k3s's ServiceLB serves a Service.
    pub(crate) has_service_lb: bool,
    /// The host ports of ingress controllers, such as `80/TCP`.
    pub(crate) ingress_host_ports: BTreeSet<String>,
    /// The uids of the pods that no controller would create again.
    pub(crate) bare_pods: Fingerprints,
    pub(crate) bare_pods_use_runtime_class: bool,
    pub(crate) uses_gateway_api: bool,
    /// The keys of the Services whose Endpoints the cluster writes.
    pub(crate) managed_services: Fingerprints,
    /// The keys of the other Services.
    pub(crate) manual_services: Fingerprints,
    /// The cluster IPs of the user's Services.
    pub(crate) cluster_ips: Vec<IpAddr>,
    /// For each port and protocol, the number of the user's LoadBalancer Services that have it and an address.
    pub(crate) balanced_ports: BTreeMap<String, usize>,
    pub(crate) api_ip: Option<IpAddr>,
    pub(crate) service_cidrs: Vec<IpNet>,
    pub(crate) added_service_cidrs: Vec<IpNet>,
    pub(crate) pod_cidrs: Vec<IpNet>,
    pub(crate) domain: Option<String>,
    pub(crate) dns: crate::dns::Dns,
    /// The IngressClasses, with true for those that the built-in gateway will serve.
    pub(crate) ingress_classes: BTreeMap<String, bool>,
    pub(crate) default_ingress_classes: BTreeSet<String>,
    pub(crate) default_storage_classes: BTreeSet<String>,
}

impl Survey {
    /// Starts the survey of a cluster.
    pub fn new(source: Source) -> Self {
        Self {
            components: Components::new(&source),
            source,
            ..Self::default()
        }
    }

    /// Adds the facts that the source's API does not have.
    #[must_use]
    pub fn with_inputs(mut self, inputs: Inputs) -> Self {
        self.inputs = inputs;
        self
    }

    /// Returns the lists whose objects [`Self::observe`] must see, in this order.
    pub fn reads(&self) -> Vec<Read> {
        let all = || self.source.resources.iter();
        let gateway = all().filter(|resource| resource.group == GATEWAY);
        let gateway = BTreeSet::from_iter(gateway.map(|resource| (GATEWAY, resource.plural.as_str(), None)));
        let read = |&(group, plural, namespace): &(&str, &str, Option<&'static str>)| {
            let resource = all()
                .find(|resource| resource.group == group && resource.plural == plural)?
                .clone();
            Some(Read { resource, namespace })
        };
        READS.iter().chain(&gateway).filter_map(read).collect()
    }

    /// Sets the cluster domain of a source that has no Corefile.
    pub fn observe_domain(&mut self, domain: &str) {
        self.domain = Some(domain.to_owned());
    }

    /// Returns the source's distribution, as far as the objects so far show it.
    pub fn distribution(&self) -> Distribution {
        self.components.distribution
    }

    /// Takes the facts from one object.
    pub fn observe(&mut self, resource: &Resource, object: &Value) {
        self.components.observe(resource, object);
        self.dns
            .observe(resource, object, self.components.contains(resource, object));
        let is_replaced = self.is_replaced(resource, object);
        if is_replaced {
            self.replaced.insert(uid(object));
        }
        self.settings.observe(resource, object, is_replaced);
        if self.components.is_packaged(resource, object) {
            self.observe_packaged(resource, object);
        }
        self.has_service_lb |= is_replaced && !label(object, "svccontroller.k3s.cattle.io/svcname").is_empty();
        let (name, spec) = (name(object), &object["spec"]);
        match resource.group_kind() {
            ("", "Node") => self.observe_node(object),
            ("", "Namespace") if is_terminating(object) => self.terminating_namespaces.insert(name),
            ("", "ConfigMap") if name == "coredns" => self.domain = domain(text(&object["data"]["Corefile"])),
            ("", "Pod") => self.observe_pod(object),
            ("", "Service") => self.observe_service(object, is_replaced),
            ("apps", _) if !is_replaced => self.observe_workload(pod_spec(resource, object)),
            ("cilium.io", "CiliumLoadBalancerIPPool") if spec["disabled"] != true => {
                self.software.insert(Software::LoadBalancer);
            }
            CRD => {
                let stored = items(&spec["versions"])
                    .iter()
                    .find(|version| version["storage"] == true);
                let stored = stored.unwrap_or(&Value::Null);
                let crd = Crd {
                    storage_version: text(&stored["name"]).to_owned(),
                    has_status: stored["subresources"]["status"].is_object(),
                };
                self.crds.insert(name.to_owned(), crd);
            }
            API_SERVICE if spec["service"].is_object() => {
                self.aggregated_groups.insert(text(&spec["group"]).to_owned());
            }
            (NETWORKING, "ServiceCIDR") if name == "kubernetes" => self.service_cidrs = cidrs(texts(&spec["cidrs"])),
            (NETWORKING, "ServiceCIDR") => self.added_service_cidrs.extend(cidrs(texts(&spec["cidrs"]))),
            (NETWORKING, "IngressClass") => {
                self.ingress_classes
                    .insert(name.to_owned(), is_replaced || spec["controller"] == OUR_GATEWAY);
                if annotation(object, DEFAULT_INGRESS_CLASS) == "true" {
                    self.default_ingress_classes.insert(name.to_owned());
                }
            }
            (STORAGE, "StorageClass") => {
                let keys = [
                    DEFAULT_STORAGE_CLASS,
                    "storageclass.beta.kubernetes.io/is-default-class",
                ];
                if keys.iter().any(|key| annotation(object, key) == "true") {
                    self.default_storage_classes.insert(name.to_owned());
                }
            }
            (GATEWAY, _) => self.uses_gateway_api |= spec["controllerName"] != OUR_GATEWAY,
            _ => {}
        }
    }

    /// Returns whether an object is one of the distribution's, or a revision of its workloads.
    pub(crate) fn is_replaced(&self, resource: &Resource, object: &Value) -> bool {
        if self.dns.keeps(resource, object) {
            return false;
        }
        let has_replaced_owner = || controller(object).is_some_and(|owner| self.replaced.contains(text(&owner["uid"])));
        self.components.contains(resource, object)
            || matches!(
                resource.group_kind(),
                ("apps", "ReplicaSet" | "ControllerRevision") | ("", "Pod")
            ) && has_replaced_owner()
    }

    /// Traefik's workload decides on all objects of the packaged charts, some of which are read before it.
    fn observe_packaged(&mut self, resource: &Resource, object: &Value) {
        if resource.group == HELM {
            self.packaged_settings = Fingerprints::of(&format!("{} {}", self.packaged_settings, object["spec"]));
        }
        self.packaged.insert(uid(object));
        if self.components.keeps_traefik() {
            for uid in std::mem::take(&mut self.packaged.0) {
                self.replaced.0.remove(&uid);
            }
        }
    }

    fn observe_workload(&mut self, spec: &Value) {
        let found = software::of(spec);
        if found.iter().any(|software| software.is_ingress_controller()) {
            let field = if spec["hostNetwork"] == true {
                "containerPort"
            } else {
                "hostPort"
            };
            for port in containers(spec).flat_map(|container| items(&container["ports"])) {
                let protocol = port["protocol"].as_str().unwrap_or("TCP");
                self.ingress_host_ports
                    .extend(port[field].as_u64().map(|number| format!("{number}/{protocol}")));
            }
        }
        self.software.extend(found);
        self.software
            .extend(software::is_kube_vip_for_services(spec).then_some(Software::LoadBalancer));
    }

    /// Returns whether an ingress controller is copied.
    pub(crate) fn has_ingress_controller(&self) -> bool {
        self.components.keeps_traefik() || self.software.iter().any(|software| software.is_ingress_controller())
    }

    /// Returns whether a load balancer that is copied assigns the addresses of Services without a class.
    pub(crate) fn has_load_balancer(&self) -> bool {
        self.software.contains(&Software::MetalLb)
            || self.software.contains(&Software::LoadBalancer) && !self.has_service_lb
    }

    fn observe_node(&mut self, node: &Value) {
        self.pod_cidrs.extend(cidrs(texts(&node["spec"]["podCIDRs"])));
        self.nodes.push(json!({
            "metadata": {"name": name(node), "labels": node["metadata"]["labels"]},
            "spec": node["spec"],
            "status": {"addresses": node["status"]["addresses"], "nodeInfo": node["status"]["nodeInfo"]},
        }));
    }

    fn observe_pod(&mut self, pod: &Value) {
        if controller(pod).is_none() && !is_terminating(pod) {
            self.bare_pods.insert(uid(pod));
            self.bare_pods_use_runtime_class |= pod["spec"]["runtimeClassName"].is_string();
        }
        if namespace(pod) == SYSTEM && name(pod).starts_with("kube-apiserver-") {
            let mut words = containers(&pod["spec"]).flat_map(|container| texts(&container["command"]));
            if let Some(ranges) = words.find_map(|word| word.strip_prefix("--service-cluster-ip-range=")) {
                self.service_cidrs = cidrs(ranges.split(','));
            }
        }
    }

    fn observe_service(&mut self, service: &Value, is_replaced: bool) {
        let (key, spec) = (key(service), &service["spec"]);
        let is_skipped = is_replaced || is_in(crate::generated::SERVICES, &key);
        if is_skipped || !is_empty(&spec["selector"]) {
            self.managed_services.insert(&key);
        } else {
            self.manual_services.insert(&key);
        }
        let mut ips = texts(&spec["clusterIPs"]).filter_map(|ip| ip.parse::<IpAddr>().ok());
        if key == "default/kubernetes" {
            self.api_ip = ips.next();
        } else if !is_skipped && !self.terminating_namespaces.contains(namespace(service)) {
            self.cluster_ips.extend(ips);
            for port in balanced_ports(service).filter(|_| has_address(service)) {
                *self.balanced_ports.entry(port).or_default() += 1;
            }
        }
    }
}

pub(crate) fn cidrs<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<IpNet> {
    texts.filter_map(|text| text.parse().ok()).collect()
}

/// Returns the first forward zone of a Corefile's `kubernetes` plugin.
pub(crate) fn domain(corefile: &str) -> Option<String> {
    corefile.lines().find_map(|line| {
        let mut words = line.split(['#', '{']).next()?.split_whitespace();
        words.next().filter(|plugin| *plugin == "kubernetes")?;
        let is_name = |zone: &str| {
            zone.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
        };
        let mut zones = words.map(|zone| zone.trim_end_matches('.'));
        let zone = zones.find(|zone| !zone.is_empty() && is_name(zone) && !is_in("*in-addr.arpa *ip6.arpa", zone))?;
        Some(zone.to_ascii_lowercase())
    })
}
