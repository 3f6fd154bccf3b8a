//! The source's cluster DNS: whether the built-in server replaces it, and which of its objects are copied.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engenho_apimachinery::json::{at, fields, items, text, texts};
use serde_json::Value;

use crate::decision::Edit;
use crate::facts::Resource;
use crate::object::*;
use crate::survey::Survey;

const SERVICE: &str = "kube-system/kube-dns";
/// The containers of network plugins that enforce policies, and so match a rule for DNS against real pods.
const POLICY_PLUGINS: &str =
    "cilium-agent calico-node antrea-agent kube-router kube-network-policies weave-npc cni-server";
/// The labels and annotations with which Flux and Argo CD mark their objects.
const GITOPS_MARKS: &str =
    "kustomize.toolkit.fluxcd.io/name argocd.argoproj.io/tracking-id argocd.argoproj.io/instance";

/// Cluster DNS's check of a cluster's domain, and the data of its ConfigMaps `coredns` and `coredns-custom`. It returns
/// the settings that it cannot apply, and whether the Corefile changes its answers.
pub type DnsCheck = fn(&str, &BTreeMap<String, String>, &BTreeMap<String, String>) -> (Vec<String>, bool);

impl Survey {
    /// Sets the check of CoreDNS's settings. Without it, none counts as supported.
    #[must_use]
    pub fn with_dns_check(mut self, check: DnsCheck) -> Self {
        self.dns.check = Some(check);
        self
    }
}

#[derive(Default)]
pub(crate) struct Dns {
    check: Option<DnsCheck>,
    /// The data of the ConfigMaps `coredns` and `coredns-custom`.
    coredns: BTreeMap<String, String>,
    custom: BTreeMap<String, String>,
    problems: Vec<String>,
    has_own_corefile: bool,
    /// True if k3s's `NodeHosts` has other names than those of Nodes.
    has_own_hosts: bool,
    node_names: BTreeSet<String>,
    /// The pod labels of the distribution's CoreDNS.
    packaged: Option<Value>,
    /// The pod labels of the user's workloads in kube-system.
    own: Vec<Value>,
    /// The reason that the built-in server cannot replace the distribution's CoreDNS, other than its settings.
    need: Option<&'static str>,
    /// True if the Service kube-dns selects the pods of the user's own DNS server.
    has_own_server: bool,
    /// The cluster IPs of the Services on port 53 that select one of the user's workloads in kube-system.
    own_addresses: BTreeSet<IpAddr>,
    /// The cluster IPs of Services on port 53. The one of cluster DNS takes its address from the built-in server.
    pub addresses: BTreeSet<IpAddr>,
}

fn selects(service: &Value, labels: &Value) -> bool {
    let mut selector = fields(&service["spec"]["selector"]).peekable();
    selector.peek().is_some() && selector.all(|(key, value)| labels[key] == *value)
}

impl Dns {
    /// Takes the facts from an object. `is_packaged` is true if the distribution installed it.
    pub(crate) fn observe(&mut self, resource: &Resource, object: &Value, is_packaged: bool) {
        let is_system = namespace(object) == SYSTEM;
        match resource.group_kind() {
            ("", "Node") => {
                let addresses = items(at(object, "status.addresses")).iter();
                let names = addresses.map(|address| text(&address["address"])).chain([name(object)]);
                self.node_names.extend(names.map(str::to_ascii_lowercase));
            }
            ("", "ConfigMap") if is_system && is_in("coredns coredns-custom", name(object)) => self.observe_map(object),
            ("apps", "Deployment" | "DaemonSet") => {
                let (spec, labels) = (pod_spec(resource, object), at(object, "spec.template.metadata.labels"));
                let is_marked = |mark| !label(object, mark).is_empty() || !annotation(object, mark).is_empty();
                if is_packaged && name(object) == "coredns" {
                    self.packaged = Some(labels.clone());
                    if GITOPS_MARKS.split(' ').any(is_marked) {
                        self.need = Some("Flux or Argo CD manages it");
                    }
                } else if !is_packaged {
                    // The pods that engenho runs under such a plugin only relay.
                    self.own
                        .extend((is_system && name(object) != "engenho-dns").then(|| labels.clone()));
                    if containers(spec).any(|container| is_in(POLICY_PLUGINS, text(&container["name"]))) {
                        self.need = Some("your network plugin matches policies against its pods");
                    }
                }
            }
            ("", "Service") if items(at(object, "spec.ports")).iter().any(|port| port["port"] == 53) => {
                let ips = texts(&object["spec"]["clusterIPs"]).filter_map(|ip| ip.parse::<IpAddr>().ok());
                let ips = Vec::from_iter(ips);
                let is_own = is_system && self.own.iter().any(|labels| selects(object, labels));
                self.own_addresses.extend(ips.iter().filter(|_| is_own));
                self.addresses.extend(ips);
                if key(object) == SERVICE {
                    self.has_own_server = is_own;
                } else if is_system && self.packaged.as_ref().is_some_and(|labels| selects(object, labels)) {
                    self.need = Some("another Service sends queries to its pods");
                }
            }
            _ => {}
        }
    }

