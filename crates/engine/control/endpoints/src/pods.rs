//! Pod properties that determine endpoints: readiness, IPs, hostname and target ports.

use std::net::IpAddr;
use std::sync::Arc;

use engenho_apimachinery::maintenance::{RETIRING, has};
use k8s_openapi::api::core::v1::{Container, Pod, PodCondition, Service, ServicePort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

/// Returns the Pod's `Ready` condition.
pub(crate) fn ready_condition(pod: &Pod) -> Option<&PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_deref()?;
    conditions.iter().find(|condition| condition.type_ == "Ready")
}

/// Returns whether the Pod is ready.
pub(crate) fn is_ready(pod: &Pod) -> bool {
    ready_condition(pod).is_some_and(|condition| condition.status == "True")
}

/// Returns whether the Pod has a deletion timestamp, or is about to be evicted by a drain.
pub(crate) fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some() || has(&pod.metadata.annotations, RETIRING)
}

/// Returns whether the Pod's phase is `Succeeded` or `Failed`.
fn is_terminal(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Returns the Pod's IPs, the primary one first.
pub(crate) fn addresses(pod: &Pod) -> impl Iterator<Item = IpAddr> + '_ {
    let status = pod.status.as_ref();
    let all = status.and_then(|status| status.pod_ips.as_deref()).unwrap_or_default();
    let first = status
        .filter(|_| all.is_empty())
        .and_then(|status| status.pod_ip.as_deref());
    let texts = all.iter().map(|ip| ip.ip.as_str()).chain(first);
    texts.filter_map(|text| text.parse().ok())
}

/// Returns whether the Pod can be an endpoint: it has an IP and is not in a terminal phase.
pub(crate) fn is_reachable(pod: &Pod) -> bool {
    !is_terminal(pod) && addresses(pod).next().is_some()
}

/// Returns the Pod's node name, if it is scheduled.
pub(crate) fn node(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
}

/// Returns the Pod's hostname if its `subdomain` is the Service's name.
pub(crate) fn hostname<'p>(pod: &'p Pod, service: &Service) -> Option<&'p str> {
    let spec = pod.spec.as_ref()?;
    let is_domain = spec.subdomain.is_some() && spec.subdomain == service.metadata.name;
    spec.hostname.as_deref().filter(|name| is_domain && !name.is_empty())
}

/// Resolves a Service port's `targetPort` on a Pod. Returns `None` if the Pod has no port of that name.
pub(crate) fn target_port(pod: &Pod, port: &ServicePort) -> Option<i32> {
    let name = match &port.target_port {
        None => return Some(port.port),
        Some(IntOrString::Int(0)) => return Some(port.port),
        Some(IntOrString::Int(number)) => return Some(*number),
        Some(IntOrString::String(name)) => name,
    };
    let spec = pod.spec.as_ref()?;
    let sidecars = spec.init_containers.iter().flatten();
    let sidecars = sidecars.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let protocol = port.protocol.as_deref().unwrap_or("TCP");
    let of = |container: &Container| {
        let mut ports = container.ports.iter().flatten();
        let found =
            ports.find(|own| own.name.as_ref() == Some(name) && own.protocol.as_deref().unwrap_or("TCP") == protocol);
        found.map(|port| port.container_port)
    };
    spec.containers.iter().chain(sidecars).find_map(of)
}

/// Maximum of a Service's ports times its Pods. The leader's time and memory for its endpoints are proportional to it.
pub(crate) const PORTS_TIMES_PODS_MAX: usize = 40_000;

fn ports(service: &Service) -> &[ServicePort] {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_deref());
    ports.unwrap_or_default()
}

fn named_ports(service: &Service) -> usize {
    let is_named = |port: &&ServicePort| matches!(port.target_port, Some(IntOrString::String(_)));
    ports(service).iter().filter(is_named).count()
}

/// Returns the cost of each Pod of a Service, which is usually the number of the Service's ports.
pub(crate) fn cost_per_pod(service: &Service) -> usize {
    // With named ports, the Pod may need a slice of its own with the Service's labels.
    let labels = service.metadata.labels.as_ref().filter(|_| named_ports(service) > 0);
    ports(service).len().max(1) + labels.map_or(0, |labels| labels.len() / 16)
}

/// Drops the Pods whose cost exceeds `cost_max`, those that are not ready first. Returns how many were dropped.
pub(crate) fn limit(service: &Service, pods: &mut Vec<Arc<Pod>>, cost_max: usize) -> usize {
    let (named, of_service) = (named_ports(service), cost_per_pod(service));
    // Each name is searched among the Pod's ports.
    let cost = |pod: &Arc<Pod>| {
        let specs = pod.spec.iter();
        let containers = specs.flat_map(|spec| spec.containers.iter().chain(spec.init_containers.iter().flatten()));
        let own: usize = containers
            .map(|container| container.ports.as_ref().map_or(0, Vec::len))
            .sum();
        of_service + named * own / 100
    };
    pods.retain(|pod| is_reachable(pod));
    let (count, mut left) = (pods.len(), cost_max);
    if pods.iter().map(cost).sum::<usize>() > left {
        pods.sort_by_key(|pod| !is_ready(pod) || is_terminating(pod));
        pods.retain(|pod| left.checked_sub(cost(pod)).inspect(|rest| left = *rest).is_some());
    }
    count - pods.len()
}

/// Returns whether a Pod update affects the endpoints of Services that select both versions.
pub(crate) fn differ(before: &Pod, after: &Pod) -> bool {
    let names = |pod: &Pod| {
        let spec = pod.spec.as_ref();
        spec.map(|spec| (spec.hostname.clone(), spec.subdomain.clone()))
    };
    is_ready(before) != is_ready(after)
        || is_terminating(before) != is_terminating(after)
        || is_terminal(before) != is_terminal(after)
        || node(before) != node(after)
        || before.metadata.uid != after.metadata.uid
        || names(before) != names(after)
        || !addresses(before).eq(addresses(after))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::fixtures::{object, objects};

    #[test]
    fn pods_beyond_the_limit_are_dropped_and_ready_ones_stay() {
        let pod = |number: usize| {
            let ready = if number < 50 { "False" } else { "True" };
            json!({"metadata": {"name": format!("p{number}")}, "status": {"podIP": format!("10.1.0.{number}"),
                "conditions": [{"type": "Ready", "status": ready}]}})
        };
        for (ports, dropped) in [(400, 0), (1000, 60)] {
            let ports: Vec<Value> = (1..=ports).map(|port| json!({"port": port})).collect();
            let service: Service = object(json!({"metadata": {"name": "s"}, "spec": {"ports": ports}}));
            let mut pods = objects(&Vec::from_iter((0..100).map(pod)));
            assert_eq!(limit(&service, &mut pods, PORTS_TIMES_PODS_MAX), dropped);
            assert_eq!(pods.iter().all(|pod| is_ready(pod)), dropped > 0);
        }
    }
}
