//! The attachment of a route to its parents, and its status.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_gateway_config::{self as config, Attachment, Entry, hostname};
use foundation::ordered::Order;

use super::admission::{Scope, Uses};
use super::budget::{INDEX_BYTES, Meter, host_bytes, weight};
use super::context::{Context, Gateway};
use super::owners::{Claim, wildcard_of};
use super::report::{Condition, Problem, Report, Status};
use super::{Cluster, guards, rules};
use crate::api::route::Route;
use crate::api::{Id, Object, Reference};

/// Charge for the status of one parent, besides its messages.
const PARENT_BYTES: usize = 256;

/// The result for one route.
#[derive(Default)]
pub(crate) struct RoutePlan {
    /// `None` if it is attached nowhere.
    pub entry: Option<(config::Key, Arc<Entry>)>,
    pub report: Option<Arc<Report>>,
    pub uses: Uses,
    /// The ids of the listeners that accept it, their Gateways, and the namespaces of their owners.
    pub listeners: Vec<config::Key>,
    pub gateways: Vec<Id>,
    pub parents: Vec<Arc<str>>,
    pub claims: Vec<Claim>,
}

impl RoutePlan {
    /// Returns the translated route, before ownership restricts it.
    pub(crate) fn route(&self) -> Option<&config::Route> {
        match &*self.entry.as_ref()?.1 {
            Entry::Route(route) => Some(route),
            _ => None,
        }
    }
}

impl AsRef<Uses> for RoutePlan {
    fn as_ref(&self) -> &Uses {
        &self.uses
    }
}

/// The result is incomplete if it exceeds `meter`.
pub(crate) fn translate(
    route: &Object<Route>,
    context: &Context,
    cluster: &dyn Cluster,
    scope: Scope<'_>,
    meter: &Meter,
) -> RoutePlan {
    let ours = route.spec.parent_refs.iter().filter_map(|reference| {
        let parent = reference.parent(route.namespace())?;
        Some((reference, context.gateway_of(&parent)?, parent))
    });
    let ours: Vec<(&Reference, &Gateway, Id)> = ours.collect();
    let mut refusal = match scope {
        Scope::Whole => guards::refusals(&route.annotations).next().map(|(_, problem)| problem),
        Scope::Blocked(problem) | Scope::Status(problem) => Some(problem.clone()),
    };
    // The routes of other controllers are not read any further.
    let rules = match refusal {
        _ if ours.is_empty() || matches!(scope, Scope::Status(_)) => rules::Rules::default(),
        Some(_) => rules::blocked(route, meter),
        None => rules::translate(route, &context.grants, cluster, meter),
    };
    // A route that is not accepted still fails its requests, if a wider rule could lack its access control.
    let is_blocking = refusal.is_some() || route.spec.rules.iter().any(rules::may_restrict_access);
    let faults = Problem::new("UnsupportedValue", rules.invalid.join("; "));
    if !rules.invalid.is_empty() && rules.invalid.len() >= route.spec.rules.len() {
        refusal = Some(faults.clone());
    }
    let matches: usize = rules.rules.iter().map(|rule| rule.matches.len()).sum();
    if !ours.is_empty() {
        meter.charge(weight(&rules.rules) + 2 * route.id.to_string().len() + matches * size_of::<config::Match>());
    }
    let (mut attachments, mut statuses, mut plan) = (Vec::<Attachment>::new(), Vec::new(), RoutePlan::default());
    let (mut gateways, mut parents) = (BTreeSet::new(), BTreeSet::new());
    for (reference, gateway, parent) in ours {
        let attached = match meter.is_exceeded() {
            true => Ok(Vec::new()),
            false => attach(route, reference, &parent, gateway, context, cluster, matches, meter),
        };
        let mut conditions = vec![
            Condition::unless("Accepted", attached.as_ref().err().or(refusal.as_ref())),
            Condition::unless("ResolvedRefs", rules.unresolved.as_ref()),
        ];
        if attached.is_ok() && refusal.is_none() {
            if !rules.invalid.is_empty() {
                let message = format!("Dropped Rule: {}", faults.message);
                conditions.push(Condition::because(
                    "PartiallyInvalid",
                    Problem::new("UnsupportedValue", message),
                ));
            }
            gateways.insert(gateway.object.id.clone());
            parents.insert(parent.key.namespace);
        }
        attachments.extend(
            attached
                .into_iter()
                .flatten()
                .filter(|_| refusal.is_none() || is_blocking),
        );
        meter.charge(
            PARENT_BYTES
                + conditions
                    .iter()
                    .map(|condition| condition.why.message.len())
                    .sum::<usize>(),
        );
        statuses.push((reference.clone(), conditions));
    }
    plan.report = Some(Report::new(route, Status::Parents(statuses.clone())));
    attachments.order_by(|one, other| one.listener.cmp(&other.listener));
    attachments.dedup();
    if attachments.is_empty() || meter.is_exceeded() {
        return plan;
    }
    if refusal.is_none() {
        let hosts = BTreeSet::from_iter(attachments.iter().flat_map(|at| &at.hostnames));
        let wildcards = attachments.iter().filter_map(|at| context.wildcards.get(&at.listener));
        let sponsors = BTreeMap::from_iter(wildcards.map(|(wildcard, namespace)| (wildcard, namespace)));
        let claim = |host: &String| Claim {
            host: host.as_str().into(),
            is_served: true,
            wants_certificate: false,
            sponsor: wildcard_of(host).and_then(|above| sponsors.get(&above).copied().cloned()),
        };
        plan.claims = hosts.into_iter().map(claim).collect();
        plan.listeners = attachments.iter().map(|at| Arc::clone(&at.listener)).collect();
        (plan.gateways, plan.parents) = (Vec::from_iter(gateways), Vec::from_iter(parents));
    }
    plan.uses.backends = rules.backends;
    let translated = config::Route {
        name: route.id.to_string(),
        created: route.created,
        attachments,
        rules: rules.rules,
    };
    // A clone has no spare capacity in its lists.
    plan.entry = Some((route.id.to_string().into(), Arc::new(Entry::Route(translated.clone()))));
    plan
}