    fn observe_map(&mut self, map: &Value) {
        let data = fields(&map["data"]);
        let data = BTreeMap::from_iter(data.map(|(key, value)| (key.clone(), text(value).to_owned())));
        match name(map) {
            "coredns" => self.coredns = data,
            _ => self.custom = data,
        }
        let of = |key: &str| self.coredns.get(key).map_or("", String::as_str);
        let domain = crate::survey::domain(of("Corefile"));
        let lines = of("NodeHosts").lines().filter_map(|line| line.split('#').next());
        let mut hosts = lines.flat_map(|line| line.split_whitespace().skip(1));
        self.has_own_hosts = hosts.any(|host| !self.node_names.contains(&host.to_ascii_lowercase()));
        let domain = domain.as_deref().unwrap_or("cluster.local");
        (self.problems, self.has_own_corefile) = match self.check {
            Some(check) => check(domain, &self.coredns, &self.custom),
            None => (vec![format!("ConfigMap {}, which was not checked", key(map))], true),
        };
    }

    /// Returns the reason that the distribution's CoreDNS is copied.
    fn reason_to_keep(&self) -> Option<String> {
        let problem = self.problems.first();
        let problem = problem.map(|problem| format!("the built-in server lacks a setting ({problem})"));
        self.packaged.as_ref().and(problem.or(self.need.map(str::to_owned)))
    }

    fn is_edited(&self) -> bool {
        self.has_own_corefile || self.has_own_hosts
    }

    /// Returns whether an object is copied although the distribution installed it.
    pub(crate) fn keeps(&self, resource: &Resource, object: &Value) -> bool {
        if !is_in("coredns system:coredns", name(object)) || ![SYSTEM, ""].contains(&namespace(object)) {
            return false;
        }
        let is_part = is_in("apps policy rbac.authorization.k8s.io", &resource.group) || resource.group.is_empty();
        is_part && (self.reason_to_keep().is_some() || resource.kind == "ConfigMap" && self.is_edited())
    }

    /// Returns whether an object is the Service kube-dns, and the pods that it selects move too.
    pub(crate) fn keeps_service(&self, resource: &Resource, object: &Value) -> bool {
        resource.group_kind() == ("", "Service")
            && key(object) == SERVICE
            && (self.has_own_server || self.reason_to_keep().is_some())
    }
}

/// Reports what becomes of the source's DNS server and its settings.
pub(crate) fn report(survey: &Survey, edit: &mut Edit<'_>) {
    let dns = &survey.dns;
    let reason = || dns.reason_to_keep();
    if namespace(edit.object) != SYSTEM {
        return;
    }
    let tenth = survey.api_ip.map(|api| match api {
        IpAddr::V4(api) => IpAddr::from(api.to_bits().saturating_add(9).to_be_bytes()),
        IpAddr::V6(api) => IpAddr::from(api.to_bits().saturating_add(9).to_be_bytes()),
    });
    // Otherwise a CoreDNS that is copied reads the settings.
    let is_built_in = || reason().is_none() && !tenth.is_some_and(|tenth| dns.own_addresses.contains(&tenth));
    match (edit.resource.group_kind(), name(edit.object)) {
        (("apps", "Deployment" | "DaemonSet"), "coredns") => {
            if let Some(reason) = reason() {
                let remedy = match dns.coredns.contains_key("NodeHosts") {
                    true => {
                        "upgrade it yourself from now on, and keep the Nodes' addresses in its key NodeHosts current"
                    }
                    false => "upgrade it yourself from now on",
                };
                let problem = format!("the source's CoreDNS is copied and serves the cluster, because {reason}");
                edit.note("coredns-kept", &problem, remedy);
            }
        }
        (("", "ConfigMap"), name @ ("coredns" | "coredns-custom")) if is_built_in() => {
            let (start, is_corefile) = (format!("ConfigMap {SYSTEM}/{name},"), name == "coredns");
            for problem in dns.problems.iter().filter(|problem| problem.starts_with(&start)) {
                edit.warn(
                    "dns-settings",
                    &format!("the built-in DNS server cannot apply a setting, which can fail queries: {problem}"),
                    "change the setting, or install CoreDNS",
                );
            }
            if is_corefile && dns.is_edited() {
                edit.note(
                    "corefile",
                    "the Corefile or its hosts differ from the usual ones, so it is copied, and the built-in DNS server follows it",
                    "delete the ConfigMap to forward to the hosts' resolvers instead",
                );
            }
        }
        (("", "Service"), "kube-dns") if dns.keeps_service(edit.resource, edit.object) => {
            let address = texts(&edit.object["spec"]["clusterIPs"]).find_map(|ip| ip.parse::<IpAddr>().ok());
            if let Some((address, tenth)) = address.zip(tenth).filter(|(address, tenth)| address != tenth) {
                edit.warn(
                    "dns-address",
                    &format!(
                        "your DNS server keeps the address {address}, but pods here ask the built-in one at {tenth}"
                    ),
                    &format!("to have pods ask yours, create its Service again with the cluster IP {tenth}"),
                );
            }
        }
        _ => {}
    }
}
