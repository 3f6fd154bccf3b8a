//! The grants that the gateway needs for what the old controller allowed everyone: shared hosts and unverified servers.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{at, items, text};
use serde_json::Value;

use super::findings::nginx;
use super::{Inventory, Write, annotate, paths};
use crate::object::{annotation, name, namespace};
use crate::report::{Finding, Report, Severity};

const GUEST_HOSTS: &str = "engenho.io/guest-hosts";
const UNVERIFIED_SERVERS: &str = "engenho.io/unverified-servers";

fn hosts(ingress: &Value) -> impl Iterator<Item = &str> {
    let rules = items(at(ingress, "spec.rules")).iter();
    rules.map(|rule| text(&rule["host"])).filter(|host| !host.is_empty())
}

/// Returns the servers outside the cluster that an Ingress reaches over TLS.
fn outside_servers(inventory: &Inventory, ingress: &Value) -> Vec<String> {
    let mut servers = Vec::new();
    let authority = nginx(ingress, "auth-url").strip_prefix("https://");
    servers.extend(authority.and_then(|rest| rest.split(['/', ':', '?', '$']).next()));
    let protocol = nginx(ingress, "backend-protocol").to_ascii_uppercase();
    if matches!(protocol.as_str(), "HTTPS" | "GRPCS") && nginx(ingress, "proxy-ssl-verify").is_empty() {
        let backends = paths(ingress).map(|(_, path)| &path["backend"]);
        for backend in backends.chain([at(ingress, "spec.defaultBackend")]) {
            let key = format!("{}/{}", namespace(ingress), text(at(backend, "service.name")));
            let service = inventory.find("Service", &key);
            servers.extend(service.map(|service| text(at(service, "spec.externalName"))));
        }
    }
    let is_outside = |host: &&str| !host.is_empty() && host.split('.').nth(2) != Some("svc");
    let outside = servers.into_iter().filter(is_outside);
    outside
        .map(|host| host.trim_end_matches('.').to_ascii_lowercase())
        .collect()
}

/// Returns the writes of the Namespaces' annotations, each with the one that reverts it.
///
/// Every namespace of a shared host gets the grant, because the gateway chooses the owner later.
pub(super) fn writes(inventory: &Inventory, ingresses: &[&Value], report: &mut Report) -> Vec<[Write; 2]> {
    let mut users: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for ingress in ingresses {
        for host in hosts(ingress) {
            users.entry(host).or_default().insert(namespace(ingress));
        }
    }
    let mut needed: BTreeMap<(&str, &str), BTreeSet<String>> = BTreeMap::new();
    for ingress in ingresses {
        let own = namespace(ingress);
        let has_other = |host: &str| users.get(host).is_some_and(|all| all.iter().any(|user| *user != own));
        for host in hosts(ingress) {
            let above = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
            if has_other(host) || above.is_some_and(|wildcard| has_other(&wildcard)) {
                needed.entry((own, GUEST_HOSTS)).or_default().insert(host.to_owned());
            }
        }
        for server in outside_servers(inventory, ingress) {
            needed.entry((own, UNVERIFIED_SERVERS)).or_default().insert(server);
        }
    }
    let mut writes = Vec::new();
    for ((own, key), mut list) in needed {
        let found = inventory.all("Namespace").iter().find(|object| name(object) == own);
        let object = found.unwrap_or(&Value::Null);
        let known = annotation(object, key).split(',').map(str::trim);
        list.extend(known.filter(|item| !item.is_empty()).map(str::to_owned));
        let value = Vec::from_iter(list).join(",");
        let finding = Finding::new(
            Severity::Note,
            "grant",
            "the gateway shares no host name and verifies outside servers, so what is in use is granted",
            "remove the Namespaces' annotations that you do not want",
        );
        report.add_for(finding, &format!("Namespace {own}: {key}={value}"));
        writes.push(annotate(format!("/api/v1/namespaces/{own}"), object, key, &value));
    }
    writes
}
