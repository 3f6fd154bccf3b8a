//! Removal of what a route may not serve from its attachments: other namespaces' hosts, and the raw connections of a CA.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_gateway_config::hostname::covers;
use engenho_gateway_config::{self as config, Attachment, Entry};

use super::Plan;
use super::admission::Slot;
use super::context::{Context, Gateway};
use super::grants::{Lists, TCP_ROUTE_PORTS};
use super::listeners::Listener;
use super::owners::{Access, Owners};
use super::report::{Condition, Problem, Status};
use super::routes::RoutePlan;
use crate::api::{Id, Kind};
use crate::names::SYSTEM;

/// The ports on which a CA validates a name, and to which browsers send its cookies.
pub const WEB_PORTS: [u16; 2] = [80, 443];

/// The listeners of all Gateways by their ids.
pub(crate) type Listeners<'a> = BTreeMap<&'a str, (&'a Gateway, &'a Listener)>;

pub(crate) fn listeners(context: &Context) -> Listeners<'_> {
    let mut all = Listeners::new();
    for gateway in context.gateways.values() {
        all.extend(gateway.listeners.iter().map(|it| (&*it.id, (gateway, it))));
    }
    all
}

/// Returns the host name of a listener that may have it. The listener shares it with the namespaces that it admits.
pub(crate) fn shared_name<'a>(listener: &'a Listener, owners: &Owners) -> Option<&'a str> {
    let name = listener.spec.hostname.as_deref()?;
    (owners.access(name, &listener.owner.key.namespace) != Access::Denied).then_some(name)
}

/// Returns whether a namespace's route may have a host name on a listener.
pub(crate) fn may_serve(host: &str, namespace: &str, listener: &Listener, owners: &Owners) -> bool {
    owners.access(host, namespace) != Access::Denied
        || shared_name(listener, owners).is_some_and(|name| covers(host, name) || owners.held_as(host) == Some(name))
}

/// Returns whether a route gets connections that may be for any host name, and has no grant for that. Only a pool gives
/// a Gateway an address of its own.
pub(crate) fn lacks_port(id: &Id, gateway: &Gateway, listener: &Listener, context: &Context, has_pool: bool) -> bool {
    let namespace = &*id.key.namespace;
    let port = listener.spec.port;
    let is_exempt = namespace == SYSTEM || has_pool && namespace == gateway.object.namespace();
    id.kind == Kind::TcpRoute
        && WEB_PORTS.contains(&port)
        && !is_exempt
        && !context.granted.lists.has(TCP_ROUTE_PORTS, namespace, &port.to_string())
}

/// The attachments that a route keeps, and the first reason for a loss.
pub(crate) struct Restriction {
    pub kept: Vec<Attachment>,
    problem: Problem,
}

/// Returns the restrictions of the routes that have any. `missing` has the ports that are yet to be granted.
pub(crate) fn restrictions<'a>(
    routes: &'a BTreeMap<Id, Slot<RoutePlan>>,
    context: &Context,
    owners: &Owners,
    missing: &Lists,
    has_pool: bool,
) -> BTreeMap<&'a Id, Restriction> {
    let listeners = listeners(context);
    let restrict = |id: &Id, route: &config::Route| {
        let namespace = &*id.key.namespace;
        let mut problem = None;
        let mut kept = Vec::new();
        for attachment in &route.attachments {
            let (gateway, listener) = listeners[&*attachment.listener];
            let port = listener.spec.port;
            if lacks_port(id, gateway, listener, context, has_pool)
                && !missing.has(TCP_ROUTE_PORTS, namespace, &port.to_string())
            {
                problem.get_or_insert_with(|| port_problem(namespace, port));
                continue;
            }
            let mut allowed = attachment.clone();
            allowed.hostnames.retain(|host| {
                let is_allowed = may_serve(host, namespace, listener, owners);
                if !is_allowed {
                    problem.get_or_insert_with(|| Problem::new("HostNotShared", owners.denial(host, namespace)));
                }
                is_allowed
            });
            // An attachment without names stands for all names.
            if allowed.hostnames.is_empty() == attachment.hostnames.is_empty() {
                kept.push(allowed);
            }
        }
        problem.map(|problem| Restriction { kept, problem })
    };
    let all = routes.iter();
    all.filter_map(|(id, slot)| Some((id, restrict(id, slot.plan.route()?)?)))
        .collect()
}

fn port_problem(namespace: &str, port: u16) -> Problem {
    let message = format!(
        "a TCPRoute on port {port} gets the requests for other namespaces' hosts, and can answer a CA for them: ask an \
         administrator to run `kubectl annotate namespace {namespace} {TCP_ROUTE_PORTS}={port}`"
    );
    Problem::new("PortNotGranted", message)
}

impl Restriction {
    /// Changes the route's entry and report. A route without any attachment is not accepted.
    pub(crate) fn apply(self, id: &Id, plan: &mut Plan) {
        let key = id.to_string();
        if let Some(report) = plan.reports.get_mut(id).map(Arc::make_mut) {
            if let Status::Parents(parents) = &mut report.status
                && self.kept.is_empty()
            {
                let conditions = parents.iter_mut().flat_map(|(_, conditions)| conditions);
                for accepted in conditions.filter(|condition| condition.kind == "Accepted" && condition.is_true) {
                    *accepted = Condition::unless("Accepted", Some(&self.problem));
                }
            }
            report.warnings_mut().push(self.problem);
        }
        if self.kept.is_empty() {
            plan.entries.remove(key.as_str());
        } else if let Some(Entry::Route(route)) = plan.entries.get_mut(key.as_str()).map(Arc::make_mut) {
            route.attachments = self.kept;
        }
    }
}
