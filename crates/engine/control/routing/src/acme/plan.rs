//! Decides whether a certificate may be ordered, and with which challenges.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::Key;
use k8s_openapi::api::core::v1::Secret;

use super::client::Solvers;
use super::dns::Updater;
use super::error::AcmeError;
use super::renewal::Leaf;
use super::settings::{SETTINGS, Server, ZONE_PREFIX};
use crate::order::{ANNOTATION, Order};
use crate::translate::owners::SHARE;

/// Let's Encrypt's limit.
const NAMES_MAX: usize = 100;

/// Joins the orders that name one Secret. Orders from other namespaces are kept only to report them.
pub(crate) fn by_secret(orders: &[Order]) -> BTreeMap<Key, Order> {
    let is_local = |order: &Order| order.secret.namespace == order.owner.key.namespace;
    let mut joined: BTreeMap<Key, Order> = BTreeMap::new();
    for order in orders.iter().filter(|order| is_local(order)) {
        let first = joined.entry(order.secret.clone()).or_insert_with(|| order.clone());
        if first.gateway == order.gateway {
            first.hosts.extend(order.hosts.iter().cloned());
            first.covering.extend(order.covering.clone());
        }
    }
    for order in orders.iter().filter(|order| !is_local(order)) {
        joined.entry(order.secret.clone()).or_insert_with(|| order.clone());
    }
    for order in joined.values_mut() {
        order.hosts = without_covered(&order.hosts);
    }
    joined
}

/// Leaves out the names that a wildcard among them covers. Let's Encrypt rejects an order that has both.
fn without_covered(hosts: &BTreeSet<String>) -> BTreeSet<String> {
    let is_covered = |host: &str| {
        host.split_once('.')
            .is_some_and(|(label, parent)| label != "*" && hosts.contains(&format!("*.{parent}")))
    };
    hosts
        .iter()
        .filter(|host| !is_covered(host.as_str()))
        .cloned()
        .collect()
}

/// Returns the server and the solvers for an order, or the reason that it cannot be placed.
pub(crate) fn check(
    order: &Order,
    server: Option<&Arc<Server>>,
    secret: Option<&Secret>,
) -> Result<(Arc<Server>, Solvers), String> {
    if order.secret.namespace != order.owner.key.namespace {
        return Err("the Secret must be in the same namespace".to_owned());
    }
    if secret.is_some_and(|secret| issuer(secret).is_none()) {
        return Err(AcmeError::ForeignSecret.to_string());
    }
    if let Some(foreign) = order.foreign.as_ref().filter(|_| order.hosts.is_empty()) {
        return Err(format!("{foreign}: ask its owner to list this namespace in {SHARE}"));
    }
    if order.hosts.len() > NAMES_MAX {
        return Err(format!(
            "a certificate can have at most {NAMES_MAX} names: use several Secrets"
        ));
    }
    if order.hosts.is_empty() {
        return Err("a certificate needs a hostname".to_owned());
    }
    let server = server.ok_or_else(|| format!("ACME is not set up: create the ConfigMap {SETTINGS} in kube-system"))?;
    let mut solvers = Solvers {
        gateway: order.gateway.clone().unwrap_or_default(),
        ..Solvers::default()
    };
    for host in &order.hosts {
        if let Some(zone) = server.zone_for(host, &order.secret.namespace) {
            let updater = Updater::new(zone, host).map_err(|error| error.to_string())?;
            solvers.dns.insert(host.clone(), updater);
        } else if host.starts_with('*') {
            return Err(format!(
                "the wildcard {host} needs DNS-01: create a Secret {ZONE_PREFIX} in kube-system for its zone, \
                 and list this namespace in its wildcard-namespaces"
            ));
        } else if order.gateway.is_none() {
            return Err("HTTP-01 needs an HTTP listener on port 80".to_owned());
        }
    }
    Ok((Arc::clone(server), solvers))
}

/// Returns a hash of the inputs whose change may make a failed order succeed.
pub(crate) fn terms(order: &Order, server: &Server) -> String {
    let inputs = serde_json::to_vec(&(&order.hosts, &order.gateway, server)).unwrap_or_default();
    blake3::hash(&inputs).to_string()
}

/// Returns the directory that issued a Secret's certificate.
pub(crate) fn issuer(secret: &Secret) -> Option<&str> {
    secret
        .metadata
        .annotations
        .as_ref()?
        .get(ANNOTATION)
        .map(String::as_str)
}

/// Returns a Secret's certificate, if it is from this directory and has all names.
pub(crate) fn current(hosts: &BTreeSet<String>, directory: &str, secret: Option<&Secret>) -> Option<Leaf> {
    let secret = secret.filter(|secret| issuer(secret) == Some(directory))?;
    Leaf::parse(&secret.data.as_ref()?.get("tls.crt")?.0, hosts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_replaces_only_the_names_that_it_covers() {
        let hosts = ["*.a.example", "a.example", "www.a.example", "x.y.a.example"];
        let kept = without_covered(&BTreeSet::from(hosts.map(str::to_owned)));
        assert_eq!(Vec::from_iter(kept), ["*.a.example", "a.example", "x.y.a.example"]);
    }
}
