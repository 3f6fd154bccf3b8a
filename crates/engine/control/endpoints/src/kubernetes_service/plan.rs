//! Desired endpoints of the Service `kubernetes`: the live voters and standbys.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engenho_controller_runtime::MemberInfo;
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort as LegacyPort, EndpointSubset, Endpoints};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use revoada_core::Role;
use revoada_core::health::Verdicts;

use crate::slice::SERVICE_NAME;

/// Name of the Service, its Endpoints and its EndpointSlice.
pub(super) const NAME: &str = "kubernetes";
/// Namespace of all three.
pub(super) const NAMESPACE: &str = "default";
const PORT_NAME: &str = "https";

/// Returns the [`addresses`] of the healthy members. Without any, it falls back to those whose replicas can serve, and
/// then to all.
pub(super) fn best_addresses(
    members: &[MemberInfo],
    verdicts: &Verdicts,
    is_v6: bool,
) -> Option<(u16, BTreeSet<IpAddr>)> {
    let mut serving = members.to_vec();
    serving.retain(|member| verdicts.can_serve(&member.member_id));
    let mut healthy = serving.clone();
    healthy.retain(|member| !verdicts.is_degraded(&member.member_id));
    [&healthy, &serving, members]
        .into_iter()
        .find_map(|members| addresses(members, is_v6))
}

/// Returns the API server port and one address for each member that serves on it, or `None` if there are none.
///
/// A slice has one port for all its addresses. If members use different ports, the most common one is chosen.
fn addresses(members: &[MemberInfo], is_v6: bool) -> Option<(u16, BTreeSet<IpAddr>)> {
    let serving = members
        .iter()
        .filter(|member| member.is_alive && matches!(member.role, Role::Voter | Role::Standby));
    let mut by_port = BTreeMap::<u16, BTreeSet<IpAddr>>::new();
    for report in serving.filter_map(|member| member.report.as_ref()) {
        let Some(api) = report.api else { continue };
        // The member may listen only on its API address. For the other IP family, use its internal addresses.
        let own = match api.is_ipv6() == is_v6 {
            true => &[api.ip()][..],
            false => &report.internal_addresses,
        };
        if let Some(address) = own
            .iter()
            .find(|address| address.is_ipv6() == is_v6 && is_reachable(address))
        {
            by_port.entry(api.port()).or_default().insert(*address);
        }
    }
    by_port.into_iter().max_by_key(|(_, addresses)| addresses.len())
}

/// Returns whether an address is valid in endpoints: not loopback, unspecified, multicast or link-local.
fn is_reachable(address: &IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !address.is_loopback() && !address.is_unspecified() && !address.is_multicast() && !is_link_local
}

/// Returns the desired Endpoints, or `None` if they are up to date.
pub(super) fn endpoints(addresses: &BTreeSet<IpAddr>, port: u16, existing: Option<&Endpoints>) -> Option<Endpoints> {
    let addresses = addresses.iter().map(|address| EndpointAddress {
        ip: address.to_string(),
        ..EndpointAddress::default()
    });
    let subset = EndpointSubset {
        addresses: Some(addresses.collect()),
        not_ready_addresses: None,
        ports: Some(vec![LegacyPort {
            name: Some(PORT_NAME.to_owned()),
            port: i32::from(port),
            protocol: Some("TCP".to_owned()),
            app_protocol: None,
        }]),
    };
    let mut new = Endpoints {
        metadata: metadata(existing.map(|existing| &existing.metadata)),
        subsets: Some(vec![subset]),
    };
    // This controller writes the EndpointSlice itself, so it must not be mirrored.
    let labels = new.metadata.labels.get_or_insert_default();
    labels.insert("endpointslice.kubernetes.io/skip-mirror".to_owned(), "true".to_owned());
    (existing != Some(&new)).then_some(new)
}

/// Returns the desired EndpointSlice, or `None` if it is up to date.
pub(super) fn slice(
    addresses: &BTreeSet<IpAddr>,
    port: u16,
    existing: Option<&EndpointSlice>,
) -> Option<EndpointSlice> {
    let is_v6 = addresses.first().is_some_and(IpAddr::is_ipv6);
    let endpoints = addresses.iter().map(|address| Endpoint {
        addresses: vec![address.to_string()],
        conditions: Some(EndpointConditions {
            ready: Some(true),
            ..EndpointConditions::default()
        }),
        ..Endpoint::default()
    });
    let mut new = EndpointSlice {
        address_type: if is_v6 { "IPv6" } else { "IPv4" }.to_owned(),
        endpoints: Some(endpoints.collect()),
        metadata: metadata(existing.map(|existing| &existing.metadata)),
        ports: Some(vec![EndpointPort {
            name: Some(PORT_NAME.to_owned()),
            port: Some(i32::from(port)),
            protocol: Some("TCP".to_owned()),
            app_protocol: None,
        }]),
    };
    let labels = new.metadata.labels.get_or_insert_default();
    labels.insert(SERVICE_NAME.to_owned(), NAME.to_owned());
    (existing != Some(&new)).then_some(new)
}

fn metadata(existing: Option<&ObjectMeta>) -> ObjectMeta {
    existing.cloned().unwrap_or_else(|| ObjectMeta {
        name: Some(NAME.to_owned()),
        namespace: Some(NAMESPACE.to_owned()),
        ..ObjectMeta::default()
    })
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
