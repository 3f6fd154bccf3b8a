//! The grants that keep an upgraded or imported cluster's sites served.

use engenho_apimachinery::storage_key;
use engenho_apiserver::grants::Grant;
use engenho_apiserver::{ApiServer, Status};
use serde_json::json;

use crate::acme::wildcards;
use crate::addresses::admission::missing_address_grants;
use crate::hostless;
use crate::names::SYSTEM;
use crate::stored::{StoredSetup, survey};
use crate::translate::globals::{CONFIG_MAP, EVERYBODY, PROXIES};
use crate::translate::grants::{GUEST_HOSTS, TCP_ROUTE_PORTS};

/// Returns the grants for the addresses and routes that the stored objects use and would be refused. Blocking.
pub fn missing_grants(api: &ApiServer, pod_cidr: &str, is_import: bool) -> Result<Vec<Grant>, Status> {
    let mut grants = missing_address_grants(&api.loopback(), is_import)?;
    grants.extend(missing_route_grants(api, pod_cidr)?);
    Ok(grants)
}

/// Returns the grants of routes, certificates and trusted proxies.
pub(crate) fn missing_route_grants(api: &ApiServer, pod_cidr: &str) -> Result<Vec<Grant>, Status> {
    let (granted, missing, orders) = survey(&StoredSetup::new(api.clone(), pod_cidr.to_owned()));
    let mut grants = Vec::new();
    for (annotation, namespace, items) in missing.lists.all() {
        let known = granted.get(annotation, namespace).into_iter().flatten();
        let value = Vec::from_iter(known.chain(items).map(String::as_str)).join(",");
        let reason = match annotation {
            GUEST_HOSTS => "its routes on shared host names",
            TCP_ROUTE_PORTS => "its TCPRoutes",
            _ => "outside servers whose certificates were not verified",
        };
        grants.push(Grant::on_namespace(
            namespace,
            "annotations",
            annotation,
            &value,
            reason,
        ));
    }
    if missing.proxies {
        grants.push(Grant {
            key: storage_key::namespaced(storage_key::CONFIG_MAPS, SYSTEM, CONFIG_MAP),
            patch: json!({"data": {PROXIES: EVERYBODY}}),
            line: format!(
                "ConfigMap {SYSTEM}/{CONFIG_MAP}: {PROXIES}={EVERYBODY}, with which every client can claim any address"
            ),
        });
    }
    let server = api.loopback();
    grants.extend(wildcards::missing_grants(&server, &orders)?);
    grants.extend(hostless::missing_grants(&server)?);
    Ok(grants)
}
