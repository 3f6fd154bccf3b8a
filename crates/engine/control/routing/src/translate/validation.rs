//! The namespaces whose routes may answer a CA for each host on a Gateway.
//!
//! A route without host names serves every host, so the data plane gets the owners and decides for each request.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_gateway_config::{self as config, Attachment, Entries, Entry, OWNED_LISTENER, owner_listener};

use super::admission::Slot;
use super::owners::{Access, Owners};
use super::routes::RoutePlan;
use crate::api::Id;
use crate::names::SYSTEM;

/// Mean number of host names above which a namespace's names are split into more entries. A new name then sends one
/// small entry to the data planes, which join the entries by listener.
const NAMES_PER_ENTRY: usize = 64;

/// The host names of one namespace, in no order.
#[derive(Default)]
struct Names<'a> {
    owned: Vec<&'a str>,
    /// Those of other namespaces on which it has the owner's rights.
    granted: Vec<&'a str>,
    has_routes: bool,
}

/// Returns the entries of each namespace with host names or routes. Without any attached route, there are none.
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
        all.entry(namespace).or_default().owned.push(host);
    }
    for (host, namespace) in owners.entrusted() {
        all.entry(namespace).or_default().granted.push(host);
    }
    let of_namespaces = all.into_iter().flat_map(|(namespace, names)| {
        let parts = split(&names).into_iter().enumerate();
        parts.filter_map(move |(number, names)| entry(namespace, number, names))
    });
    of_namespaces.collect()
}

/// Splits names by a hash that every leader computes alike, FNV-1a. Returns at least one part.
fn split<'a>(names: &Names<'a>) -> Vec<Names<'a>> {
    let count = (names.owned.len() + names.granted.len()).div_ceil(NAMES_PER_ENTRY);
    let empty = |_| Names {
        has_routes: names.has_routes,
        ..Names::default()
    };
    let mut parts = Vec::from_iter((0..count.next_power_of_two()).map(empty));
    let count = parts.len();
    let part_of = |host: &str| {
        let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        host.bytes().fold(0x811c_9dc5, step) as usize % count
    };
    names
        .owned
        .iter()
        .for_each(|host| parts[part_of(host)].owned.push(host));
    names
        .granted
        .iter()
        .for_each(|host| parts[part_of(host)].granted.push(host));
    parts
}

fn entry(namespace: &str, number: usize, mut names: Names<'_>) -> Option<(config::Key, Arc<Entry>)> {
    let attachment = |listener, hosts: &mut Vec<&str>| {
        hosts.sort_unstable();
        hosts.dedup();
        let hostnames = hosts.iter().map(|host| (*host).to_owned()).collect();
        Attachment { listener, hostnames }
    };
    let (id, mut attachments) = (owner_listener(namespace), Vec::new());
    // An attachment without names stands for all names.
    if !names.owned.is_empty() {
        attachments.push(attachment(OWNED_LISTENER.into(), &mut names.owned));
    }
    let allowed = match namespace {
        SYSTEM => (number == 0).then(Vec::new),
        _ => Some([names.owned, names.granted].concat()).filter(|allowed| !allowed.is_empty()),
    };
    let allowed = allowed.filter(|_| names.has_routes);
    attachments.extend(allowed.map(|mut allowed| attachment(Arc::clone(&id), &mut allowed)));
    let route = config::Route {
        name: OWNED_LISTENER.to_owned(),
        attachments,
        ..config::Route::default()
    };
    let key = match number {
        0 => id,
        _ => format!("{id}/{number}").into(),
    };
    (!route.attachments.is_empty()).then(|| (key, Arc::new(Entry::Route(route))))
}
