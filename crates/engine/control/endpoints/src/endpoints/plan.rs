//! Desired Endpoints of a Service. Subsets are packed as in upstream's `RepackSubsets`: ports with the same addresses
//! share a subset.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Pod, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::endpoint_slices::plan::{is_headless, pod_reference};
use crate::pods;
use crate::slice::HEADLESS;
use crate::trigger_time;

/// Label that names the controller managing the Endpoints.
pub(super) const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
pub(super) const MANAGER: &str = "endpoint-controller";
/// Annotation on Endpoints whose addresses were truncated.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// Maximum number of addresses in one Endpoints object.
const ADDRESSES_MAX: usize = 1000;

/// A write to the Endpoints.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Write {
    /// The Endpoints do not exist.
    Create(Endpoints),
    /// The Endpoints are out of date.
    Replace(Endpoints),
}

/// Returns the write that the Endpoints need, if any. `pods` are the Pods that the Service selects.
pub(super) fn plan(
    service: &Service,
    pods: &[Arc<Pod>],
    existing: Option<&Endpoints>,
    trigger_unix_ms: Option<u64>,
) -> Option<Write> {
    let mut subsets = subsets(service, pods);
    let is_truncated = truncate(&mut subsets);
    let subsets = (!subsets.is_empty()).then_some(subsets);
    let labels = labels(service);
    if let Some(existing) = existing {
        let annotations = existing.metadata.annotations.as_ref();
        let says_truncated = annotations.is_some_and(|all| all.contains_key(OVER_CAPACITY));
        let has_subsets = existing.subsets.as_deref().unwrap_or_default() == subsets.as_deref().unwrap_or_default();
        if has_subsets && existing.metadata.labels.as_ref() == Some(&labels) && says_truncated == is_truncated {
            return None;
        }
    }
    let mut metadata = existing.map_or_else(
        || ObjectMeta {
            name: service.metadata.name.clone(),
            namespace: service.metadata.namespace.clone(),
            ..ObjectMeta::default()
        },
        |existing| existing.metadata.clone(),
    );
    metadata.labels = Some(labels);
    trigger_time::annotate(&mut metadata.annotations, trigger_unix_ms);
    if is_truncated {
        let annotations = metadata.annotations.get_or_insert_default();
        annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
    } else if let Some(annotations) = &mut metadata.annotations {
        annotations.remove(OVER_CAPACITY);
    }
    let endpoints = Endpoints { metadata, subsets };
    Some(match existing {
        Some(_) => Write::Replace(endpoints),
        None => Write::Create(endpoints),
    })
}

fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS);
    if is_headless(service) {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    labels
}

/// IP and Pod UID. The IP alone is not unique, because host-network Pods share their node's.
type AddressId = (String, Option<String>);
/// Port number, name, protocol and `appProtocol`. `None` stands for a Service without ports.
type PortId = Option<(i32, Option<String>, Option<String>, Option<String>)>;

fn subsets(service: &Service, pods: &[Arc<Pod>]) -> Vec<EndpointSubset> {
    let spec = service.spec.as_ref();
    let publishes_all = spec
        .and_then(|spec| spec.publish_not_ready_addresses)
        .unwrap_or_default();
    let ports = spec.and_then(|spec| spec.ports.as_deref()).unwrap_or_default();
    let mut addresses: BTreeMap<AddressId, EndpointAddress> = BTreeMap::new();
    let mut by_port: BTreeMap<PortId, BTreeMap<AddressId, bool>> = BTreeMap::new();
    for pod in pods {
        if !pods::is_reachable(pod) || pods::is_terminating(pod) && !publishes_all {
            continue;
        }
        let Some(address) = address(pod, service) else { continue };
        let id: AddressId = (address.ip.clone(), pod.metadata.uid.clone());
        let is_ready = publishes_all || pods::is_ready(pod);
        let mut offer = |port: PortId| {
            by_port.entry(port).or_default().insert(id.clone(), is_ready);
        };
        if ports.is_empty() && is_headless(service) {
            offer(None);
        }
        for port in ports {
            if let Some(number) = pods::target_port(pod, port) {
                offer(Some(port_id(port, number)));
            }
        }
        addresses.insert(id, address);
    }
    let mut by_addresses: BTreeMap<BTreeMap<AddressId, bool>, Vec<PortId>> = BTreeMap::new();
    for (port, offered) in by_port {
        by_addresses.entry(offered).or_default().push(port);
    }
    let packed = by_addresses.into_iter().map(|(offered, ports)| {
        let with = |wanted: bool| {
            let some = offered.iter().filter(|(_, is_ready)| **is_ready == wanted);
            let some: Vec<EndpointAddress> = some.filter_map(|(id, _)| addresses.get(id).cloned()).collect();
            (!some.is_empty()).then_some(some)
        };
        let ports: Vec<EndpointPort> = ports.into_iter().flatten().map(port).collect();
        EndpointSubset {
            addresses: with(true),
            not_ready_addresses: with(false),
            ports: (!ports.is_empty()).then_some(ports),
        }
    });
    packed.collect()
}

/// Returns a Pod's address in the Service's primary IP family.
fn address(pod: &Pod, service: &Service) -> Option<EndpointAddress> {
    let families = service.spec.as_ref().and_then(|spec| spec.ip_families.as_deref());
    let is_v6 = families
        .and_then(<[String]>::first)
        .is_some_and(|family| family == "IPv6");
    let ip = pods::addresses(pod).find(|address| address.is_ipv6() == is_v6)?;
    Some(EndpointAddress {
        hostname: pods::hostname(pod, service).map(str::to_owned),
        ip: ip.to_string(),
        node_name: pods::node(pod).map(str::to_owned),
        target_ref: Some(pod_reference(pod)),
    })
}

fn port_id(port: &ServicePort, number: i32) -> (i32, Option<String>, Option<String>, Option<String>) {
    (
        number,
        port.name.clone().filter(|name| !name.is_empty()),
        port.protocol.clone(),
        port.app_protocol.clone(),
    )
}

fn port((port, name, protocol, app_protocol): (i32, Option<String>, Option<String>, Option<String>)) -> EndpointPort {
    EndpointPort {
        app_protocol,
        name,
        port,
        protocol,
    }
}

/// Truncates the subsets proportionally to the address limit, dropping not-ready addresses first. Returns whether any
/// were dropped.
fn truncate(subsets: &mut [EndpointSubset]) -> bool {
    let len = |list: &Option<Vec<EndpointAddress>>| list.as_ref().map_or(0, Vec::len);
    let ready: usize = subsets.iter().map(|subset| len(&subset.addresses)).sum();
    let others: usize = subsets.iter().map(|subset| len(&subset.not_ready_addresses)).sum();
    if ready + others <= ADDRESSES_MAX {
        return false;
    }
    let drops_ready = ready > ADDRESSES_MAX;
    let (total, room) = if drops_ready {
        (ready, ADDRESSES_MAX)
    } else {
        (others, ADDRESSES_MAX - ready)
    };
    let mut left = room;
    for subset in subsets {
        let list = if drops_ready {
            subset.not_ready_addresses = None;
            &mut subset.addresses
        } else {
            &mut subset.not_ready_addresses
        };
        let Some(addresses) = list else { continue };
        let share = (addresses.len() * room).div_ceil(total).min(left);
        addresses.truncate(share);
        left -= addresses.len();
        if addresses.is_empty() {
            *list = None;
        }
    }
    true
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
