//! Node taints: condition taints as in upstream's node lifecycle controller, the taint of a member without a container
//! runtime, and taints from the member's configuration.
//!
//! A configured taint is added once, because network plugins, CSI drivers and cloud controllers remove their startup
//! taints when they are ready. The Node's annotation tells a taint that was removed from one that is new.

use engenho_controller_runtime::{MemberInfo, times};
use serde_json::{Map, Value, json};

use super::faults::{Faults, NETWORK_UNAVAILABLE, is_plugin_down, shows_fault};
use super::metadata::{MEMBER, OWNED_TAINTS, annotate, owned, remember};

/// Key of the taint on a Node that cannot run pods, and of the annotation that explains the taint.
const NO_RUNTIME: &str = "engenho.io/no-runtime";
const NO_RUNTIME_VALUE: &str = "member-runs-no-pods";
const NO_RUNTIME_TEXT: &str =
    "This member has no pod runtime: pods that are scheduled here would never start, so none should be.";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
pub(super) const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
const MEMORY_PRESSURE: &str = "node.kubernetes.io/memory-pressure";
const DISK_PRESSURE: &str = "node.kubernetes.io/disk-pressure";
const PID_PRESSURE: &str = "node.kubernetes.io/pid-pressure";
const NO_SCHEDULE: &str = "NoSchedule";
const NO_EXECUTE: &str = "NoExecute";

/// Key, value, effect, and whether `timeAdded` is set.
struct Taint<'a>(&'a str, &'a str, &'a str, bool);

/// Keys and effects of the taints that follow a Node's conditions and `spec.unschedulable`.
const CONDITION_TAINTS: [(&str, &str); 8] = [
    (NOT_READY, NO_SCHEDULE),
    (NOT_READY, NO_EXECUTE),
    (UNREACHABLE, NO_SCHEDULE),
    (UNREACHABLE, NO_EXECUTE),
    (UNSCHEDULABLE, NO_SCHEDULE),
    (MEMORY_PRESSURE, NO_SCHEDULE),
    (DISK_PRESSURE, NO_SCHEDULE),
    (PID_PRESSURE, NO_SCHEDULE),
];

fn condition<'a>(node: &'a Value, name: &str) -> Option<&'a str> {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.find(|c| c["type"] == name)?["status"].as_str()
}

/// Returns the [`CONDITION_TAINTS`] that the Node should have. `evicts` tells whether pods must leave it while it is
/// not ready.
fn of_conditions(node: &Value, is_reachable: bool, evicts: bool) -> Vec<Taint<'static>> {
    let is_not_ready = is_reachable && condition(node, "Ready") == Some("False");
    let is = |name: &str| condition(node, name) == Some("True");
    let all = [
        (!is_reachable, UNREACHABLE, NO_SCHEDULE),
        (!is_reachable, UNREACHABLE, NO_EXECUTE),
        (is_not_ready, NOT_READY, NO_SCHEDULE),
        (is_not_ready && evicts, NOT_READY, NO_EXECUTE),
        (is("MemoryPressure"), MEMORY_PRESSURE, NO_SCHEDULE),
        (is("DiskPressure"), DISK_PRESSURE, NO_SCHEDULE),
        (is("PIDPressure"), PID_PRESSURE, NO_SCHEDULE),
        (node["spec"]["unschedulable"] == true, UNSCHEDULABLE, NO_SCHEDULE),
    ];
    let wanted = all.into_iter().filter(|(is_wanted, ..)| *is_wanted);
    wanted.map(|(_, key, effect)| Taint(key, "", effect, true)).collect()
}

fn condition_taints() -> Vec<(String, String)> {
    let all = CONDITION_TAINTS.map(|(key, effect)| (key.to_owned(), effect.to_owned()));
    all.into()
}

/// Returns the new taints of a Node that is no member's, or `None` if they are up to date. A Node that has never
/// reported `Ready` keeps the taint that admission gave it.
pub(super) fn of_external(node: &Value, now_unix_ms: u64) -> Option<Vec<Value>> {
    let mut wanted = of_conditions(node, condition(node, "Ready")? != "Unknown", true);
    if condition(node, "NetworkUnavailable") == Some("True") {
        wanted.push(Taint(NETWORK_UNAVAILABLE, "", NO_SCHEDULE, true));
    }
    let mut remove = condition_taints();
    remove.push((NETWORK_UNAVAILABLE.to_owned(), NO_SCHEDULE.to_owned()));
    let before = node["spec"]["taints"].as_array().map(Vec::as_slice).unwrap_or_default();
    Some(merged(before, &wanted, &remove, now_unix_ms)).filter(|after| after != before)
}

