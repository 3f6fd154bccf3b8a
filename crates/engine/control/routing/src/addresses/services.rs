//! The requests and the status of LoadBalancer Services that use the pool.

use std::net::IpAddr;

use engenho_controller_runtime::{Cache, Key, times};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Service};

use super::plan::{Need, Request};
use crate::endpoint_slices::slices_of;

/// Annotations that ask for specific addresses, comma-separated. The second eases a move from MetalLB.
const ADDRESS_ANNOTATIONS: [&str; 2] = ["engenho.io/load-balancer-ips", "metallb.io/loadBalancerIPs"];

pub fn is_balancer(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer")
}

pub fn is_local(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .and_then(|spec| spec.external_traffic_policy.as_deref())
        == Some("Local")
}

pub fn owner(service: &Service) -> String {
    format!("Service/{}", Key::of(service))
}

/// Returns the request of a Service, or the text that is no address.
pub fn request(service: &Service, cache: &Cache) -> Result<Request, String> {
    let (metadata, spec) = (&service.metadata, service.spec.as_ref());
    let annotated = ADDRESS_ANNOTATIONS
        .iter()
        .find_map(|key| metadata.annotations.as_ref()?.get(*key));
    let wanted = annotated.or(spec.and_then(|spec| spec.load_balancer_ip.as_ref()));
    let wanted = wanted
        .into_iter()
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .filter(|text| !text.is_empty());
    let nodes = || {
        let slices = slices_of(cache, &Key::of(service));
        let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
        let ready = endpoints.filter(|endpoint| {
            endpoint
                .conditions
                .as_ref()
                .and_then(|conditions| conditions.ready)
                .unwrap_or(true)
        });
        ready.filter_map(|endpoint| endpoint.node_name.clone()).collect()
    };
    let families = spec.into_iter().flat_map(|spec| spec.ip_families.iter().flatten());
    Ok(Request {
        owner: owner(service),
        created: metadata
            .creation_timestamp
            .as_ref()
            .map_or(0, |time| times::unix_ms(time) as i64 / 1_000),
        addresses: wanted
            .map(|text| text.parse().map_err(|_| format!("{text:?} is not an IP address")))
            .collect::<Result<_, _>>()?,
        need: Need::Service {
            families: families.map(|family| family == "IPv6").collect(),
            nodes: is_local(service).then(nodes),
        },
    })
}

pub fn current_ingress(service: &Service) -> &[LoadBalancerIngress] {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    balancer
        .and_then(|balancer| balancer.ingress.as_deref())
        .unwrap_or_default()
}

pub fn ingress(addresses: &[IpAddr]) -> Vec<LoadBalancerIngress> {
    let entry = |address: &IpAddr| LoadBalancerIngress {
        ip: Some(address.to_string()),
        ip_mode: Some("VIP".to_owned()),
        ..LoadBalancerIngress::default()
    };
    addresses.iter().map(entry).collect()
}
