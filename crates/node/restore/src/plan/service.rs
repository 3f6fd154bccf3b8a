//! The addresses and ports of a restored Service: its earlier ones if they are free, and new ones in a copy.

use engenho_apimachinery::json::{at, items, items_mut, put};
use engenho_client::Status;
use serde_json::Value;

use super::manifest::{annotate, remove, remove_if};

/// The annotation with the addresses that the load balancer assigns first, if they are free.
pub(super) const PREFERRED_ADDRESSES: &str = "engenho.io/preferred-load-balancer-ips";
const CLUSTER_IPS: [&str; 2] = ["clusterIP", "clusterIPs"];
/// Parts of the lower-case annotations with which load balancers and external-dns hand out an address or a name.
const CLAIMING_ANNOTATIONS: [&str; 7] = [
    "load-balancer-ip",
    "loadbalancerip",
    "lbipam",
    "lb-ipam",
    "shared-ip",
    "share-ip",
    "external-dns",
];

fn has_cluster_ip(spec: &Value) -> bool {
    spec["clusterIP"].as_str().is_some_and(|ip| !matches!(ip, "" | "None"))
}

pub(super) fn prefer_addresses(service: &mut Value, old: &Value) {
    let entries = items(at(old, "status.loadBalancer.ingress")).iter();
    let addresses = Vec::from_iter(entries.filter_map(|entry| entry["ip"].as_str())).join(",");
    if !addresses.is_empty() {
        annotate(service, PREFERRED_ADDRESSES, &addresses);
    }
}

fn release_cluster_ip(service: &mut Value) {
    if has_cluster_ip(&service["spec"]) {
        remove(service, "/spec", &CLUSTER_IPS);
    }
}

fn release_node_ports(service: &mut Value) {
    remove(service, "/spec", &["healthCheckNodePort"]);
    for port in service
        .get_mut("spec")
        .into_iter()
        .flat_map(|it| items_mut(it, "ports"))
    {
        remove(port, "", &["nodePort"]);
    }
}

/// Removes every address, port and host name that belongs to the original.
pub(super) fn release_all(service: &mut Value) {
    release_cluster_ip(service);
    release_node_ports(service);
    remove(service, "/spec", &["externalIPs", "loadBalancerIP"]);
    remove_if(service, "/metadata/annotations", &|key| {
        let key = key.to_ascii_lowercase();
        CLAIMING_ANNOTATIONS.iter().any(|part| key.contains(part))
    });
}

/// Removes what the present Service of that name holds, so that a dry run of a creation does not collide with it.
pub(super) fn release_held(service: &mut Value, live: &Value) {
    release_node_ports(service);
    if service["spec"]["clusterIP"] == live["spec"]["clusterIP"] {
        release_cluster_ip(service);
    }
}

/// Removes the address or port that the API server has failed to allocate, and describes it.
pub(super) fn release_taken(service: &mut Value, refusal: &Status) -> Option<String> {
    let spec = &service["spec"];
    if refusal.concerns("spec.clusterIPs") && has_cluster_ip(spec) {
        let taken = format!("cluster IP {}", spec["clusterIP"].as_str()?);
        release_cluster_ip(service);
        return Some(taken);
    }
    let mut ports = items(&spec["ports"]).iter().enumerate();
    let is_refused = |at: usize| refusal.concerns(&format!("spec.ports[{at}].nodePort"));
    let (pointer, field) = match ports.find(|(at, port)| is_refused(*at) && port["nodePort"].is_number()) {
        Some((at, _)) => (format!("/spec/ports/{at}"), "nodePort"),
        // The API server reports this port as an internal error, without a field.
        None if refusal.code == 500 => ("/spec".to_owned(), "healthCheckNodePort"),
        None => return None,
    };
    let port = service.pointer(&pointer)?[field].as_u64()?;
    remove(service, &pointer, &[field]);
    Some(format!("node port {port}"))
}

/// Fills the addresses and ports that `spec` leaves open with the present ones.
pub(super) fn keep_addresses(spec: &mut Value, live: &Value) {
    if spec["clusterIP"].is_null() && has_cluster_ip(live) && spec["type"] != "ExternalName" {
        for field in CLUSTER_IPS {
            put(spec, field, &live[field]);
        }
    }
    if spec["type"] != live["type"] {
        return;
    }
    if spec["healthCheckNodePort"].is_null() && spec["externalTrafficPolicy"] == live["externalTrafficPolicy"] {
        put(spec, "healthCheckNodePort", &live["healthCheckNodePort"]);
    }
    for port in items_mut(spec, "ports").filter(|port| port["nodePort"].is_null()) {
        let mut present = items(&live["ports"]).iter();
        if let Some(present) = present.find(|present| present["name"] == port["name"]) {
            put(port, "nodePort", &present["nodePort"]);
        }
    }
}
