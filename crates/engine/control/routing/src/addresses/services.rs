//! The requests and the status of LoadBalancer Services that use the pool.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engenho_controller_runtime::{Cache, Key, times};
use engenho_endpoints::{is_eligible_node, is_excluded_node};
use k8s_openapi::api::core::v1::{LoadBalancerIngress, Node, Service};

use super::plan::{Assignment, Need, Request};
use super::pool::Pool;
use super::sharing::Sharing;
use crate::endpoint_slices::slices_of;
use crate::host::{Health, Host};

/// Annotations that ask for specific addresses, comma-separated. The second eases a move from MetalLB.
const ADDRESS_ANNOTATIONS: [&str; 2] = ["engenho.io/load-balancer-ips", "metallb.io/loadBalancerIPs"];
/// The same for other load balancers. These may be left over, and earlier releases ignored them, so they apply only
/// within the pool and never move a Service.
const HINT_ANNOTATIONS: [&str; 4] = [
    "metallb.universe.tf/loadBalancerIPs",
    "kube-vip.io/loadbalancerIPs",
    "lbipam.cilium.io/ips",
    "io.cilium/lb-ipam-ips",
];
/// The addresses that a restored Service had. It gets them again if they are free.
const PREFERRED_ANNOTATION: &str = "engenho.io/preferred-load-balancer-ips";
const SHARING_KEY_ANNOTATIONS: [&str; 5] = [
    "engenho.io/allow-shared-ip",
    "metallb.io/allow-shared-ip",
    "metallb.universe.tf/allow-shared-ip",
    "lbipam.cilium.io/sharing-key",
    "io.cilium/lb-ipam-sharing-key",
];
const GUEST_ANNOTATIONS: [&str; 2] = ["engenho.io/share-ip-with", "lbipam.cilium.io/sharing-cross-namespace"];
const NAMED_POOL_ANNOTATIONS: [&str; 2] = ["metallb.io/address-pool", "metallb.universe.tf/address-pool"];

/// The reason and the message of a Warning Event.
pub(crate) type Warning = (&'static str, String);

/// Returns the warning for an address in no member's network. There is none while a member's networks may be unknown.
pub(crate) fn outside_networks(address: IpAddr, hosts: &[Host]) -> Option<Warning> {
    let is_unknown = |host: &Host| host.health != Health::Up && host.networks.is_empty();
    let mut networks = hosts.iter().flat_map(|host| &host.networks).peekable();
    let is_outside = networks.peek().is_some() && networks.all(|network| !network.contains(&address));
    (is_outside && !hosts.iter().any(is_unknown)).then(|| {
        let message = format!(
            "{address} is in no member's network, so it is reachable only if a router sends it to the members: \
             otherwise change --lb-pool"
        );
        ("AddressOutsideNetworks", message)
    })
}

pub(crate) fn sync_failed(problem: &str) -> Warning {
    (
        "SyncLoadBalancerFailed",
        format!("Error syncing load balancer: {problem}"),
    )
}

pub(crate) fn is_balancer(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer")
}

pub(crate) fn is_local(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .and_then(|spec| spec.external_traffic_policy.as_deref())
        == Some("Local")
}

pub(crate) fn owner(service: &Service) -> String {
    format!("Service/{}", Key::of(service))
}

/// Returns the first of these annotations that has a value, with that value.
fn annotation<'a>(service: &'a Service, names: &[&'static str]) -> Option<(&'static str, &'a str)> {
    let annotations = service.metadata.annotations.as_ref()?;
    let mut present = names
        .iter()
        .filter_map(|name| Some((*name, annotations.get(*name)?.trim())));
    present.find(|(_, value)| !value.is_empty())
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|text| !text.is_empty())
}

fn parse_addresses(list: &str) -> Result<Vec<IpAddr>, String> {
    items(list)
        .map(|text| text.parse().map_err(|_| format!("{text:?} is not an IP address")))
        .collect()
}

/// Returns the addresses of the pool that a Service has, and lists in its status.
fn in_use(service: &Service, pool: &Pool, stored: &BTreeMap<IpAddr, Assignment>) -> BTreeSet<IpAddr> {
    let name = owner(service);
    let is_own = |assignment: &Assignment| assignment.users().any(|user| *user == name);
    current_ingress(service)
        .iter()
        .filter_map(|entry| entry.ip.as_deref()?.parse::<IpAddr>().ok())
        .filter(|address| pool.contains(*address) && stored.get(address).is_some_and(is_own))
        .collect()
}

