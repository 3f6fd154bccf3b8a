//! Node status: addresses, capacity, `nodeInfo` and conditions, from the member's report and liveness.
//!
//! Heartbeats are not written here. They are in the Node's Lease, which is derived from membership. A condition's
//! `lastHeartbeatTime` is the time of its last change.

use engenho_apimachinery::quantity::canonical;
use engenho_controller_runtime::{MemberInfo, NodeReport, times};
use engenho_features::{Feature, Features, declared};
use foundation::ordered::Order;
use revoada_core::health::Finding;
use serde_json::{Map, Value, json};

use super::faults::{Faults, cause_of, shows_fault};

/// `containerRuntimeVersion` of a member without a container runtime.
const NO_RUNTIME: &str = "none://";
/// Reason of the true `Ready` condition of a member with a kubelet.
const KUBELET_READY: &str = "KubeletReady";
/// Reason of a false `Ready` condition.
const KUBELET_NOT_READY: &str = "KubeletNotReady";
/// Type of the condition that a network fault sets.
const NETWORK_UNAVAILABLE: &str = "NetworkUnavailable";

/// Updates the status fields that the controller manages.
pub(super) fn merge(node: &mut Value, member_info: &MemberInfo, faults: &Faults, features: Features, now_unix_ms: u64) {
    if !node["status"].is_object() {
        node["status"] = Value::Object(Map::new());
    }
    let status = &mut node["status"];
    if features.enabled(Feature::NodeDeclaredFeatures) {
        declared_features(status, features);
    }
    if let Some(report) = &member_info.report {
        addresses(status, report, &member_info.name);
        resources(status, report);
        if member_info.is_alive && faults.not_ready.is_none() && is_restarting(status, report) {
            return;
        }
        node_info(status, report);
        if let Some(agent) = report.agent.as_ref().filter(|agent| agent.port > 0) {
            status["daemonEndpoints"]["kubeletEndpoint"]["Port"] = agent.port.into();
        }
    }
    let mut conditions = status["conditions"].as_array().cloned().unwrap_or_default();
    // The last reported conditions stay until there is a newer report.
    let is_reported = member_info.report.is_some() || !member_info.is_alive;
    let has_node_info = status["nodeInfo"]["kubeletVersion"]
        .as_str()
        .is_some_and(|version| !version.is_empty());
    for mut wanted in wanted_conditions(member_info, !is_reported && !has_node_info) {
        if wanted.name == "Ready" && member_info.is_alive {
            if let Some(finding) = &faults.not_ready {
                wanted = of_finding("Ready", "False", finding);
            } else if faults.is_unknown && shows_fault(status) {
                continue;
            }
        }
        let is_known = conditions
            .iter()
            .any(|c| c["type"] == wanted.name && c["status"] != "Unknown");
        if is_reported || !is_known {
            condition(&mut conditions, &wanted, member_info, now_unix_ms);
        }
    }
    network_condition(&mut conditions, member_info, faults, now_unix_ms);
    status["conditions"] = conditions.into();
}

fn of_finding(name: &'static str, status: &'static str, finding: &Finding) -> DesiredCondition {
    let mut message = format!("the member {}", finding.cause.predicate());
    if finding.is_recovering {
        message = format!("the member is recovering from {}", finding.cause.name());
    } else if !finding.detail.is_empty() {
        message = format!("{message}: {}", finding.detail);
    }
    DesiredCondition {
        name,
        status,
        reason: finding.cause.name(),
        message,
    }
}

/// Sets or removes the `NetworkUnavailable` condition, unless a CNI plugin has written it.
fn network_condition(conditions: &mut Vec<Value>, member_info: &MemberInfo, faults: &Faults, now_unix_ms: u64) {
    let existing = conditions.iter().find(|c| c["type"] == NETWORK_UNAVAILABLE);
    if existing.is_some_and(|existing| cause_of(existing).is_none()) {
        return;
    }
    match &faults.network {
        Some(finding) => {
            let wanted = of_finding(NETWORK_UNAVAILABLE, "True", finding);
            condition(conditions, &wanted, member_info, now_unix_ms);
        }
        None if faults.is_unknown => {}
        None => conditions.retain(|c| c["type"] != NETWORK_UNAVAILABLE),
    }
}