/// Returns the listeners that one parent reference selects, and charges the index of the route's `matches` on each.
fn attach(
    route: &Object<Route>,
    reference: &Reference,
    parent: &Id,
    gateway: &Gateway,
    context: &Context,
    cluster: &dyn Cluster,
    matches: usize,
    meter: &Meter,
) -> Result<Vec<Attachment>, Problem> {
    let mut listeners: Vec<_> = gateway
        .listeners
        .iter()
        .filter(|listener| listener.owner == *parent)
        .collect();
    listeners.retain(|listener| {
        reference
            .section_name
            .as_ref()
            .is_none_or(|name| *name == listener.spec.name)
            && reference.port.is_none_or(|port| port == listener.spec.port)
    });
    if listeners.is_empty() {
        return Err(Problem::new(
            "NoMatchingParent",
            "the parent has no listener with this sectionName and port",
        ));
    }
    listeners.retain(|listener| {
        let namespaces = &listener.spec.allowed_routes.namespaces;
        listener.kinds.contains(&route.id.kind)
            && context.selections.admits(
                &listener.id,
                namespaces,
                "Same",
                &parent.key.namespace,
                &route.id.key.namespace,
                cluster,
            )
    });
    if listeners.is_empty() {
        let message = format!(
            "no listener allows a {} from the namespace {}: see its allowedRoutes",
            route.id.kind.name(),
            route.namespace()
        );
        return Err(Problem::new("NotAllowedByListeners", message));
    }
    let attachments = listeners
        .into_iter()
        .take_while(|_| !meter.is_exceeded())
        .filter_map(|listener| {
            let (own, served) = (&route.spec.hostnames, listener.spec.hostname.as_deref());
            // The listener only gets requests for its hostname, so the route's own names keep their precedence.
            let is_served = |name: &&String| served.is_none_or(|served| hostname::intersection(served, name).is_some());
            let hostnames: Vec<String> = own.iter().filter(is_served).cloned().collect();
            let indexes = if own.is_empty() { 1 } else { hostnames.len() };
            let names: usize = hostnames.iter().map(|name| host_bytes(name)).sum();
            meter.charge(names + indexes * (listener.id.len() + 64 + matches * INDEX_BYTES));
            (own.is_empty() || !hostnames.is_empty()).then(|| Attachment {
                listener: Arc::clone(&listener.id),
                hostnames,
            })
        });
    let attachments = Some(attachments.collect::<Vec<_>>()).filter(|attachments| !attachments.is_empty());
    attachments.ok_or_else(|| {
        Problem::new(
            "NoMatchingListenerHostname",
            "no listener serves one of the route's hostnames",
        )
    })
}
