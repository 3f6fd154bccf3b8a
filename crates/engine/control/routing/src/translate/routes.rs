//! The attachment of a route to its parents, and its status.

use std::collections::BTreeSet;
use std::sync::Arc;

use engenho_gateway_config::{self as config, Attachment, Entry, hostname};

use super::backends::BackendId;
use super::context::{Context, Gateway, admits};
use super::report::{Condition, Problem, Report, Status};
use super::{Cluster, rules};
use crate::api::route::Route;
use crate::api::{Id, Object, Reference};

/// The result for one route.
pub struct RoutePlan {
    /// `None` if it is attached nowhere.
    pub entry: Option<(config::Key, Arc<Entry>)>,
    pub report: Arc<Report>,
    pub backends: Vec<BackendId>,
    /// The ids of its listeners, and their Gateways.
    pub listeners: Vec<config::Key>,
    pub gateways: Vec<Id>,
}

pub fn translate(route: &Object<Route>, context: &Context, cluster: &dyn Cluster) -> RoutePlan {
    let ours = route.spec.parent_refs.iter().filter_map(|reference| {
        let parent = reference.parent(route.namespace())?;
        Some((reference, context.gateway_of(&parent)?, parent))
    });
    let ours: Vec<(&Reference, &Gateway, Id)> = ours.collect();
    // The routes of other controllers are not read any further.
    let rules = match ours.is_empty() {
        true => rules::Rules::default(),
        false => rules::translate(route, &context.grants, cluster),
    };
    let is_invalid = !rules.invalid.is_empty() && rules.invalid.len() >= route.spec.rules.len();
    let (mut attachments, mut gateways, mut parents) = (Vec::<Attachment>::new(), BTreeSet::new(), Vec::new());
    for (reference, gateway, parent) in ours {
        let attached = attach(route, reference, &parent, gateway, cluster).and_then(|attached| match is_invalid {
            true => Err(Problem::new("UnsupportedValue", rules.invalid.join("; "))),
            false => Ok(attached),
        });
        let mut conditions = vec![
            Condition::unless("Accepted", attached.as_ref().err()),
            Condition::unless("ResolvedRefs", rules.unresolved.as_ref()),
        ];
        if let Ok(attached) = attached {
            if !rules.invalid.is_empty() {
                let message = format!("Dropped Rule: {}", rules.invalid.join("; "));
                conditions.push(Condition::because(
                    "PartiallyInvalid",
                    Problem::new("UnsupportedValue", message),
                ));
            }
            gateways.insert(gateway.object.id.clone());
            attachments.extend(attached);
        }
        parents.push((reference.clone(), conditions));
    }
    attachments.sort_by(|one, other| one.listener.cmp(&other.listener));
    attachments.dedup();
    let (listeners, is_attached) = (
        attachments.iter().map(|at| Arc::clone(&at.listener)).collect(),
        !attachments.is_empty(),
    );
    let translated = config::Route {
        name: route.id.to_string(),
        created: route.created,
        attachments,
        rules: rules.rules,
    };
    RoutePlan {
        // A clone has no spare capacity in its lists.
        entry: is_attached.then(|| (route.id.to_string().into(), Arc::new(Entry::Route(translated.clone())))),
        report: Report::new(route, Status::Parents(parents.clone())),
        backends: if is_attached {
            rules.backends.into_iter().collect()
        } else {
            Vec::new()
        },
        listeners,
        gateways: gateways.into_iter().collect(),
    }
}

/// Returns the listeners that one parent reference selects.
fn attach(
    route: &Object<Route>,
    reference: &Reference,
    parent: &Id,
    gateway: &Gateway,
    cluster: &dyn Cluster,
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
            && admits(namespaces, "Same", &parent.key.namespace, route.namespace(), cluster)
    });
    if listeners.is_empty() {
        let message = format!(
            "no listener allows a {} from the namespace {}: see its allowedRoutes",
            route.id.kind.name(),
            route.namespace()
        );
        return Err(Problem::new("NotAllowedByListeners", message));
    }
    let attachments = listeners.into_iter().filter_map(|listener| {
        let (own, served) = (&route.spec.hostnames, listener.spec.hostname.as_deref());
        // The listener only gets requests for its hostname, so the route's own names keep their precedence.
        let is_served = |name: &&String| served.is_none_or(|served| hostname::intersection(served, name).is_some());
        let hostnames: Vec<String> = own.iter().filter(is_served).cloned().collect();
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
