//! The status that an object should have, and its merge into the status that it has.

use std::net::IpAddr;
use std::sync::Arc;

use engenho_apimachinery::json::items;
use serde_json::{Value, json};

use crate::api::{GROUP, Kind, Object, Reference};
use crate::names::CONTROLLER;

/// Maximum length of a message.
const MESSAGE_CHARS_MAX: usize = 1_024;
/// The CRDs' limit of addresses and of policy ancestors.
pub(crate) const LISTED_MAX: usize = 16;

/// The features that the GatewayClass advertises, by their names in Gateway API's conformance suite.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule Gateway \
    GatewayAddressEmpty GatewayBackendClientCertificate GatewayFrontendClientCertificateValidation \
    GatewayFrontendClientCertificateValidationInsecureFallback GatewayHTTPListenerIsolation \
    GatewayHTTPSListenerDetectMisdirectedRequests GatewayPort8080 GatewayStaticAddresses HTTPRoute \
    HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode HTTPRoute308RedirectStatusCode \
    HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket HTTPRouteBackendRequestHeaderModification \
    HTTPRouteBackendTimeout HTTPRouteCORS HTTPRouteDestinationPortMatching HTTPRouteHostRewrite HTTPRouteMethodMatching \
    HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect HTTPRoutePathRewrite HTTPRoutePortRedirect \
    HTTPRouteQueryParamMatching HTTPRouteRequestMirror HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror \
    HTTPRouteRequestTimeout HTTPRouteResponseHeaderModification HTTPRouteRetry HTTPRouteRetryBackendTimeout \
    HTTPRouteRetryConnectionError HTTPRouteSchemeRedirect ListenerSet ReferenceGrant TCPRoute TLSRoute TLSRouteModeMixed \
    TLSRouteModeTerminate UDPRoute";

/// The condition types that this controller sets. Others are left alone.
const OWN_TYPES: [&str; 6] = [
    "Accepted",
    "Programmed",
    "ResolvedRefs",
    "Conflicted",
    "PartiallyInvalid",
    "InsecureFrontendValidationMode",
];

/// A reason and a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub reason: &'static str,
    pub message: String,
}

