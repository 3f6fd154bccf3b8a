//! The namespaces whose routes may serve each host, and those that may answer a CA for it on a Gateway.
//!
//! A route with a wildcard or without host names matches others' hosts too, so the data plane gets the owners and decides
//! for each request.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_gateway_config::{
    self as config, Attachment, EVERY_NAMESPACE, Entries, Entry, Mode, OWNED_LISTENER, guest_listener, owner_listener,
};

use super::admission::Slot;
use super::attachments;
use super::context::Context;
use super::ingress::IngressPlan;
use super::owners::{Access, Owners};
use super::reader::items;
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
    /// Those that its wide routes may serve.
    shared: Vec<&'a str>,
    has_routes: bool,
    has_wide_routes: bool,
}

/// Returns whether an attachment matches names that it does not list.
pub(crate) fn is_wide(attachment: &Attachment) -> bool {
    attachment.hostnames.is_empty() || attachment.hostnames.iter().any(|name| name.starts_with('*'))
}

/// Returns whether a listener's clients name a host.
pub(crate) fn has_host_names(mode: Mode) -> bool {
    !matches!(mode, Mode::Tcp | Mode::Udp)
}

/// Returns the entries of each namespace with host names or routes. Without any attached route or wide rule of an
/// Ingress, there are none.
pub(crate) fn entries(
    routes: &BTreeMap<Id, Slot<RoutePlan>>,
    ingresses: &BTreeMap<Id, Slot<IngressPlan>>,
    context: &Context,
    owners: &Owners,
) -> Entries {
    let listeners = attachments::listeners(context);
    let mut all: BTreeMap<&str, Names<'_>> = BTreeMap::new();
    for (id, slot) in ingresses {
        if slot
            .plan
            .routes
            .keys()
            .any(|host| host.is_empty() || host.starts_with('*'))
        {
            let names = all.entry(&id.key.namespace).or_default();
            names.has_routes = true;
            names.has_wide_routes = true;
        }
    }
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
        let attachments = slot.plan.route().into_iter().flat_map(|route| &route.attachments);
        for attachment in attachments.filter(|at| is_wide(at)) {
            let (_, listener) = listeners[&*attachment.listener];
            names.has_wide_routes = true;
            names.shared.extend(attachments::shared_name(listener, owners));
        }
    }
    if all.is_empty() {
        return Entries::new();
    }
    for (host, namespace) in owners.all().filter(|(host, _)| !owners.is_open(host)) {
        all.entry(namespace).or_default().owned.push(host);
        for listed in items(owners.share_of(host).unwrap_or_default()) {
            let names = match listed {
                EVERY_NAMESPACE => Some(all.entry(listed).or_default()),
                _ => all.get_mut(listed).filter(|names| names.has_wide_routes),
            };
            if let Some(names) = names {
                names.shared.push(host);
            }
        }
    }
    for (namespace, names) in all.iter_mut().filter(|(_, names)| names.has_wide_routes) {
        names.shared.extend(owners.invitations(namespace));
        names
            .shared
            .retain(|host| owners.namespace_of(host) != Some(*namespace));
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
    let count = (names.owned.len() + names.granted.len() + names.shared.len()).div_ceil(NAMES_PER_ENTRY);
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
    names
        .shared
        .iter()
        .for_each(|host| parts[part_of(host)].shared.push(host));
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
    if !names.shared.is_empty() {
        attachments.push(attachment(guest_listener(namespace), &mut names.shared));
    }
    let allowed = match namespace {
        SYSTEM => (number == 0).then(Vec::new),
        _ => Some([names.owned, names.granted].concat()).filter(|allowed| !allowed.is_empty()),
    };
    let allowed = allowed.filter(|_| names.has_routes);
    attachments.extend(allowed.map(|mut allowed| attachment(Arc::clone(&id), &mut allowed)));
    let route = config::Route {
        name: id.to_string(),
        attachments,
        ..config::Route::default()
    };
    let key = match number {
        0 => id,
        _ => format!("{id}/{number}").into(),
    };
    (!route.attachments.is_empty()).then(|| (key, Arc::new(Entry::Route(route))))
}
