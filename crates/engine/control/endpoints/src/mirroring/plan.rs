//! Desired EndpointSlices for mirrored Endpoints: one for each set of ports and IP family.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use engenho_controller_runtime::controller_reference;
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointSubset, Endpoints};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::slice::{Changes, EndpointId, MANAGED_BY, Ports, SERVICE_NAME};
use crate::trigger_time;

/// Value of the `managed-by` label of mirrored slices.
pub(super) const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";
/// Maximum number of addresses mirrored from one subset, and of endpoints in a slice.
pub(super) const ADDRESSES_MAX: usize = 1000;
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The writes, and counts for Events.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// Slices to write.
    pub changes: Changes,
    /// Number of invalid addresses.
    pub invalid: usize,
    /// Number of skipped addresses, including the invalid ones.
    pub skipped: usize,
}

type Wanted = BTreeMap<(&'static str, Ports), BTreeMap<EndpointId, Endpoint>>;

/// Computes the writes. `slices` are the existing mirrored slices.
pub(super) fn plan(endpoints: &Endpoints, slices: &[Arc<EndpointSlice>]) -> Plan {
    let mut plan = Plan::default();
    let mut wanted = Wanted::new();
    for subset in endpoints.subsets.iter().flatten() {
        add_subset(subset, &mut wanted, &mut plan);
    }
    merge_ports(&mut wanted);
    let mut existing: BTreeMap<(&str, Ports), Vec<&EndpointSlice>> = BTreeMap::new();
    for slice in slices {
        let key = (slice.address_type.as_str(), Ports::of_slice(slice));
        existing.entry(key).or_default().push(slice);
    }
    let (labels, annotations) = (labels(endpoints), annotations(endpoints));
    let (mut create, mut spare) = (Vec::new(), Vec::new());
    for ((family, ports), addresses) in wanted {
        let mut own = existing
            .remove(&(family, ports.clone()))
            .unwrap_or_default()
            .into_iter();
        let (base, addresses) = (own.next(), addresses.into_values().collect::<Vec<_>>());
        spare.extend(own);
        let new = EndpointSlice {
            address_type: family.to_owned(),
            endpoints: Some(addresses),
            metadata: ObjectMeta {
                namespace: endpoints.metadata.namespace.clone(),
                labels: Some(labels.clone()),
                annotations: annotations.clone(),
                owner_references: Some(vec![controller_reference(endpoints)]),
                ..ObjectMeta::default()
            },
            ports: ports.to_list(),
        };
        match base {
            Some(base) if is_same(base, &new) => {}
            Some(base) => plan.changes.replace.push(in_place_of(base, new)),
            None => create.push(new),
        }
    }
    spare.extend(existing.into_values().flatten());
    for mut new in create {
        // Reuse a slice that would be deleted, instead of creating a new one.
        match spare.iter().position(|old| old.address_type == new.address_type) {
            Some(at) => plan.changes.replace.push(in_place_of(spare.swap_remove(at), new)),
            None if endpoints.metadata.deletion_timestamp.is_some() => {}
            None => {
                let name = endpoints.metadata.name.as_deref().unwrap_or_default();
                new.metadata.generate_name = Some(format!("{name}-"));
                plan.changes.create.push(new);
            }
        }
    }
    plan.changes.delete = spare.into_iter().cloned().collect();
    plan
}

fn add_subset(subset: &EndpointSubset, wanted: &mut Wanted, plan: &mut Plan) {
    let ports = subset.ports.iter().flatten().map(|port| EndpointPort {
        app_protocol: port.app_protocol.clone(),
        name: Some(port.name.clone().unwrap_or_default()),
        port: Some(port.port),
        protocol: port.protocol.clone(),
    });
    let ports = Ports::of(&ports.collect::<Vec<_>>());
    let ready = subset.addresses.iter().flatten().map(|address| (address, true));
    let others = subset
        .not_ready_addresses
        .iter()
        .flatten()
        .map(|address| (address, false));
    let mut added = 0;
    for (address, is_ready) in ready.chain(others) {
        if added == ADDRESSES_MAX {
            plan.skipped += 1;
            continue;
        }
        let Ok(ip) = address.ip.parse::<IpAddr>() else {
            plan.invalid += 1;
            plan.skipped += 1;
            continue;
        };
        let family = if ip.is_ipv4() { "IPv4" } else { "IPv6" };
        let endpoint = endpoint(address, ip, is_ready);
        let group = wanted.entry((family, ports.clone())).or_default();
        let id = EndpointId::of(&endpoint);
        let is_known = group.contains_key(&id);
        if !is_known && group.len() == ADDRESSES_MAX {
            plan.skipped += 1;
            continue;
        }
        // An address that is listed twice is ready only if both entries say so.
        if !is_known || !is_ready {
            group.insert(id, endpoint);
        }
        added += 1;
    }
}

/// Merges the slices that differ only in their ports, unless a port name would repeat, which is invalid.
fn merge_ports(wanted: &mut Wanted) {
    let mut alike: BTreeMap<_, Vec<Ports>> = BTreeMap::new();
    for ((family, ports), addresses) in wanted.iter() {
        let ids: Vec<EndpointId> = addresses.keys().cloned().collect();
        alike.entry((*family, ids)).or_default().push(ports.clone());
    }
    for ((family, _), lists) in alike {
        let all: Vec<EndpointPort> = lists.iter().filter_map(Ports::to_list).flatten().collect();
        let names: BTreeSet<_> = all.iter().map(|port| &port.name).collect();
        let merged = (family, Ports::of(&all));
        let keys: Vec<_> = lists.into_iter().map(|ports| (family, ports)).collect();
        let is_equal = keys.windows(2).all(|pair| wanted.get(&pair[0]) == wanted.get(&pair[1]));
        if is_equal && names.len() == all.len() && !wanted.contains_key(&merged) {
            let addresses = keys.iter().fold(None, |_, key| wanted.remove(key));
            wanted.extend(addresses.map(|addresses| (merged, addresses)));
        }
    }
}

fn endpoint(address: &EndpointAddress, ip: IpAddr, is_ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![ip.to_string()],
        conditions: Some(EndpointConditions {
            ready: Some(is_ready),
            ..EndpointConditions::default()
        }),
        hostname: address.hostname.clone().filter(|name| !name.is_empty()),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

fn labels(endpoints: &Endpoints) -> BTreeMap<String, String> {
    let mut labels = endpoints.metadata.labels.clone().unwrap_or_default();
    labels.insert(
        SERVICE_NAME.to_owned(),
        endpoints.metadata.name.clone().unwrap_or_default(),
    );
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    labels
}

/// Returns the annotations to mirror: all except those that describe the Endpoints object itself.
fn annotations(endpoints: &Endpoints) -> Option<BTreeMap<String, String>> {
    let mut annotations = endpoints.metadata.annotations.clone()?;
    annotations.retain(|key, _| key != trigger_time::ANNOTATION && key != LAST_APPLIED);
    (!annotations.is_empty()).then_some(annotations)
}

/// Compares two slices, ignoring the order of endpoints.
fn is_same(old: &EndpointSlice, new: &EndpointSlice) -> bool {
    let by_id = |slice: &EndpointSlice| -> BTreeMap<EndpointId, Endpoint> {
        let endpoints = slice.endpoints.iter().flatten();
        endpoints
            .map(|endpoint| (EndpointId::of(endpoint), endpoint.clone()))
            .collect()
    };
    old.metadata.labels == new.metadata.labels
        && old.metadata.annotations.clone().unwrap_or_default() == new.metadata.annotations.clone().unwrap_or_default()
        && by_id(old) == by_id(new)
}

fn in_place_of(old: &EndpointSlice, mut new: EndpointSlice) -> EndpointSlice {
    new.metadata = ObjectMeta {
        labels: new.metadata.labels,
        annotations: new.metadata.annotations,
        owner_references: new.metadata.owner_references,
        ..old.metadata.clone()
    };
    new
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
