//! Desired EndpointSlices of a Service, reached with as few writes as possible.
//!
//! As upstream, endpoints stay in their slice. New endpoints first fill slices that change anyway, then the
//! best-fitting slice, and only then new slices. Each slice has one IP family and one set of ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use engenho_controller_runtime::controller_reference;
use k8s_openapi::api::core::v1::{ObjectReference, Pod, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::hints::{self, HintsOutcome};
use super::zones::Zones;
use crate::pods;
use crate::slice::{Changes, EndpointId, HEADLESS, MANAGED_BY, Ports, SERVICE_NAME};
use crate::trigger_time;

/// Value of the `managed-by` label of these slices.
pub(super) const MANAGER: &str = "endpointslice-controller.k8s.io";
/// Maximum number of endpoints per slice.
pub(super) const ENDPOINTS_MAX: usize = 100;

/// Inputs of [`plan`].
pub(super) struct View<'a> {
    /// The Service.
    pub service: &'a Service,
    /// The Pods that the Service selects.
    pub pods: &'a [Arc<Pod>],
    /// The Nodes of these Pods, each with its zone if it has one. A Node that is absent here does not exist.
    pub nodes: &'a BTreeMap<String, Option<String>>,
    /// The Service's slices that this controller manages, except terminating ones.
    pub slices: &'a [Arc<EndpointSlice>],
    /// CPU share of each zone. Needed only for [`hints::Mode::Auto`].
    pub zones: &'a Zones,
    /// Trigger time of this reconcile in Unix milliseconds.
    pub trigger_unix_ms: Option<u64>,
}

/// The writes and Events of one reconcile.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// Slices to write.
    pub changes: Changes,
    /// Topology hints outcome of each IP family.
    pub outcomes: Vec<HintsOutcome>,
}

/// Desired content of one slice.
pub(super) struct Draft<'a> {
    /// The existing slice to update; `None` for a new slice.
    pub base: Option<&'a EndpointSlice>,
    /// The slice's ports.
    pub ports: Ports,
    /// The slice's endpoints. Existing endpoints keep their old hints.
    pub endpoints: Vec<Endpoint>,
    /// Set if the slice must be written regardless of hints.
    pub is_changed: bool,
}

/// Computes the writes for all IP families.
pub(super) fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    let families = view.service.spec.as_ref().and_then(|spec| spec.ip_families.as_deref());
    let families: BTreeSet<&str> = families.unwrap_or_default().iter().map(String::as_str).collect();
    for family in &families {
        plan_family(view, family, &mut plan);
    }
    let others = view
        .slices
        .iter()
        .filter(|slice| !families.contains(slice.address_type.as_str()));
    plan.changes.delete.extend(others.map(|slice| (**slice).clone()));
    plan
}

fn plan_family(view: &View<'_>, family: &str, plan: &mut Plan) {
    let labels = labels(view.service);
    let own = view
        .slices
        .iter()
        .map(|slice| &**slice)
        .filter(|slice| slice.address_type == family);
    let (own, foreign): (Vec<_>, Vec<_>) = own.partition(|slice| is_owned(slice, view.service));
    // These slices belong to an earlier Service of the same name. Delete them without waiting for the garbage
    // collector.
    plan.changes.delete.extend(foreign.into_iter().cloned());

    let mut existing: BTreeMap<Ports, Vec<&EndpointSlice>> = BTreeMap::new();
    for slice in own {
        existing.entry(Ports::of_slice(slice)).or_default().push(slice);
    }
    let (mut drafts, mut spare) = (Vec::new(), Vec::new());
    for (ports, wanted) in wanted(view, family) {
        let slices = existing.remove(&ports).unwrap_or_default();
        fill(&slices, &ports, wanted, &labels, &mut drafts, &mut spare);
    }
    spare.extend(existing.into_values().flatten());
    if drafts.is_empty() {
        // A placeholder slice lets clients distinguish "no endpoints" from "not reconciled yet".
        drafts.push(Draft {
            base: None,
            ports: Ports::default(),
            endpoints: Vec::new(),
            is_changed: true,
        });
    }
    // Reuse slices that would be deleted, instead of creating new ones.
    for draft in drafts.iter_mut().filter(|draft| draft.base.is_none()) {
        draft.base = spare.pop();
    }
    plan.changes.delete.extend(spare.into_iter().cloned());
    plan.outcomes
        .extend(hints::assign(view.service, view.zones, family, &mut drafts));
    let is_ending = view.service.metadata.deletion_timestamp.is_some();
    for draft in drafts {
        match draft.base {
            Some(base) => plan.changes.replace.extend(replacement(base, draft, &labels, view)),
            None if is_ending => {}
            None => plan.changes.create.push(new_slice(draft, family, labels.clone(), view)),
        }
    }
}