/// Updates the taints that the controller manages. Call it after the Node's conditions are updated, and before its
/// labels are.
pub(super) fn merge(node: &mut Value, member_info: &MemberInfo, faults: &Faults, now_unix_ms: u64) {
    // Running pods may still serve after a fault of the disk or the runtime.
    let kubelet = member_info.report.as_ref().and_then(|report| report.agent.as_ref());
    let has_kubelet_failed = kubelet.is_some_and(|kubelet| kubelet.not_ready.is_some() && !kubelet.is_starting);
    let evicts = has_kubelet_failed || !shows_fault(&node["status"]);
    let mut wanted = of_conditions(node, member_info.is_alive, evicts);
    let mut remove = condition_taints();
    if let Some(report) = &member_info.report {
        let runs_nothing = report.versions.runtime.is_none();
        if runs_nothing {
            wanted.push(Taint(NO_RUNTIME, NO_RUNTIME_VALUE, NO_SCHEDULE, false));
        }
        remove.push((NO_RUNTIME.to_owned(), NO_SCHEDULE.to_owned()));
        // The network taint is recorded like a configured one, so that a leader of an older release removes it.
        let mut own = Vec::new();
        if wants_network_taint(node, faults) {
            wanted.push(Taint(NETWORK_UNAVAILABLE, "", NO_SCHEDULE, true));
            own.push(format!("{NETWORK_UNAVAILABLE}:{NO_SCHEDULE}"));
        }
        let recorded = owned(node, OWNED_TAINTS);
        // A machine that joins under the name of an earlier member registers anew.
        let is_registered = node["metadata"]["labels"][MEMBER] == member_info.member_id.short();
        for taint in &report.taints {
            let id = format!("{}:{}", taint.key, taint.effect);
            let is_taken = wanted.iter().any(|w| w.0 == taint.key && w.2 == taint.effect);
            if !is_taken && !own.contains(&id) {
                let was_removed = is_registered && recorded.contains(&id) && !has(node, &taint.key, &taint.effect);
                if !was_removed {
                    wanted.push(Taint(&taint.key, &taint.value, &taint.effect, false));
                }
                own.push(id);
            }
        }
        remove.extend(recorded.iter().filter_map(|id| {
            let (key, effect) = id.rsplit_once(':')?;
            Some((key.to_owned(), effect.to_owned()))
        }));
        remember(node, OWNED_TAINTS, own);
        annotate(node, NO_RUNTIME, runs_nothing.then_some(NO_RUNTIME_TEXT));
    }
    let before = node["spec"]["taints"].as_array().cloned().unwrap_or_default();
    let after = merged(&before, &wanted, &remove, now_unix_ms);
    if after == before {
        return;
    }
    if after.is_empty() {
        if let Some(spec) = node["spec"].as_object_mut() {
            spec.remove("taints");
        }
    } else {
        node["spec"]["taints"] = after.into();
    }
}

/// Returns whether the Node should have the controller's network taint. Another writer's taint is not taken over.
fn wants_network_taint(node: &Value, faults: &Faults) -> bool {
    let is_owned = owned(node, OWNED_TAINTS).contains(&format!("{NETWORK_UNAVAILABLE}:{NO_SCHEDULE}"));
    let may_set = is_owned || !has(node, NETWORK_UNAVAILABLE, NO_SCHEDULE);
    match faults.network {
        _ if is_plugin_down(&node["status"]) => may_set,
        Some(_) => faults.has_alternative && may_set,
        None => faults.is_unknown && is_owned,
    }
}

fn has(node: &Value, key: &str, effect: &str) -> bool {
    let mut taints = node["spec"]["taints"].as_array().into_iter().flatten();
    taints.any(|taint| taint["key"] == key && taint["effect"] == effect)
}

/// Merges the desired taints into the list. Existing taints keep their position, and unchanged ones keep their
/// `timeAdded`.
fn merged(before: &[Value], wanted: &[Taint<'_>], remove: &[(String, String)], now_unix_ms: u64) -> Vec<Value> {
    let is = |taint: &Value, key: &str, effect: &str| taint["key"] == key && taint["effect"] == effect;
    let mut after = Vec::with_capacity(before.len() + wanted.len());
    for taint in before {
        if let Some(want) = wanted.iter().find(|w| is(taint, w.0, w.2)) {
            let same = taint["value"].as_str().unwrap_or_default() == want.1;
            after.push(if same { taint.clone() } else { object(want, now_unix_ms) });
        } else if !remove.iter().any(|(key, effect)| is(taint, key, effect)) {
            after.push(taint.clone());
        }
    }
    for want in wanted {
        if !before.iter().any(|taint| is(taint, want.0, want.2)) {
            after.push(object(want, now_unix_ms));
        }
    }
    after
}

fn object(taint: &Taint<'_>, now_unix_ms: u64) -> Value {
    let Taint(key, value, effect, since) = taint;
    let mut object = Map::from_iter([("key".to_owned(), json!(key)), ("effect".to_owned(), json!(effect))]);
    if !value.is_empty() {
        object.insert("value".into(), json!(value));
    }
    if *since {
        object.insert("timeAdded".into(), times::text(now_unix_ms).into());
    }
    object.into()
}
