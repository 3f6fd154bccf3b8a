//! The Node condition `HostProblem`, which reports host misconfigurations that do not stop pods from running, with
//! their remedies.

use engenho_host::addresses;
use engenho_host::runtime::Runtime;
use engenho_member::os::OsClock;
use foundation::finding::Finding;
use k8s_openapi::api::core::v1::Node;
use revoada_core::env::Clock;
use serde_json::{Value, json};

use super::{KubeletDeps, RunningKubelet, ranges};

const TYPE: &str = "HostProblem";

/// Returns the problems that are checked only once, because only a reboot fixes them.
pub(crate) fn lasting_problems(runtime: &Runtime) -> Vec<String> {
    match runtime {
        Runtime::Embedded => engenho_runtime::missing_controllers(),
        Runtime::Cri(_) => engenho_runtime::missing_controllers_for_cri(),
        Runtime::None => Vec::new(),
    }
}

/// Returns the current problems.
pub(super) fn problems(deps: &KubeletDeps, running: &RunningKubelet) -> Vec<Finding> {
    let lasting = running.lasting_problems.iter();
    let mut problems = Vec::from_iter(lasting.map(|text| Finding::notice("CgroupMissing", text, "")));
    let network = running.network.status().borrow().problems.clone();
    problems.extend(
        network
            .into_iter()
            .map(|text| Finding::warning("PodNetworkFaulty", text, "run `engenho doctor` on that host")),
    );
    // Otherwise the `Ready` condition has this fault.
    if running.handle.node_status().borrow().not_ready.is_none() {
        let fault = running.embedded.as_ref().and_then(|embedded| embedded.host_fault());
        problems.extend(fault.map(|fault| {
            Finding::warning(
                "ContainersCannotStart",
                format!("new containers cannot start: {fault}"),
                "run `engenho doctor`",
            )
        }));
    }
    let host = addresses::of_host().unwrap_or_default();
    let cluster = [ranges(&deps.info.pod_cidr), ranges(&deps.info.service_cidr)].concat();
    problems.extend(addresses::overlaps(&cluster, &host));
    let ips = deps.announcer.extra().ips;
    if ips.iter().all(std::net::IpAddr::is_loopback) {
        problems.push(Finding::warning(
            "NodeAddressUnusable",
            "the Node has only a loopback address, so pods cannot reach the API server",
            "connect the host to a network",
        ));
    } else if ips.iter().all(std::net::IpAddr::is_ipv6) && cluster.iter().all(|range| range.addr().is_ipv4()) {
        problems.push(Finding::warning(
            "NodeAddressUnusable",
            "the Node has no IPv4 address, but its pods have only IPv4",
            "give the host an IPv4 address, or create the cluster with an IPv6 --pod-cidr and --service-cidr",
        ));
    }
    problems
}

/// Returns the strategic merge patch that updates the condition, or `None` if it is current. A Node without problems
/// has no such condition.
pub(crate) fn patch(node: &Node, problems: &[Finding]) -> Option<Value> {
    node.metadata.name.as_ref()?;
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let current = conditions.find(|condition| condition.type_ == TYPE);
    let message = Vec::from_iter(problems.iter().map(Finding::to_string)).join("; ");
    if current
        .and_then(|condition| condition.message.as_deref())
        .unwrap_or_default()
        == message
    {
        return None;
    }
    let now = foundation::human::rfc3339(OsClock.unix_ms());
    let condition = match problems {
        [] => json!({"type": TYPE, "$patch": "delete"}),
        _ => json!({"type": TYPE, "status": "True", "reason": "HostMisconfigured", "message": message,
            "lastHeartbeatTime": now, "lastTransitionTime": now}),
    };
    Some(json!({"status": {"conditions": [condition]}}))
}