/// Returns the desired endpoints, grouped by ports.
fn wanted(view: &View<'_>, family: &str) -> BTreeMap<Ports, BTreeMap<EndpointId, Endpoint>> {
    let mut wanted: BTreeMap<Ports, BTreeMap<EndpointId, Endpoint>> = BTreeMap::new();
    let is_published = publishes_all(view.service);
    for pod in view.pods.iter().filter(|pod| pods::is_reachable(pod)) {
        let node = pods::node(pod);
        let zone = node.and_then(|node| view.nodes.get(node));
        if zone.is_none() && !is_published {
            continue;
        }
        let addresses: Vec<String> = pods::addresses(pod)
            .filter(|address| family_of(address) == family)
            .map(|address| address.to_string())
            .collect();
        if addresses.is_empty() {
            continue;
        }
        let endpoint = endpoint(pod, view.service, addresses, zone.cloned().flatten());
        let group = wanted.entry(Ports::of(&ports(pod, view.service))).or_default();
        group.insert(EndpointId::of(&endpoint), endpoint);
    }
    wanted
}

fn family_of(address: &IpAddr) -> &'static str {
    if address.is_ipv4() { "IPv4" } else { "IPv6" }
}

/// Returns the Service's `publishNotReadyAddresses`.
fn publishes_all(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.publish_not_ready_addresses)
        .unwrap_or_default()
}

fn endpoint(pod: &Pod, service: &Service, addresses: Vec<String>, zone: Option<String>) -> Endpoint {
    let (serving, terminating) = (pods::is_ready(pod), pods::is_terminating(pod));
    Endpoint {
        addresses,
        conditions: Some(EndpointConditions {
            ready: Some(publishes_all(service) || serving && !terminating),
            serving: Some(serving),
            terminating: Some(terminating),
        }),
        deprecated_topology: None,
        hints: None,
        hostname: pods::hostname(pod, service).map(str::to_owned),
        node_name: pods::node(pod).map(str::to_owned),
        target_ref: Some(pod_reference(pod)),
        zone,
    }
}

/// Returns an endpoint's `targetRef` for a Pod, or for the Node that a Pod without a namespace stands for.
pub(crate) fn pod_reference(pod: &Pod) -> ObjectReference {
    let kind = if pod.metadata.namespace.is_some() {
        "Pod"
    } else {
        "Node"
    };
    ObjectReference {
        kind: Some(kind.to_owned()),
        name: pod.metadata.name.clone(),
        namespace: pod.metadata.namespace.clone(),
        uid: pod.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// Resolves the Service's ports on a Pod, skipping named ports that the Pod lacks.
fn ports(pod: &Pod, service: &Service) -> Vec<EndpointPort> {
    let ports = service
        .spec
        .as_ref()
        .and_then(|spec| spec.ports.as_deref())
        .unwrap_or_default();
    let ports = ports.iter().filter_map(|port| {
        Some(EndpointPort {
            app_protocol: port.app_protocol.clone(),
            // Upstream also writes the empty name of a single port.
            name: Some(port.name.clone().unwrap_or_default()),
            port: Some(pods::target_port(pod, port)?),
            protocol: port.protocol.clone(),
        })
    });
    ports.collect()
}

/// Returns the labels of a Service's slices: the Service's own plus the reserved ones.
fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    labels.insert(
        SERVICE_NAME.to_owned(),
        service.metadata.name.clone().unwrap_or_default(),
    );
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    labels
}

/// Returns whether a Service has no cluster IP.
pub(crate) fn is_headless(service: &Service) -> bool {
    let ip = service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref());
    matches!(ip, None | Some("" | "None"))
}

