//! Warnings about valid objects through which another namespace can take over a host name or its certificate.

use std::collections::{BTreeMap, HashMap};

use engenho_apimachinery::json;
use engenho_gateway_config::Mode;

use super::context::Gateway;
use super::listeners::Listener;
use super::owners::{Access, Claimant, LoginNames, Owners, wildcard_of};
use super::report::Problem;
use crate::api::Id;
use crate::api::gateway::Namespaces;

/// The ports on which a CA validates a name.
const VALIDATION_PORTS: [u16; 2] = [80, 443];

/// Warns the objects that hold a name for which a refused namespace waits. It gets the name as soon as they are gone,
/// even if they are only deleted to be created again.
pub fn contested_hosts(claimants: &[Claimant<'_>], owners: &Owners, logins: &LoginNames<'_>) -> Vec<(Id, Problem)> {
    // By the name or wildcard that holds it, the oldest refused claim.
    let mut waiting: HashMap<String, (&str, &str)> = HashMap::new();
    for claimant in claimants {
        let namespace = &**claimant.namespace;
        for claim in claimant.claims.iter().filter(|claim| claim.is_served) {
            let host = &*claim.host;
            let is_admitted = |owner: &str| claimant.parents.iter().any(|parent| **parent == *owner);
            // The name of a login server stays with its last owner.
            if owners.access(host, namespace) != Access::Denied
                || logins.users.contains_key(host)
                || owners.namespace_of(host).is_some_and(is_admitted)
            {
                continue;
            }
            let held = wildcard_of(host).filter(|_| !owners.has_own_owner(host));
            waiting
                .entry(held.unwrap_or_else(|| host.to_owned()))
                .or_insert((namespace, host));
        }
    }
    let warning = |claimant: &Claimant<'_>| {
        let (rival, host) = claimant.claims.iter().find_map(|claim| {
            let found = waiting.get(&*claim.host)?;
            (owners.namespace_of(&claim.host) == Some(&**claimant.namespace)).then_some(found)
        })?;
        let message = format!(
            "the namespace {rival} also asks for {host}, and can take it as soon as no object of this namespace \
             holds it: update this object instead of deleting it, or have theirs removed"
        );
        Some((claimant.id.clone(), Problem::new("HostContested", message)))
    };
    claimants.iter().filter_map(warning).collect()
}

/// Warns the Gateways on which every namespace can get the raw connections of a CA. Ownership is enforced only in HTTP.
pub fn open_listeners(gateways: &BTreeMap<Id, Gateway>) -> impl Iterator<Item = (Id, Problem)> {
    let accepted = gateways.iter().filter(|(_, gateway)| gateway.refusal.is_none());
    accepted.filter_map(|(id, gateway)| {
        let problem = gateway
            .listeners
            .iter()
            .find_map(|listener| open_listener(gateway, listener))?;
        Some((id.clone(), problem))
    })
}

fn open_listener(gateway: &Gateway, listener: &Listener) -> Option<Problem> {
    let is_raw = matches!(listener.mode, Some(Mode::Tcp | Mode::Passthrough | Mode::Terminate));
    if !is_raw || listener.refusal.is_some() || !VALIDATION_PORTS.contains(&listener.spec.port) {
        return None;
    }
    let admits_all = |rule: &Namespaces| match rule.from.as_deref() {
        Some("Selector") => rule
            .selector
            .as_object()
            .is_some_and(|parts| parts.values().all(json::is_empty)),
        from => from == Some("All"),
    };
    let is_foreign = listener.owner.key.namespace != gateway.object.id.key.namespace;
    let field = if is_foreign && admits_all(&gateway.object.spec.allowed_listeners.namespaces) {
        "allowedListeners"
    } else if admits_all(&listener.spec.allowed_routes.namespaces) {
        "allowedRoutes"
    } else {
        return None;
    };
    let message = format!(
        "{} passes {} connections on port {} to any namespace, which can then get certificates for the hosts of \
         others: limit {field} to trusted namespaces with a selector",
        listener.id, listener.spec.protocol, listener.spec.port
    );
    Some(Problem::new("ListenerOpenToAll", message))
}