/// Returns whether a kubelet that was ready is starting again without a reboot, so that its pods are still running.
fn is_restarting(status: &Value, report: &NodeReport) -> bool {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    report.agent.as_ref().is_some_and(|agent| agent.is_starting)
        && status["nodeInfo"]["bootID"] == report.machine.boot_id
        && (conditions.any(|c| c["type"] == "Ready" && c["reason"] == KUBELET_READY) || shows_fault(status))
}

/// Updates `declaredFeatures`. They need no report, because every member runs with the cluster's features.
fn declared_features(status: &mut Value, features: Features) {
    let names = declared::of_node(features);
    if !names.is_empty() {
        status["declaredFeatures"] = json!(names);
    } else if let Some(fields) = status.as_object_mut() {
        fields.remove("declaredFeatures");
    }
}

/// Updates the `InternalIP` and `Hostname` addresses, on which the overlay and the kubelet's certificate depend.
/// Addresses of other types belong to other writers, such as a cloud controller.
fn addresses(status: &mut Value, report: &NodeReport, name: &str) {
    if report.internal_addresses.is_empty() {
        return;
    }
    let mut list: Vec<Value> = Vec::new();
    for ip in &report.internal_addresses {
        let address = json!({"type": "InternalIP", "address": ip.to_string()});
        if !list.contains(&address) {
            list.push(address);
        }
    }
    let hostname = if report.hostname.is_empty() {
        name
    } else {
        &report.hostname
    };
    list.push(json!({"type": "Hostname", "address": hostname}));
    let current = status["addresses"].as_array().cloned().unwrap_or_default();
    let (mut own, others): (Vec<_>, Vec<_>) = current
        .into_iter()
        .partition(|address| address["type"] == "InternalIP" || address["type"] == "Hostname");
    // Only the order within a type has a meaning, so another writer's order of the types stays.
    own.order_by_key(|address| address["type"] == "Hostname");
    if own != list {
        list.extend(others);
        status["addresses"] = list.into();
    }
}

/// Updates capacity and allocatable. Extended resources, which others write, are preserved.
fn resources(status: &mut Value, report: &NodeReport) {
    let capacity = &report.capacity;
    let known = [
        ("cpu", capacity.cpu_milli, cpu(capacity.cpu_milli)),
        ("memory", capacity.memory_bytes, bytes(capacity.memory_bytes)),
        ("pods", capacity.pods, capacity.pods.to_string()),
        (
            "ephemeral-storage",
            capacity.ephemeral_bytes,
            bytes(capacity.ephemeral_bytes),
        ),
    ];
    // A kubelet computes allocatable itself.
    let fields: &[&str] = match report.agent {
        None => &["capacity", "allocatable"],
        Some(_) => &["capacity"],
    };
    for field in fields {
        for (resource, amount, quantity) in &known {
            if *amount > 0 {
                // Use the canonical form that the server stores. Another spelling would be rewritten on every
                // reconcile.
                let kept = canonical(quantity).unwrap_or_else(|| quantity.clone());
                status[*field][*resource] = kept.into();
            }
        }
    }
}

fn cpu(milli: u64) -> String {
    if milli.is_multiple_of(1000) {
        (milli / 1000).to_string()
    } else {
        format!("{milli}m")
    }
}

fn bytes(bytes: u64) -> String {
    if bytes.is_multiple_of(1024) {
        format!("{}Ki", bytes / 1024)
    } else {
        bytes.to_string()
    }
}

/// Updates `nodeInfo`. All its fields are required, so unknown values are empty strings.
fn node_info(status: &mut Value, report: &NodeReport) {
    let (machine, versions) = (&report.machine, &report.versions);
    let fields = [
        ("machineID", machine.machine_id.as_str()),
        ("systemUUID", &machine.system_uuid),
        ("bootID", &machine.boot_id),
        ("kernelVersion", &machine.kernel),
        ("osImage", &machine.os_image),
        (
            "containerRuntimeVersion",
            versions.runtime.as_deref().unwrap_or(NO_RUNTIME),
        ),
        ("kubeletVersion", &versions.kubelet),
        ("kubeProxyVersion", ""),
        ("operatingSystem", &machine.os),
        ("architecture", &machine.arch),
    ];
    let info = &mut status["nodeInfo"];
    for (field, value) in fields {
        if !value.is_empty() || !info[field].is_string() {
            info[field] = value.into();
        }
    }
}

/// Desired state of a Node condition.
struct DesiredCondition {
    name: &'static str,
    status: &'static str,
    reason: &'static str,
    message: String,
}