/// Returns whether a slice is owned by this Service, as opposed to an earlier one of the same name.
fn is_owned(slice: &EndpointSlice, service: &Service) -> bool {
    let mut owners = slice.metadata.owner_references.iter().flatten();
    owners.any(|owner| owner.kind == "Service" && Some(&owner.uid) == service.metadata.uid.as_ref())
}

/// Distributes the endpoints of one set of ports over existing and new slices.
fn fill<'a>(
    slices: &[&'a EndpointSlice],
    ports: &Ports,
    mut wanted: BTreeMap<EndpointId, Endpoint>,
    labels: &BTreeMap<String, String>,
    drafts: &mut Vec<Draft<'a>>,
    spare: &mut Vec<&'a EndpointSlice>,
) {
    let mut own: Vec<Draft<'a>> = Vec::new();
    for slice in slices {
        let stored = slice.endpoints.as_deref().unwrap_or_default();
        let kept = stored.iter().filter_map(|old| {
            let mut new = wanted.remove(&EndpointId::of(old))?;
            new.hints = old.hints.clone();
            Some(new)
        });
        let endpoints: Vec<Endpoint> = kept.collect();
        if endpoints.is_empty() && !stored.is_empty() {
            spare.push(slice);
            continue;
        }
        let is_changed = endpoints != stored || slice.metadata.labels.as_ref() != Some(labels);
        own.push(Draft {
            base: Some(slice),
            ports: ports.clone(),
            endpoints,
            is_changed,
        });
    }
    own.sort_by_key(|draft| std::cmp::Reverse(draft.endpoints.len()));
    for draft in own.iter_mut().filter(|draft| draft.is_changed) {
        move_endpoints(&mut wanted, &mut draft.endpoints);
    }
    while !wanted.is_empty() {
        let fits = |draft: &&mut Draft<'_>| !draft.is_changed && draft.endpoints.len() + wanted.len() <= ENDPOINTS_MAX;
        // The drafts are sorted, so the first that fits is the fullest.
        match own.iter_mut().find(fits) {
            Some(draft) => {
                draft.is_changed = true;
                move_endpoints(&mut wanted, &mut draft.endpoints);
            }
            None => {
                let mut endpoints = Vec::new();
                move_endpoints(&mut wanted, &mut endpoints);
                own.push(Draft {
                    base: None,
                    ports: ports.clone(),
                    endpoints,
                    is_changed: true,
                });
            }
        }
    }
    drafts.extend(own);
}

/// Moves endpoints into a slice until it is full.
fn move_endpoints(from: &mut BTreeMap<EndpointId, Endpoint>, to: &mut Vec<Endpoint>) {
    while to.len() < ENDPOINTS_MAX
        && let Some((_, endpoint)) = from.pop_first()
    {
        to.push(endpoint);
    }
}

/// Returns the updated slice, or `None` if it is unchanged.
fn replacement(
    base: &EndpointSlice,
    draft: Draft<'_>,
    labels: &BTreeMap<String, String>,
    view: &View<'_>,
) -> Option<EndpointSlice> {
    let has_labels = base.metadata.labels.as_ref() == Some(labels);
    let stored = base.endpoints.as_deref().unwrap_or_default();
    if stored == draft.endpoints && has_labels && Ports::of_slice(base) == draft.ports {
        return None;
    }
    let mut slice = EndpointSlice {
        address_type: base.address_type.clone(),
        endpoints: Some(draft.endpoints),
        metadata: base.metadata.clone(),
        ports: draft.ports.to_list(),
    };
    slice.metadata.labels = Some(labels.clone());
    trigger_time::annotate(&mut slice.metadata.annotations, view.trigger_unix_ms);
    Some(slice)
}

fn new_slice(draft: Draft<'_>, family: &str, labels: BTreeMap<String, String>, view: &View<'_>) -> EndpointSlice {
    let service = &view.service.metadata;
    let mut metadata = ObjectMeta {
        generate_name: Some(format!("{}-", service.name.as_deref().unwrap_or_default())),
        namespace: service.namespace.clone(),
        labels: Some(labels),
        owner_references: Some(vec![controller_reference(view.service)]),
        ..ObjectMeta::default()
    };
    trigger_time::annotate(&mut metadata.annotations, view.trigger_unix_ms);
    EndpointSlice {
        address_type: family.to_owned(),
        endpoints: Some(draft.endpoints),
        metadata,
        ports: draft.ports.to_list(),
    }
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
