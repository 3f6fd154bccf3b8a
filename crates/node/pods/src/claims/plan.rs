//! Derivation of the claims on pod IPs from Pods and EndpointSlices.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use engenho_cni::AddressClaims;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;

/// Annotation of a mirror pod with the UID of its static pod.
const MIRROR: &str = "kubernetes.io/config.mirror";

/// Returns whether a pod has ended for good.
pub(crate) fn is_finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Returns the IPs in a pod's status.
pub(crate) fn addresses(pod: &Pod) -> impl Iterator<Item = IpAddr> {
    let listed = pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten());
    listed.filter_map(|listed| listed.ip.parse().ok())
}

fn claimed(pod: &Pod) -> impl Iterator<Item = IpAddr> {
    let is_on_host = pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true));
    addresses(pod).filter(move |_| !is_on_host && !is_finished(pod))
}

/// Adds a claim. An IP that two pods claim goes to neither, because the other's traffic would reach it.
fn add(claims: &mut AddressClaims, address: IpAddr, uid: Option<&String>) {
    let owner = claims.entry(address).or_insert_with(|| uid.cloned());
    if owner.as_ref() != uid {
        *owner = None;
    }
}

/// Returns the claims that the API has recorded for a node: those of its pods, and those of endpoints.
pub(crate) fn recorded(
    node: &str,
    pods: impl Iterator<Item = Pod>,
    slices: impl Iterator<Item = EndpointSlice>,
) -> AddressClaims {
    let (mut claims, mut owners) = (AddressClaims::new(), BTreeMap::new());
    for pod in pods.filter(|pod| !is_finished(pod)) {
        let mirrored = pod.metadata.annotations.as_ref().and_then(|all| all.get(MIRROR));
        let owner = mirrored.or(pod.metadata.uid.as_ref());
        claimed(&pod).for_each(|address| add(&mut claims, address, owner));
        owners.extend(pod.metadata.uid.clone().zip(owner.cloned()));
    }
    let endpoints = slices.flat_map(|slice| slice.endpoints.unwrap_or_default());
    for endpoint in endpoints.filter(|endpoint| endpoint.node_name.as_deref() == Some(node)) {
        let Some(address) = endpoint.addresses.first().and_then(|first| first.parse().ok()) else {
            continue;
        };
        // An endpoint grants no IP, and takes one away only from a pod other than its own.
        let uid = endpoint.target_ref.and_then(|target| target.uid);
        let owner = claims.entry(address).or_default();
        if uid.is_some_and(|uid| owners.get(&uid) != owner.as_ref()) {
            *owner = None;
        }
    }
    claims
}

/// Adds the IPs that the kubelet knows, which may not have been recorded. The recorded ones take precedence.
pub(crate) fn with_known<'a>(recorded: &AddressClaims, pods: impl Iterator<Item = &'a Pod>) -> AddressClaims {
    let (mut claims, served) = (AddressClaims::new(), BTreeSet::from_iter(recorded.values().flatten()));
    for pod in pods {
        let owner = pod.metadata.uid.as_ref().filter(|uid| !served.contains(uid));
        claimed(pod).for_each(|address| add(&mut claims, address, owner));
    }
    claims.extend(recorded.clone());
    claims
}

/// Returns the IP among `given` that the pod must not have.
pub(crate) fn foreign(claims: &AddressClaims, uid: &str, given: &[IpAddr]) -> Option<IpAddr> {
    let is_foreign = |address: &IpAddr| claims.get(address).is_some_and(|owner| owner.as_deref() != Some(uid));
    given.iter().copied().find(is_foreign)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn pod(uid: &str, host: u8) -> Value {
        json!({"metadata": {"uid": uid}, "status": {"podIPs": [{"ip": format!("10.0.0.{host}")}]}})
    }

    fn endpoint(node: &str, uid: Option<&str>, host: u8) -> Value {
        json!({"addresses": [format!("10.0.0.{host}")], "nodeName": node, "targetRef": {"uid": uid}})
    }

    fn of(pods: &[Value], endpoints: &[Value]) -> AddressClaims {
        let slice = from_value(json!({"addressType": "IPv4", "endpoints": endpoints})).unwrap();
        let pods = pods.iter().map(|pod| from_value(pod.clone()).unwrap());
        recorded("here", pods, [slice].into_iter())
    }

    fn claims(all: &[(u8, Option<&str>)]) -> AddressClaims {
        let claim = |(host, uid): &(u8, Option<&str>)| ([10, 0, 0, *host].into(), uid.map(str::to_owned));
        all.iter().map(claim).collect()
    }

    #[test]
    fn live_and_mirror_pods_claim_their_ips() {
        let (mut mirror, mut done, mut on_host) = (pod("mirror", 3), pod("done", 4), pod("host", 5));
        mirror["metadata"]["annotations"] = json!({MIRROR: "static"});
        done["status"]["phase"] = "Failed".into();
        on_host["spec"] = json!({"hostNetwork": true, "containers": []});
        let endpoints = [endpoint("here", Some("mirror"), 3), endpoint("here", None, 2)];
        let found = of(&[pod("a", 2), mirror, done, on_host], &endpoints);
        assert_eq!(found, claims(&[(2, Some("a")), (3, Some("static"))]));
    }

    #[test]
    fn ambiguous_ips_and_those_of_stale_endpoints_go_to_nobody() {
        let endpoints = [
            endpoint("here", Some("deleted"), 3),
            endpoint("here", Some("deleted"), 4),
            endpoint("here", Some("c"), 5),
            endpoint("elsewhere", Some("d"), 6),
        ];
        let found = of(&[pod("a", 2), pod("b", 2), pod("c", 3)], &endpoints);
        assert_eq!(found, claims(&[(2, None), (3, None), (4, None), (5, None)]));
    }

    #[test]
    fn recorded_ips_take_precedence_over_known_ones() {
        let known: [Pod; 3] = [pod("a", 3), pod("b", 4), pod("c", 5)].map(|pod| from_value(pod).unwrap());
        let all = with_known(&claims(&[(2, Some("a")), (4, None)]), known.iter());
        assert_eq!(all, claims(&[(2, Some("a")), (3, None), (4, None), (5, Some("c"))]));
        let refused = |host| foreign(&all, "a", &[[10, 0, 0, host].into()]).is_some();
        assert_eq!([2, 3, 5, 6].map(refused), [false, true, true, false]);
    }
}