/// Condition type, then reason and message under pressure, then reason and message without pressure.
type PressureCondition = (&'static str, [&'static str; 2], [&'static str; 2]);

/// The kubelet's pressure conditions, with upstream's reasons and messages.
const PRESSURE_CONDITIONS: [PressureCondition; 3] = [
    (
        "MemoryPressure",
        [
            "KubeletHasInsufficientMemory",
            "kubelet has insufficient memory available",
        ],
        ["KubeletHasSufficientMemory", "kubelet has sufficient memory available"],
    ),
    (
        "DiskPressure",
        ["KubeletHasDiskPressure", "kubelet has disk pressure"],
        ["KubeletHasNoDiskPressure", "kubelet has no disk pressure"],
    ),
    (
        "PIDPressure",
        ["KubeletHasInsufficientPID", "kubelet has insufficient PID available"],
        ["KubeletHasSufficientPID", "kubelet has sufficient PID available"],
    ),
];

/// Returns the conditions of a member: from its kubelet, defaults if it has no kubelet, or `Unknown` if it is
/// unreachable, as upstream's node lifecycle controller sets them.
///
/// A member `is_joining` from its admission until its first report, which says whether it has a kubelet.
fn wanted_conditions(member_info: &MemberInfo, is_joining: bool) -> [DesiredCondition; 4] {
    let wanted = |name, status, [reason, message]: [&'static str; 2]| DesiredCondition {
        name,
        status,
        reason,
        message: message.to_owned(),
    };
    if !member_info.is_alive {
        let silent = ["NodeStatusUnknown", "Member stopped sending heartbeats."];
        return ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"].map(|name| wanted(name, "Unknown", silent));
    }
    let Some(agent) = member_info.report.as_ref().and_then(|report| report.agent.as_ref()) else {
        return [
            wanted(
                "MemoryPressure",
                "False",
                ["NoMemoryPressure", "the member reports no memory pressure"],
            ),
            wanted(
                "DiskPressure",
                "False",
                ["NoDiskPressure", "the member reports no disk pressure"],
            ),
            wanted(
                "PIDPressure",
                "False",
                ["NoPIDPressure", "the member reports no PID pressure"],
            ),
            match is_joining {
                true => wanted("Ready", "False", [KUBELET_NOT_READY, "the member has not reported yet"]),
                false => wanted("Ready", "True", ["MemberAlive", "the member is alive"]),
            },
        ];
    };
    let [memory, disk, pids] = PRESSURE_CONDITIONS;
    let shortage = |(name, short, enough): PressureCondition, is_short: bool| match is_short {
        true => wanted(name, "True", short),
        false => wanted(name, "False", enough),
    };
    let ready = match &agent.not_ready {
        None => wanted("Ready", "True", [KUBELET_READY, "kubelet is posting ready status"]),
        Some(reason) => DesiredCondition {
            name: "Ready",
            status: "False",
            reason: KUBELET_NOT_READY,
            message: reason.clone(),
        },
    };
    [
        shortage(memory, agent.memory_pressure),
        shortage(disk, agent.disk_pressure),
        shortage(pids, agent.pid_pressure),
        ready,
    ]
}

fn condition(conditions: &mut Vec<Value>, wanted: &DesiredCondition, member_info: &MemberInfo, now_unix_ms: u64) {
    let at = conditions.iter().position(|c| c["type"] == wanted.name);
    let old = at.map(|at| &conditions[at]);
    let same = |field: &str, value: &str| old.is_some_and(|old| old[field] == value);
    if same("status", wanted.status) && same("reason", wanted.reason) && same("message", &wanted.message) {
        return;
    }
    // A transition from or to `Unknown` is dated by the liveness change; any other by the current time.
    let was_unknown = old.map_or(wanted.name != NETWORK_UNAVAILABLE, |old| old["status"] == "Unknown");
    let follows_liveness = wanted.status == "Unknown" || was_unknown;
    let since = match old.filter(|_| same("status", wanted.status)) {
        Some(old) => old["lastTransitionTime"].as_str().unwrap_or_default().to_owned(),
        None => times::text(match member_info.liveness_since_unix_ms {
            since if since > 0 && follows_liveness => since.min(now_unix_ms),
            _ => now_unix_ms,
        }),
    };
    let new = json!({
        "type": wanted.name,
        "status": wanted.status,
        "lastHeartbeatTime": times::text(now_unix_ms),
        "lastTransitionTime": since,
        "reason": wanted.reason,
        "message": wanted.message,
    });
    match at {
        Some(at) => conditions[at] = new,
        None => conditions.push(new),
    }
}
