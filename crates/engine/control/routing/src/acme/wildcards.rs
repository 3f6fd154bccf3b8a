//! Wildcard certificates in namespaces with tenants. A tenant can read the key, so one must not cover another's name.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::text;
use engenho_apimachinery::storage_key;
use engenho_apiserver::Status;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::grants::{self, Grant};
use engenho_apiserver::tenants::is_tenant_namespace;

use crate::order::Order;
use crate::translate::owners::SHARE;

/// The annotation of a Namespace that lists the wildcards that it may order although they cover others' names.
const GRANT: &str = "engenho.io/wildcard-certificates";

fn granted(server: &Loopback, namespace: &str) -> Result<BTreeSet<String>, Status> {
    let stored = server.get(&storage_key::cluster_scoped(storage_key::NAMESPACES, namespace))?;
    let stored = stored.unwrap_or_default();
    let list = text(&stored["metadata"]["annotations"][GRANT])
        .split(',')
        .map(str::trim);
    Ok(list.filter(|item| !item.is_empty()).map(str::to_owned).collect())
}

/// Returns the wildcards of an order that lack a grant, each with a name that it covers.
fn ungranted<'a>(server: &Loopback, order: &'a Order) -> Result<Vec<(&'a String, &'a String)>, Status> {
    let namespace = &*order.owner.key.namespace;
    if order.covering.is_empty() || !is_tenant_namespace(server, namespace)? {
        return Ok(Vec::new());
    }
    let granted = granted(server, namespace)?;
    let covering = order.covering.iter();
    Ok(covering.filter(|(wildcard, _)| !granted.contains(*wildcard)).collect())
}

/// Returns the reason that an order may not be placed.
pub(crate) fn refusal(server: &Loopback, order: &Order) -> Result<Option<String>, Status> {
    let Some((wildcard, name)) = ungranted(server, order)?.pop() else {
        return Ok(None);
    };
    Ok(grants::are_recorded(server)?.then(|| {
        format!(
            "the wildcard {wildcard} covers {name}, which belongs to another namespace: ask its owner to list this \
             namespace in {SHARE}, or an administrator to add the wildcard to the annotation {GRANT} of this namespace"
        )
    }))
}

/// Returns the grants without which these orders would be refused.
pub(crate) fn missing_grants(server: &Loopback, orders: &[Order]) -> Result<Vec<Grant>, Status> {
    let mut missing: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for order in orders {
        for (wildcard, _) in ungranted(server, order)? {
            let wildcards = missing.entry(&order.owner.key.namespace).or_default();
            wildcards.insert(wildcard.clone());
        }
    }
    let mut grants = Vec::new();
    for (namespace, mut wildcards) in missing {
        wildcards.extend(granted(server, namespace)?);
        let list = Vec::from_iter(wildcards).join(",");
        let reason = "certificates that cover other namespaces' names";
        grants.push(Grant::on_namespace(namespace, "annotations", GRANT, &list, reason));
    }
    Ok(grants)
}
