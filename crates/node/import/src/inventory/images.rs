//! The images that workloads need, and the registries and DNS servers that run inside the cluster.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{int, items, text, texts};
use engenho_content::Reference;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::sites::{addresses, covers};
use super::{Inventory, program, traefik};

/// external-dns's annotation with the names of a load balancer.
pub(super) const DNS_NAMES: &str = "external-dns.alpha.kubernetes.io/hostname";
/// The last path components of well-known DNS servers' images.
pub(super) const DNS_SERVERS: [&str; 7] = [
    "pihole",
    "adguardhome",
    "blocky",
    "dns-server",
    "unbound",
    "dnsmasq",
    "bind9",
];

/// The use of one image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Need {
    pub workloads: BTreeSet<String>,
    pub is_always_pulled: bool,
    pub is_never_pulled: bool,
}

impl Need {
    /// Returns the namespace of each workload.
    pub(crate) fn namespaces(&self) -> impl Iterator<Item = &str> {
        let keys = self.workloads.iter().filter_map(|workload| workload.split_once(' '));
        keys.filter_map(|(_, key)| Some(key.split_once('/')?.0))
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.workloads.extend(other.workloads.iter().cloned());
        self.is_always_pulled |= other.is_always_pulled;
        self.is_never_pulled |= other.is_never_pulled;
    }
}

impl Inventory {
    /// Returns the images of pods and workloads by their full names. Earlier revisions and finished Jobs need none.
    pub(crate) fn images(&self) -> BTreeMap<String, Need> {
        let mut images = BTreeMap::<String, Need>::new();
        for (controller, template) in &self.templates {
            for (image, own) in &template.images {
                if let Ok(reference) = image.parse::<Reference>() {
                    let need = images.entry(reference.to_string()).or_default();
                    need.merge(own);
                    need.workloads.insert(self.workload(controller).clone());
                }
            }
        }
        images
    }

    /// Returns the workloads that serve port 53 outside the cluster, so that the machines may use them as resolvers.
    pub(crate) fn dns_servers(&self) -> BTreeSet<String> {
        let is_dns = |service: &&Value| {
            let is_exposed = service["spec"]["type"] == "LoadBalancer" || addresses(service).next().is_some();
            let mut ports = items(&service["spec"]["ports"]).iter();
            ports.any(|port| is_exposed && port["port"] == 53 || port["nodePort"] == 53)
        };
        let services = Vec::from_iter(self.services.values().filter(is_dns));
        let mut servers = BTreeSet::new();
        for (controller, template) in &self.templates {
            // These only forward to a server, or serve only pods.
            let is_helper = |image: &String| matches!(program(image), "klipper-lb" | "k8s-dns-node-cache");
            if template.host_ports.contains(&53) && !template.images.keys().any(is_helper)
                || services.iter().any(|service| template.is_selected_by(service))
            {
                servers.insert(self.workload(controller).clone());
            }
        }
        servers
    }

    /// Returns the object that serves a registry, given as `HOST[:PORT]`, if that appears to be in this cluster.
    pub(crate) fn server_of(&self, registry: &str) -> Option<String> {
        let with_port = registry
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host, port.parse::<i64>().ok()?)));
        let (host, port) = with_port.unwrap_or((registry, 443));
        let host = host.trim_matches(['[', ']']);
        let is_node =
            matches!(host, "localhost" | "127.0.0.1") || self.nodes.iter().any(|(_, address)| address == host);
        // A name of the home network cannot be traced to a node, so an unusual port must tell.
        let may_be_node = is_node || ![80, 443].contains(&port) && host.parse::<std::net::IpAddr>().is_err();
        let route = self
            .routes
            .iter()
            .find(|(_, route)| hosts(route).iter().any(|own| covers(own, host)));
        let service = self.services.iter().find(|(key, service)| {
            let (spec, (namespace, name)) = (&service["spec"], key.split_once('/').unwrap_or_default());
            let rest = host.strip_prefix(&format!("{name}.{namespace}"));
            let has_port = |own: &Value| {
                int(&own["nodePort"]) == port || spec["type"] == "LoadBalancer" && int(&own["port"]) == port
            };
            rest.is_some_and(|rest| matches!(rest, "" | ".svc") || rest.starts_with(".svc."))
                || texts(&spec["clusterIPs"]).any(|ip| ip == host)
                || !is_node && addresses(service).any(|address| address == host)
                || text(&service["metadata"]["annotations"][DNS_NAMES])
                    .split(',')
                    .any(|own| covers(own.trim(), host))
                || may_be_node && with_port.is_some() && items(&spec["ports"]).iter().any(has_port)
        });
        let on_host = self
            .templates
            .iter()
            .find(|(_, template)| may_be_node && with_port.is_some() && template.host_ports.contains(&port));
        let service = service.map(|(key, _)| format!("Service {key}"));
        let on_host = on_host.map(|(controller, _)| self.workload(controller).clone());
        route.map(|(name, _)| name.clone()).or(service).or(on_host)
    }
}

/// Returns the hosts of any kind of route.
fn hosts(route: &Value) -> Vec<String> {
    let spec = &route["spec"];
    let of_ingress = items(&spec["rules"]).iter().filter_map(|rule| rule["host"].as_str());
    let of_traefik = items(&spec["routes"])
        .iter()
        .flat_map(|rule| traefik::matchers(text(&rule["match"])).hosts);
    of_ingress
        .chain(texts(&spec["hostnames"]))
        .map(str::to_owned)
        .chain(of_traefik)
        .collect()
}