/// Returns the addresses that a Service asks for.
fn addresses(
    service: &Service,
    pool: &Pool,
    current: &BTreeSet<IpAddr>,
    warnings: &mut Vec<Warning>,
) -> Result<Vec<IpAddr>, String> {
    let mut ignore =
        |name: &str, why: &str| warnings.push(("AnnotationIgnored", format!("{name} has no effect: {why}")));
    if let Some((name, _)) = annotation(service, &NAMED_POOL_ANNOTATIONS) {
        ignore(
            name,
            "there is one pool; select an address with engenho.io/load-balancer-ips",
        );
    }
    let field = service.spec.as_ref().and_then(|spec| spec.load_balancer_ip.as_deref());
    // Even an empty annotation overrides the field.
    let annotated = ADDRESS_ANNOTATIONS
        .iter()
        .find_map(|name| service.metadata.annotations.as_ref()?.get(*name))
        .map(String::as_str);
    let wanted = parse_addresses(annotated.or(field).unwrap_or_default())?;
    if let Some((name, list)) = annotation(service, &HINT_ANNOTATIONS) {
        match parse_addresses(list) {
            Ok(hinted) if hinted == wanted => {}
            Ok(_) if !wanted.is_empty() => ignore(name, "the Service also asks for another address"),
            Ok(hinted) if hinted.iter().all(|address| pool.contains(*address)) => {
                if current.is_empty() || *current == hinted.iter().copied().collect::<BTreeSet<IpAddr>>() {
                    return Ok(hinted);
                }
                ignore(
                    name,
                    "the Service keeps its address; to move it, set engenho.io/load-balancer-ips",
                );
            }
            _ => ignore(name, "it must list addresses of --lb-pool"),
        }
    }
    Ok(wanted)
}

fn sharing(service: &Service) -> Option<Sharing> {
    let ((_, key), spec) = (annotation(service, &SHARING_KEY_ANNOTATIONS)?, service.spec.as_ref()?);
    let guests = annotation(service, &GUEST_ANNOTATIONS).map_or("", |(_, list)| list);
    let ports = spec.ports.iter().flatten();
    Some(Sharing {
        key: key.to_owned(),
        namespace: service.metadata.namespace.clone().unwrap_or_default(),
        guests: items(guests).map(str::to_owned).collect(),
        ports: ports
            .map(|port| (port.port, port.protocol.as_deref().unwrap_or("TCP").to_owned()))
            .collect(),
        local_selector: is_local(service).then(|| spec.selector.clone().unwrap_or_default()),
    })
}

/// A node's fitness to hold the address of a Service, by the rules of the load balancer without a pool.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fitness {
    Eligible,
    NotReady,
    Excluded,
}

pub(crate) fn fitness(node: Option<&Node>) -> Fitness {
    match node {
        Some(node) if is_excluded_node(node) => Fitness::Excluded,
        Some(node) if is_eligible_node(node) => Fitness::Eligible,
        _ => Fitness::NotReady,
    }
}

/// Returns the nodes that may hold a Service's addresses. Nodes that are not Ready are the last resort.
fn nodes(service: &Service, cache: &Cache, hosts: &[Host]) -> BTreeSet<String> {
    let serving: Option<BTreeSet<String>> = is_local(service).then(|| {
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
    });
    let with = |wanted: Fitness| -> BTreeSet<String> {
        hosts
            .iter()
            .map(|host| host.name.clone())
            .filter(|name| serving.as_ref().is_none_or(|serving| serving.contains(name)))
            .filter(|name| fitness(cache.get::<Node>(&Key::new("", name)).as_deref()) == wanted)
            .collect()
    };
    let mut nodes = with(Fitness::Eligible);
    // The Node of a member that is down stays Ready for a while.
    let is_serving = |host: &Host| host.health == Health::Up && host.serves_services && nodes.contains(&host.name);
    if !hosts.iter().any(is_serving) {
        nodes.extend(with(Fitness::NotReady));
    }
    nodes
}

