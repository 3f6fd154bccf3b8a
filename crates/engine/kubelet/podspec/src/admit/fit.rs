//! Admission checks of resource fit and host port conflicts.

use std::collections::BTreeSet;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::Amounts;
use k8s_openapi::api::core::v1::{Node, Pod};

use super::AdmissionError;
use crate::pods;
use crate::requests::{amount, is_extended, read, requests};

/// A resource that the node has too little of. CPU is in millicores, other resources in their base unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InsufficientResource {
    /// Name of the resource.
    pub resource: String,
    /// Amount requested by the pod.
    pub requested: i64,
    /// Amount requested by other pods.
    pub used: i64,
    /// Node allocatable.
    pub capacity: i64,
}

impl InsufficientResource {
    /// Returns the amount that would have to be freed.
    pub(super) fn missing(&self) -> i64 {
        self.requested.saturating_sub(self.capacity.saturating_sub(self.used))
    }

    pub(super) fn refusal(&self) -> AdmissionError {
        let Self {
            resource,
            requested,
            used,
            capacity,
        } = self;
        AdmissionError::new(
            format!("OutOf{resource}"),
            format!(
                "Node didn't have enough resource: {resource}, requested: {requested}, used: {used}, capacity: {capacity}"
            ),
        )
    }
}

/// Converts a quantity to millicores for CPU, and to the base unit otherwise.
pub(super) fn counted(resource: &str, amount: Quantity) -> i64 {
    match resource {
        "cpu" => amount.milli_value(),
        _ => amount.value(),
    }
}

/// Returns a pod's requests, except the extended resources for which the scheduler allocated DRA devices.
fn requests_without_dra(pod: &Pod) -> Amounts {
    let mut asked = requests(pod);
    let claim = pod
        .status
        .as_ref()
        .and_then(|status| status.extended_resource_claim_status.as_ref());
    for mapping in claim.into_iter().flat_map(|claim| &claim.request_mappings) {
        if is_extended(&mapping.resource_name) {
            asked.remove(&mapping.resource_name);
        }
    }
    asked
}

/// Returns the insufficient resources, with the pod count first.
pub(super) fn shortages(pod: &Pod, others: &[&Pod], node: &Node) -> Vec<InsufficientResource> {
    let has = read(node.status.as_ref().and_then(|status| status.allocatable.as_ref()));
    let mut all = Vec::new();
    let (count, most) = (
        i64::try_from(others.len()).unwrap_or(i64::MAX),
        amount(&has, "pods").value(),
    );
    if count >= most {
        all.push(InsufficientResource {
            resource: "pods".to_owned(),
            requested: 1,
            used: count,
            capacity: most,
        });
    }
    let held: Vec<Amounts> = others.iter().map(|other| requests_without_dra(other)).collect();
    let asked = requests_without_dra(pod);
    let common = ["cpu", "memory", "ephemeral-storage"];
    let more = asked.keys().map(String::as_str).filter(|name| {
        // An extended resource that the node does not advertise is a cluster-level resource.
        name.starts_with("hugepages-") || (is_extended(name) && has.contains_key(*name))
    });
    for resource in common.into_iter().chain(more) {
        let requested = counted(resource, amount(&asked, resource));
        let capacity = counted(resource, amount(&has, resource));
        let used = held.iter().map(|held| counted(resource, amount(held, resource)));
        let used = used.fold(0_i64, i64::saturating_add);
        if requested > 0 && requested > capacity.saturating_sub(used) {
            all.push(InsufficientResource {
                resource: resource.to_owned(),
                requested,
                used,
                capacity,
            });
        }
    }
    all
}

/// Returns the error message if `asked` would not fit even on an empty node.
pub(crate) fn describe_capacity(asked: &Amounts, most: &Amounts) -> Option<String> {
    let lacking = ["memory", "cpu"].into_iter().find_map(|resource| {
        let of = |amounts: &Amounts| counted(resource, amount(amounts, resource));
        let (requested, capacity) = (of(asked), of(most));
        (requested > capacity).then_some((resource, requested, capacity))
    });
    let (resource, requested, capacity) = lacking?;
    Some(format!(
        "Node didn't have enough capacity: {resource}, requested: {requested}, capacity: {capacity}"
    ))
}

/// A host port: address, protocol and number.
type Port<'p> = (&'p str, &'p str, i32);

/// Returns the host ports of a pod's containers and sidecars.
fn host_ports(pod: &Pod) -> Vec<Port<'_>> {
    let all = pods::spec(pod).containers.iter().chain(pods::sidecars(pod));
    let given = |text: &Option<String>| text.as_ref().is_some_and(|text| !text.is_empty());
    let ports = all.flat_map(|container| container.ports.iter().flatten());
    ports
        .filter_map(|port| {
            let number = port.host_port.filter(|number| *number > 0)?;
            let address = port
                .host_ip
                .as_deref()
                .filter(|_| given(&port.host_ip))
                .unwrap_or("0.0.0.0");
            let protocol = port
                .protocol
                .as_deref()
                .filter(|_| given(&port.protocol))
                .unwrap_or("TCP");
            Some((address, protocol, number))
        })
        .collect()
}

/// Returns whether one of the pod's host ports conflicts with another pod's.
pub(super) fn ports_are_taken(pod: &Pod, others: &[&Pod]) -> bool {
    let wanted = host_ports(pod);
    if wanted.is_empty() {
        return false;
    }
    let taken: BTreeSet<Port<'_>> = others.iter().flat_map(|other| host_ports(other)).collect();
    let anywhere: BTreeSet<(&str, i32)> = taken.iter().map(|port| (port.1, port.2)).collect();
    wanted.into_iter().any(|(address, protocol, number)| match address {
        "0.0.0.0" => anywhere.contains(&(protocol, number)),
        _ => taken.contains(&(address, protocol, number)) || taken.contains(&("0.0.0.0", protocol, number)),
    })
}
