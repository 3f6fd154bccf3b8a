//! Admission of a tenant's Ingress rules and routes without a host.
//!
//! All such rules form one site, whose cookies every path gets, and on which the longest path wins. It has no name that
//! a namespace could own, and administrators expect to share it, so only tenants are kept from joining another's.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::storage_key;
use engenho_apiserver::extension::{Admitter, Loopback, Write};
use engenho_apiserver::grants::{self, Grant};
use engenho_apiserver::storage::TxnExtras;
use engenho_apiserver::tenants::{is_tenant, is_tenant_namespace};
use engenho_apiserver::{Status, object};
use serde_json::Value;

use crate::api::GROUP;
use crate::names::CONTROLLER;

/// The annotation of a Namespace that lets its tenants share the site, with the value `true`.
const GRANT: &str = "engenho.io/allow-rules-without-host";

const INGRESSES: &str = "ingresses";
/// The groups and plurals of the kinds that match paths.
const KINDS: [(&str, &str); 3] = [
    ("networking.k8s.io", INGRESSES),
    (GROUP, "httproutes"),
    (GROUP, "grpcroutes"),
];

/// The storage key of a Gateway or ListenerSet, or `None` for all Ingresses.
type Site = Option<String>;

/// The admission plugin.
pub struct HostlessRules;

#[async_trait::async_trait]
impl Admitter for HostlessRules {
    fn handles(&self, group: &str, plural: &str, subresource: &str) -> bool {
        subresource.is_empty() && KINDS.contains(&(group, plural))
    }

    fn uses_managed_fields(&self) -> bool {
        false
    }

    async fn validate(&self, write: &Write<'_>, new: &Value) -> Result<TxnExtras, Status> {
        let server = write.server();
        let namespace = object::namespace(new);
        let sites = sites_of(&server, &write.resource().plural, new)?;
        if sites.is_empty()
            || write.old.is_some_and(|old| old["spec"] == new["spec"])
            || grant_of(&server, namespace)? == "true"
            || !is_tenant(write).await?
        {
            return Ok(TxnExtras::default());
        }
        let storage = server.storage();
        storage.linearize().await.map_err(|error| storage.read_status(&error))?;
        let users = users(&server)?;
        let mut sharers = sites.iter().filter_map(|site| users.get(site)).flatten();
        if sharers.all(|user| user == namespace) {
            return Ok(TxnExtras::default());
        }
        let reason = format!(
            "another namespace has rules without a host, and this one would get their requests and cookies; name a host, \
             or ask an administrator to run `kubectl annotate --overwrite namespace {namespace} {GRANT}=true`"
        );
        Err(write.forbidden(new, &reason))
    }
}

/// Returns the grants without which tenants could not create their stored rules again.
pub(crate) fn missing_grants(server: &Loopback) -> Result<Vec<Grant>, Status> {
    let shared = users(server)?.into_values().filter(|namespaces| namespaces.len() > 1);
    let mut missing = Vec::new();
    for namespace in BTreeSet::from_iter(shared.flatten()) {
        // Any value is the administrator's decision.
        if grant_of(server, &namespace)?.is_empty() && is_tenant_namespace(server, &namespace)? {
            let reason = "its rules without a host";
            missing.push(Grant::on_namespace(&namespace, "annotations", GRANT, "true", reason));
        }
    }
    Ok(missing)
}

fn grant_of(server: &Loopback, namespace: &str) -> Result<String, Status> {
    let stored = server.get(&storage_key::cluster_scoped(storage_key::NAMESPACES, namespace))?;
    Ok(text(&stored.unwrap_or_default()["metadata"]["annotations"][GRANT]).to_owned())
}

/// Returns the namespaces that have rules on each site.
fn users(server: &Loopback) -> Result<BTreeMap<Site, BTreeSet<String>>, Status> {
    let mut users: BTreeMap<Site, BTreeSet<String>> = BTreeMap::new();
    for (group, plural) in KINDS {
        for stored in grants::objects(server, group, plural)? {
            for site in sites_of(server, plural, &stored)? {
                let namespaces = users.entry(site).or_default();
                namespaces.insert(object::namespace(&stored).to_owned());
            }
        }
    }
    Ok(users)
}

/// Returns whether an Ingress names the IngressClass of another controller.
fn has_other_controller(server: &Loopback, ingress: &Value) -> Result<bool, Status> {
    let annotated = ingress["metadata"]["annotations"]["kubernetes.io/ingress.class"].as_str();
    let Some(name) = ingress["spec"]["ingressClassName"].as_str().or(annotated) else {
        return Ok(false);
    };
    let class = server.get(&storage_key::object("networking.k8s.io", "ingressclasses", None, name))?;
    Ok(class.is_some_and(|class| class["spec"]["controller"] != CONTROLLER))
}

/// Returns the sites on which an Ingress or a route has rules without a host.
fn sites_of(server: &Loopback, plural: &str, object: &Value) -> Result<Vec<Site>, Status> {
    let spec = &object["spec"];
    if plural == INGRESSES {
        let rules = items(&spec["rules"]);
        // One without rules has a default backend.
        let is_hostless = rules.is_empty() || rules.iter().any(|rule| text(&rule["host"]).is_empty());
        let is_site = is_hostless && !has_other_controller(server, object)?;
        return Ok(Vec::from_iter(is_site.then_some(None)));
    }
    let mut sites = Vec::new();
    if !items(&spec["hostnames"]).is_empty() {
        return Ok(sites);
    }
    for reference in items(&spec["parentRefs"]) {
        let parents = match text(&reference["kind"]) {
            "" | "Gateway" => "gateways",
            "ListenerSet" => "listenersets",
            _ => continue,
        };
        let namespace = reference["namespace"].as_str().unwrap_or(object::namespace(object));
        let key = storage_key::object(GROUP, parents, Some(namespace), text(&reference["name"]));
        let is_own = namespace == object::namespace(object);
        // A route gets its listener's host name.
        let is_hostless = server.get(&key)?.is_some_and(|parent| {
            let section = &reference["sectionName"];
            let mut listeners = items(&parent["spec"]["listeners"]).iter();
            listeners.any(|it| {
                let admits = is_own || matches!(text(&it["allowedRoutes"]["namespaces"]["from"]), "All" | "Selector");
                admits && it["hostname"].is_null() && (section.is_null() || it["name"] == *section)
            })
        });
        sites.extend(is_hostless.then_some(Some(key)));
    }
    Ok(sites)
}
