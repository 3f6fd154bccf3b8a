//! The warning of `engenho status` about Services whose `spec.externalIPs` capture the traffic to addresses outside the
//! cluster (CVE-2020-8554).

use std::collections::BTreeSet;
use std::net::IpAddr;

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::storage_key;
use engenho_routing::{ADDRESS_SETTINGS, POOL_KEY, Pool};
use engenho_store::{KeyRange, RangeRequest, Store};
use serde_json::Value;

use crate::AdminService;

/// Number of addresses that the warning names.
const LISTED: usize = 5;

impl AdminService {
    pub(crate) fn external_ip_warning(&self) -> Option<String> {
        let store = self.stores.current()?;
        let services = objects_with(&store, storage_key::SERVICES, "\"externalIPs\"");
        if services.is_empty() {
            return None;
        }
        let key = storage_key::namespaced(storage_key::CONFIG_MAPS, "kube-system", ADDRESS_SETTINGS);
        let settings = store.get(key.as_bytes());
        let settings: Option<Value> = settings.and_then(|stored| serde_json::from_slice(&stored.value).ok());
        let pool: Option<Pool> = settings.and_then(|settings| text(&settings["data"][POOL_KEY]).parse().ok());
        let nodes = objects_with(&store, storage_key::NODES, "\"addresses\"");
        warning(&services, &nodes, pool.as_ref())
    }
}

/// Returns the objects under `prefix` whose JSON contains `needle`. The others are not parsed.
fn objects_with(store: &Store, prefix: &'static str, needle: &str) -> Vec<Value> {
    let found = store.range(&RangeRequest::new(KeyRange::prefix(prefix)));
    let stored = found.map(|found| found.kvs).unwrap_or_default();
    let texts = stored.iter().filter_map(|stored| str::from_utf8(&stored.value).ok());
    let matching = texts.filter(|json| json.contains(needle));
    matching.filter_map(|json| serde_json::from_str(json).ok()).collect()
}

fn warning(services: &[Value], nodes: &[Value], pool: Option<&Pool>) -> Option<String> {
    let addresses = nodes.iter().flat_map(|node| items(&node["status"]["addresses"]));
    let of_nodes: BTreeSet<IpAddr> = addresses.filter_map(|it| text(&it["address"]).parse().ok()).collect();
    let is_own = |address: IpAddr| of_nodes.contains(&address) || pool.is_some_and(|pool| pool.contains(address));
    let mut outside = Vec::new();
    for service in services {
        let (metadata, spec) = (&service["metadata"], &service["spec"]);
        // The Service proxy ignores these.
        if spec["clusterIP"] == "None" || spec["type"] == "ExternalName" {
            continue;
        }
        let (namespace, name) = (text(&metadata["namespace"]), text(&metadata["name"]));
        let addresses = items(&spec["externalIPs"]).iter().map(text);
        let foreign = addresses.filter(|address| !address.parse().is_ok_and(is_own));
        outside.extend(foreign.map(|address| format!("{address} by {namespace}/{name}")));
    }
    let more = outside.len().saturating_sub(LISTED);
    outside.truncate(LISTED);
    outside.extend((more > 0).then(|| format!("{more} more")));
    (!outside.is_empty()).then(|| {
        format!(
            "Services capture the cluster's traffic to addresses that belong to no Node and are not in --lb-pool ({}): \
             unless these are routed to the cluster on purpose, remove them from spec.externalIPs",
            outside.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_forwarded_addresses_outside_the_nodes_and_the_pool_are_named() {
        let nodes = [json!({"status": {"addresses": [{"address": "n1"}, {"address": "192.0.2.1"}]}})];
        let pool: Pool = "192.0.2.200/30".parse().unwrap();
        let of = |spec: Value| {
            let service = json!({"metadata": {"namespace": "a", "name": "web"}, "spec": spec});
            warning(&[service], &nodes, Some(&pool))
        };
        assert_eq!(of(json!({"externalIPs": ["192.0.2.1", "192.0.2.201"]})), None);
        assert_eq!(of(json!({"clusterIP": "None", "externalIPs": ["203.0.113.9"]})), None);
        let one = of(json!({"externalIPs": ["192.0.2.1", "203.0.113.9"]})).unwrap();
        assert!(one.contains("(203.0.113.9 by a/web)"), "{one}");
        let many = Vec::from_iter((1..=7).map(|n| format!("203.0.113.{n}")));
        assert!(of(json!({"externalIPs": many})).unwrap().contains(", 2 more)"));
    }
}
