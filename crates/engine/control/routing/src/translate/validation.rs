//! The namespaces whose routes may answer a CA for each host on a Gateway.
//!
//! A route without host names serves every host, so the data plane gets the owners and decides for each request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_gateway_config::{self as config, Attachment, Entries, Entry, OWNED_LISTENER, owner_listener};

use super::admission::Slot;
use super::owners::{Access, Owners};
use super::routes::RoutePlan;
use crate::api::Id;
use crate::names::SYSTEM;

/// The host names of one namespace.
#[derive(Default)]
struct Names<'a> {
    owned: BTreeSet<&'a str>,
    /// Those of other namespaces on which it has the owner's rights.
    granted: BTreeSet<&'a str>,
    has_routes: bool,
}

/// Returns an entry for each namespace with host names or routes. Without any attached route, there are none.
pub fn entries(routes: &BTreeMap<Id, Slot<RoutePlan>>, owners: &Owners) -> Entries {
    let mut all: BTreeMap<&str, Names<'_>> = BTreeMap::new();
    for (id, slot) in routes.iter().filter(|(_, slot)| slot.plan.entry.is_some()) {
        let namespace = &*id.key.namespace;
        let is_granted = |host: &&str| {
            owners.namespace_of(host) != Some(namespace) && owners.access(host, namespace) == Access::Owner
        };
        let names = all.entry(namespace).or_default();
        names.has_routes = true;
        names
            .granted
            .extend(slot.plan.claims.iter().map(|claim| &*claim.host).filter(is_granted));
    }
    if all.is_empty() {
        return Entries::new();
    }
    for (host, namespace) in owners.all().filter(|(host, _)| !owners.is_open(host)) {
        all.entry(namespace).or_default().owned.insert(host);
    }
    for (host, namespace) in owners.entrusted() {
        all.entry(namespace).or_default().granted.insert(host);
    }
    all.into_iter()
        .filter_map(|(namespace, names)| entry(namespace, &names))
        .collect()
}

fn entry(namespace: &str, names: &Names<'_>) -> Option<(config::Key, Arc<Entry>)> {
    let attachment = |listener, hosts: &BTreeSet<&str>| Attachment {
        listener,
        hostnames: hosts.iter().map(|host| (*host).to_owned()).collect(),
    };
    let (id, mut attachments) = (owner_listener(namespace), Vec::new());
    // An attachment without names stands for all names.
    if !names.owned.is_empty() {
        attachments.push(attachment(OWNED_LISTENER.into(), &names.owned));
    }
    let allowed = match namespace {
        SYSTEM => Some(BTreeSet::new()),
        _ => Some(&names.owned | &names.granted).filter(|allowed| !allowed.is_empty()),
    };
    let allowed = allowed.filter(|_| names.has_routes);
    attachments.extend(allowed.map(|allowed| attachment(Arc::clone(&id), &allowed)));
    let route = config::Route {
        name: OWNED_LISTENER.to_owned(),
        attachments,
        ..config::Route::default()
    };
    (!route.attachments.is_empty()).then(|| (id, Arc::new(Entry::Route(route))))
}
