//! Status of a Node: what its member reports, and whether it is alive.
//!
//! Heartbeats are not written: they are in the Node's Lease, which comes from membership. A condition's heartbeat time
//! is that of its last change.

use engenho_apimachinery::quantity::canonical;
use engenho_controller_runtime::{NodeFacts, NodeReport, times};
use serde_json::{Map, Value, json};

/// What `nodeInfo` says in place of a runtime's version.
const NO_RUNTIME: &str = "none://";

/// Brings the status in line.
pub(super) fn merge(node: &mut Value, facts: &NodeFacts, now_unix_ms: u64) {
    if !node["status"].is_object() {
        node["status"] = Value::Object(Map::new());
    }
    let status = &mut node["status"];
    if let Some(report) = &facts.report {
        addresses(status, report, &facts.name);
        resources(status, report);
        node_info(status, report);
        if let Some(agent) = report.agent.as_ref().filter(|agent| agent.port > 0) {
            status["daemonEndpoints"]["kubeletEndpoint"]["Port"] = agent.port.into();
        }
    }
    let mut conditions = status["conditions"].as_array().cloned().unwrap_or_default();
    // What was last reported holds until there is a newer report.
    let is_told = facts.report.is_some() || !facts.is_alive;
    for wanted in wanted_conditions(facts) {
        let is_known = conditions
            .iter()
            .any(|c| c["type"] == wanted.name && c["status"] != "Unknown");
        if is_told || !is_known {
            condition(&mut conditions, &wanted, facts, now_unix_ms);
        }
    }
    status["conditions"] = conditions.into();
}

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
    status["addresses"] = list.into();
}

/// Extended resources, which others write there, stay.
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
    // An agent knows itself what it keeps from pods.
    let fields: &[&str] = match report.agent {
        None => &["capacity", "allocatable"],
        Some(_) => &["capacity"],
    };
    for field in fields {
        for (resource, amount, quantity) in &known {
            if *amount > 0 {
                // As the server keeps it: what differs only in its form would be written again and again.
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

/// All fields are required, so that what isn't known is empty.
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

/// A condition as it should be.
struct Wanted {
    name: &'static str,
    status: &'static str,
    reason: &'static str,
    message: String,
}

/// Condition, reason and message while resources are short, and while they are not.
type Shortage = (&'static str, [&'static str; 2], [&'static str; 2]);

/// What the agents of nodes report, in the words of upstream's.
const SHORTAGES: [Shortage; 3] = [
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

/// The conditions that a live member's agent reports, those of a live member without one, or those that upstream's node
/// lifecycle gives a silent one.
fn wanted_conditions(facts: &NodeFacts) -> [Wanted; 4] {
    let wanted = |name, status, [reason, message]: [&'static str; 2]| Wanted {
        name,
        status,
        reason,
        message: message.to_owned(),
    };
    if !facts.is_alive {
        let silent = ["NodeStatusUnknown", "The member is no longer heard of in the cluster."];
        return ["MemoryPressure", "DiskPressure", "PIDPressure", "Ready"].map(|name| wanted(name, "Unknown", silent));
    }
    let Some(agent) = facts.report.as_ref().and_then(|report| report.agent.as_ref()) else {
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
                ["NoPIDPressure", "the member reports no shortage of process ids"],
            ),
            wanted("Ready", "True", ["MemberAlive", "the member is alive"]),
        ];
    };
    let [memory, disk, pids] = SHORTAGES;
    let shortage = |(name, short, enough): Shortage, is_short: bool| match is_short {
        true => wanted(name, "True", short),
        false => wanted(name, "False", enough),
    };
    let ready = match &agent.not_ready {
        None => wanted("Ready", "True", ["KubeletReady", "kubelet is posting ready status"]),
        Some(reason) => Wanted {
            name: "Ready",
            status: "False",
            reason: "KubeletNotReady",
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

fn condition(conditions: &mut Vec<Value>, wanted: &Wanted, facts: &NodeFacts, now_unix_ms: u64) {
    let at = conditions.iter().position(|c| c["type"] == wanted.name);
    let old = at.map(|at| &conditions[at]);
    let same = |field: &str, value: &str| old.is_some_and(|old| old[field] == value);
    if same("status", wanted.status) && same("reason", wanted.reason) && same("message", &wanted.message) {
        return;
    }
    // From and to `Unknown` it follows the member's life, otherwise what its agent says.
    let is_of_life = wanted.status == "Unknown" || old.is_none_or(|old| old["status"] == "Unknown");
    let since = match old.filter(|_| same("status", wanted.status)) {
        Some(old) => old["lastTransitionTime"].as_str().unwrap_or_default().to_owned(),
        None => times::text(match facts.liveness_since_unix_ms {
            since if since > 0 && is_of_life => since.min(now_unix_ms),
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
