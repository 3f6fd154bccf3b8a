//! Admission of a tenant's Endpoints and EndpointSlices. No built-in role lets her write them, but a Role may.
//!
//! The gateway connects to endpoints from the hosts, and so would carry her past another namespace's NetworkPolicies.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{items, text, texts};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::Write;
use engenho_apiserver::tenants::is_tenant;
use engenho_apiserver::{Status, grants, object};
use ipnet::IpNet;
use serde_json::Value;

use super::plan::Address;

/// Returns the reason to refuse an added address in the cluster's ranges that belongs to none of the namespace's pods
/// and Services.
pub(super) async fn refusal(write: &Write<'_>, new: &Value, old: &Value) -> Result<Option<String>, Status> {
    let before = addresses(old);
    let mut added = addresses(new);
    added.retain(|address| !before.contains(address));
    if added.is_empty() || !is_tenant(write).await? {
        return Ok(None);
    }
    let server = write.server();
    let parse = |range: &str| range.trim().parse::<IpNet>().ok();
    let mut ranges = Vec::from_iter(server.options().service_cidr.split(',').filter_map(parse));
    for node in grants::objects(&server, "", "nodes")? {
        ranges.extend(texts(&node["spec"]["podCIDRs"]).filter_map(parse));
    }
    let namespace = object::namespace(new);
    let mut own = BTreeSet::new();
    for pod in server.list(&storage_key::in_namespace(storage_key::PODS, namespace))? {
        let status = &pod?["status"];
        // The address of a pod that has ended may be another's by now.
        if !matches!(text(&status["phase"]), "Succeeded" | "Failed") {
            own.extend(
                items(&status["podIPs"])
                    .iter()
                    .map(|it| Address::parse(text(&it["ip"]))),
            );
        }
    }
    for service in server.list(&storage_key::in_namespace(storage_key::SERVICES, namespace))? {
        own.extend(texts(&service?["spec"]["clusterIPs"]).map(Address::parse));
    }
    let is_foreign = |text: &&str| match Address::parse(text) {
        Address::Ip(ip) => ranges.iter().any(|range| range.contains(&ip)) && !own.contains(&Address::Ip(ip)),
        _ => new["addressType"] != "FQDN",
    };
    Ok(added.into_iter().find(is_foreign).map(|address| {
        format!(
            "{address} is neither outside the cluster nor the address of a pod or Service of the namespace {namespace}; \
             use a Service of the type ExternalName, or ask an administrator to write the endpoint"
        )
    }))
}

fn addresses(object: &Value) -> BTreeSet<&str> {
    let mut found = BTreeSet::new();
    for endpoint in items(&object["endpoints"]) {
        found.extend(texts(&endpoint["addresses"]));
    }
    for subset in items(&object["subsets"]) {
        let all = items(&subset["addresses"])
            .iter()
            .chain(items(&subset["notReadyAddresses"]));
        found.extend(all.map(|address| text(&address["ip"])));
    }
    found
}