impl Problem {
    pub(crate) fn new(reason: &'static str, message: impl AsRef<str>) -> Self {
        let message = message.as_ref().chars().take(MESSAGE_CHARS_MAX).collect();
        Self { reason, message }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Condition {
    pub kind: &'static str,
    pub is_true: bool,
    pub why: Problem,
}

impl Condition {
    /// Returns a condition that is true unless there is a problem.
    pub(crate) fn unless(kind: &'static str, problem: Option<&Problem>) -> Self {
        let why = problem.cloned().unwrap_or_else(|| Problem::new(kind, ""));
        Self {
            kind,
            is_true: problem.is_none(),
            why,
        }
    }

    /// Returns a true condition with this reason.
    pub(crate) fn because(kind: &'static str, why: Problem) -> Self {
        Self {
            kind,
            is_true: true,
            why,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListenerStatus {
    pub name: String,
    pub kinds: Vec<Kind>,
    pub attached_routes: usize,
    pub conditions: Vec<Condition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Status {
    Class(Condition),
    Gateway {
        addresses: Vec<IpAddr>,
        conditions: Vec<Condition>,
        listeners: Vec<ListenerStatus>,
        listener_sets: usize,
    },
    ListenerSet {
        conditions: Vec<Condition>,
        listeners: Vec<ListenerStatus>,
    },
    /// This controller's entries among a route's parents.
    Parents(Vec<(Reference, Vec<Condition>)>),
    /// This controller's entries among a policy's ancestors.
    Ancestors(Vec<(Reference, Vec<Condition>)>),
    /// An Ingress has no conditions, so its problems become Events.
    Ingress {
        addresses: Vec<IpAddr>,
        warnings: Vec<Problem>,
    },
    /// Events about an object whose status is left alone.
    Warnings(Vec<Problem>),
}

/// The status for one generation of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Report {
    pub uid: Arc<str>,
    pub generation: i64,
    pub status: Status,
    /// The warnings of an object whose `status` has none.
    events: Vec<Problem>,
}

impl Report {
    pub(crate) fn new<T>(object: &Object<T>, status: Status) -> Arc<Self> {
        Arc::new(Self {
            uid: Arc::clone(&object.uid),
            generation: object.generation,
            status,
            events: Vec::new(),
        })
    }

    /// Returns the problems that become Events.
    pub(crate) fn warnings(&self) -> &[Problem] {
        match &self.status {
            Status::Ingress { warnings, .. } | Status::Warnings(warnings) => warnings,
            _ => &self.events,
        }
    }

    pub(crate) fn warnings_mut(&mut self) -> &mut Vec<Problem> {
        match &mut self.status {
            Status::Ingress { warnings, .. } | Status::Warnings(warnings) => warnings,
            _ => &mut self.events,
        }
    }

    /// Returns `current` with this report's fields. Conditions that keep their value keep their time.
    pub(crate) fn merge(&self, current: &Value, now: &str) -> Value {
        let conditions = |wanted: &[Condition], holder: &Value| self.conditions(wanted, &holder["conditions"], now);
        let listeners = |wanted: &[ListenerStatus]| -> Value {
            let listener = |listener: &ListenerStatus| {
                let kinds = listener
                    .kinds
                    .iter()
                    .map(|kind| json!({"group": GROUP, "kind": kind.name()}));
                json!({
                    "name": listener.name,
                    "supportedKinds": Value::from_iter(kinds),
                    "attachedRoutes": listener.attached_routes,
                    "conditions": conditions(&listener.conditions, find(&current["listeners"], |old| old["name"] == *listener.name)),
                })
            };
            wanted.iter().map(listener).collect()
        };
        let mut merged = current.as_object().cloned().unwrap_or_default();
        let mut set = |field: &str, value: Value| drop(merged.insert(field.to_owned(), value));
        match &self.status {
            Status::Warnings(_) => return current.clone(),
            Status::Class(accepted) => {
                set("conditions", conditions(std::slice::from_ref(accepted), current));
                set(
                    "supportedFeatures",
                    FEATURES.split_whitespace().map(|name| json!({"name": name})).collect(),
                );
            }
            Status::Gateway {
                addresses,
                conditions: wanted,
                listeners: of_gateway,
                listener_sets,
            } => {
                let addresses = addresses.iter().take(LISTED_MAX);
                set(
                    "addresses",
                    addresses
                        .map(|address| json!({"type": "IPAddress", "value": address}))
                        .collect(),
                );
                set("conditions", conditions(wanted, current));
                set("listeners", listeners(of_gateway));
                set("attachedListenerSets", json!(listener_sets));
            }
            Status::ListenerSet {
                conditions: wanted,
                listeners: of_set,
            } => {
                set("conditions", conditions(wanted, current));
                set("listeners", listeners(of_set));
            }
            Status::Parents(wanted) | Status::Ancestors(wanted) => {
                let (field, key, most) = match self.status {
                    Status::Parents(_) => ("parents", "parentRef", 2 * LISTED_MAX),
                    _ => ("ancestors", "ancestorRef", LISTED_MAX),
                };
                let is_ours = |entry: &Value| entry["controllerName"] == CONTROLLER;
                let entry = |(reference, wanted): &(Reference, Vec<Condition>)| {
                    let reference = json!(reference);
                    let old = find(&current[field], |old| is_ours(old) && old[key] == reference);
                    json!({key: reference, "controllerName": CONTROLLER, "conditions": conditions(wanted, old)})
                };
                let mut ours: Vec<Value> = wanted.iter().map(entry).collect();
                // Entries keep their order, so that two controllers do not undo each other's updates.
                let replace = |old: &Value| match is_ours(old) {
                    true => ours
                        .iter()
                        .position(|new| new[key] == old[key])
                        .map(|at| ours.remove(at)),
                    false => Some(old.clone()),
                };
                let mut all: Vec<Value> = items(&current[field]).iter().filter_map(replace).collect();
                all.extend(ours.into_iter().take(most.saturating_sub(all.len())));
                if all.is_empty() && current[field].is_null() {
                    return current.clone();
                }
                set(field, all.into());
            }
            Status::Ingress { addresses, .. } if addresses.is_empty() => set("loadBalancer", json!({})),
            Status::Ingress { addresses, .. } => {
                let ingress = addresses.iter().map(|address| json!({"ip": address}));
                set("loadBalancer", json!({"ingress": Value::from_iter(ingress)}));
            }
        }
        merged.into()
    }

    fn conditions(&self, wanted: &[Condition], current: &Value, now: &str) -> Value {
        let condition = |condition: &Condition| {
            let status = if condition.is_true { "True" } else { "False" };
            let old = find(current, |old| old["type"] == condition.kind && old["status"] == status);
            json!({
                "type": condition.kind,
                "status": status,
                "reason": condition.why.reason,
                "message": condition.why.message,
                "observedGeneration": self.generation,
                "lastTransitionTime": old["lastTransitionTime"].as_str().unwrap_or(now),
            })
        };
        let foreign = items(current)
            .iter()
            .filter(|old| !OWN_TYPES.iter().any(|own| old["type"] == *own));
        wanted.iter().map(condition).chain(foreign.cloned()).collect()
    }
}

fn find(list: &Value, is_wanted: impl Fn(&Value) -> bool) -> &Value {
    items(list).iter().find(|item| is_wanted(item)).unwrap_or(&Value::Null)
}