/// Returns the request of a Service, or the reason that it is invalid.
pub(crate) fn request(
    service: &Service,
    cache: &Cache,
    pool: &Pool,
    stored: &BTreeMap<IpAddr, Assignment>,
    hosts: &[Host],
    warnings: &mut Vec<Warning>,
) -> Result<Request, String> {
    let addresses = addresses(service, pool, &in_use(service, pool, stored), warnings)?;
    let families = service.spec.iter().flat_map(|spec| spec.ip_families.iter().flatten());
    let families: Vec<bool> = families.map(|family| family == "IPv6").collect();
    if let Some(first) = addresses.first()
        && !addresses.iter().any(|address| families.contains(&address.is_ipv6()))
    {
        return Err(format!("{first} is of an IP family that is not in spec.ipFamilies"));
    }
    let nodes = nodes(service, cache, hosts);
    if nodes.is_empty() {
        let message = "There are no available nodes for LoadBalancer";
        warnings.push(("UnAvailableLoadBalancer", message.to_owned()));
    }
    let created = service.metadata.creation_timestamp.as_ref();
    Ok(Request {
        owner: owner(service),
        created: created.map_or(0, |time| times::unix_ms(time) as i64 / 1_000),
        addresses,
        preferred: annotation(service, &[PREFERRED_ANNOTATION])
            .and_then(|(_, list)| parse_addresses(list).ok())
            .unwrap_or_default(),
        need: Need::Service {
            families,
            nodes,
            sharing: sharing(service),
        },
    })
}

pub(crate) fn current_ingress(service: &Service) -> &[LoadBalancerIngress] {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    balancer
        .and_then(|balancer| balancer.ingress.as_deref())
        .unwrap_or_default()
}

pub(crate) fn ingress(addresses: &[IpAddr]) -> Vec<LoadBalancerIngress> {
    let entry = |address: &IpAddr| LoadBalancerIngress {
        ip: Some(address.to_string()),
        ip_mode: Some("VIP".to_owned()),
        ..LoadBalancerIngress::default()
    };
    addresses.iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn annotation_of_another_load_balancer_applies_or_is_reported() {
        let pool: Pool = "192.0.2.0/29".parse().unwrap();
        for (name, value, applies) in [
            ("metallb.universe.tf/loadBalancerIPs", "192.0.2.4", true),
            ("kube-vip.io/loadbalancerIPs", "192.0.2.4", true),
            ("metallb.universe.tf/loadBalancerIPs", "198.51.100.4", false),
            ("metallb.universe.tf/address-pool", "lan", false),
        ] {
            let (mut service, mut warnings) = (Service::default(), Vec::new());
            service.metadata.annotations = Some([(name.to_owned(), value.to_owned())].into());
            let expected = Vec::from_iter(applies.then_some(IpAddr::from([192, 0, 2, 4])));
            assert_eq!(
                addresses(&service, &pool, &BTreeSet::new(), &mut warnings),
                Ok(expected),
                "{name}"
            );
            assert_eq!(warnings.is_empty(), applies, "{name}");
        }
    }

    #[test]
    fn annotation_of_another_load_balancer_takes_no_address_away() {
        let pool: Pool = "192.0.2.0/29".parse().unwrap();
        let address = IpAddr::from([192, 0, 2, 4]);
        for (hint, user, applies) in [
            ("192.0.2.4", "Service/a/s", true),
            ("192.0.2.5", "Service/a/s", false),
            ("192.0.2.4,192.0.2.5", "Service/a/s", false),
            ("192.0.2.5", "Service/a/other", true),
        ] {
            let service = serde_json::json!({
                "metadata": {"namespace": "a", "name": "s", "annotations": {"kube-vip.io/loadbalancerIPs": hint}},
                "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.4"}]}},
            });
            let service: Service = serde_json::from_value(service).unwrap();
            let assignment = Assignment {
                owner: user.to_owned(),
                sharers: Vec::new(),
                holder: None,
            };
            let current = in_use(&service, &pool, &BTreeMap::from([(address, assignment)]));
            let mut warnings = Vec::new();
            let asked = addresses(&service, &pool, &current, &mut warnings);
            assert_eq!(asked, parse_addresses(if applies { hint } else { "" }), "{hint} {user}");
            assert_eq!(warnings.is_empty(), applies, "{hint} {user}");
        }
    }

    #[test]
    fn empty_annotation_overrides_the_field() {
        let pool: Pool = "192.0.2.0/29".parse().unwrap();
        let service = serde_json::json!({
            "metadata": {"annotations": {"metallb.io/loadBalancerIPs": ""}},
            "spec": {"loadBalancerIP": "198.51.100.4"},
        });
        let service: Service = serde_json::from_value(service).unwrap();
        let asked = addresses(&service, &pool, &BTreeSet::new(), &mut Vec::new());
        assert_eq!(asked, Ok(Vec::new()));
    }
}
