//! The volumes that a drain waits for, and the pod that stands for them.

use engenho_volume_api::{ALLOW_RESTART, Volume};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};

use crate::install::NAMESPACE;

/// Label of the guard pods.
const GUARD_LABEL: &str = "storage.engenho.io/last-copy";
/// Values of that label: for a known last copy, and for a node that was just cordoned.
pub(super) const KNOWN: &str = "true";
pub(super) const CORDON: &str = "cordon";
/// Time after a cordon in which the loss of a copy before it shows. A Node is NotReady after 10 s by default.
const SETTLING_MS: u64 = 15_000;
/// Maximum number of claims that a message names.
const NAMED_MAX: usize = 5;

/// Returns whether a Node is ready and not cordoned, as it is for a drain; `None` if its readiness is unknown.
pub(super) fn readiness(node: &Node) -> Option<bool> {
    let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    match conditions.find(|condition| condition.type_ == "Ready")?.status.as_str() {
        "True" => Some(!is_cordoned),
        "False" => Some(false),
        _ => None,
    }
}

/// Returns whether a drain of `node` waits for a volume. It does not if the node is down already.
///
/// The controller and every API server must agree on this, so it rests on stored objects and not on gossip.
pub(super) fn is_awaited(volume: &Volume, node: &str, readiness: impl Fn(&str) -> Option<bool>) -> bool {
    volume.awaits_second_copy(node, |other| readiness(other) == Some(true)) && readiness(node).is_some()
}

pub(super) fn guard_name(node: &str) -> String {
    format!("last-copy-{node}")
}

pub(super) fn is_guard(pod: &Pod) -> bool {
    let labels = pod.metadata.labels.as_ref();
    pod.metadata.namespace.as_deref() == Some(NAMESPACE) && labels.is_some_and(|all| all.contains_key(GUARD_LABEL))
}

/// Returns the time for which the guard of a cordon stays, whatever is known of the other copies.
pub(super) fn settling_ms(guard: &Pod, now_ms: u64) -> Option<u64> {
    let created_ms = guard.metadata.creation_timestamp.as_ref()?.0.as_millisecond();
    let is_of_cordon = guard.metadata.labels.as_ref()?.get(GUARD_LABEL)? == CORDON;
    // A clock that is behind must not prolong the wait without bound.
    let left_ms = SETTLING_MS.saturating_sub(now_ms.abs_diff(created_ms.unsigned_abs()));
    (is_of_cordon && left_ms > 0).then_some(left_ms)
}

/// Returns the status of a guard.
pub(super) fn finished() -> Value {
    let message = "This pod never runs. It makes kubectl drain wait while its node may have the last good copy of a \
                   volume; see `engenho volume status`";
    json!({"phase": "Succeeded", "message": message})
}

pub(super) fn binding(node: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Binding",
        "metadata": {"name": guard_name(node)}, "target": {"kind": "Node", "name": node},
    })
}

/// Builds the guard pod of a node. No scheduler takes it, and it meets the Pod Security level `restricted`.
pub(super) fn guard(node: &str, cause: &str) -> Value {
    json!({
        "metadata": {"name": guard_name(node), "namespace": NAMESPACE, "labels": {GUARD_LABEL: cause}},
        "spec": {
            "schedulerName": "none",
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "terminationGracePeriodSeconds": 0,
            "tolerations": [{"operator": "Exists"}],
            "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{
                "name": "never-started",
                "image": "localhost/engenho/never-started:0",
                "imagePullPolicy": "Never",
                "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
            }],
        },
    })
}

/// Lists volumes by their claims.
fn titles(volumes: &[Volume]) -> String {
    let title = |volume: &Volume| match &volume.spec.claim {
        Some(claim) => format!("{}/{}", claim.namespace, claim.name),
        None => volume.name().to_owned(),
    };
    let named = Vec::from_iter(volumes.iter().take(NAMED_MAX).map(title)).join(", ");
    match volumes.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Returns the reason for refusing an eviction.
pub(super) fn refusal(node: &str, awaited: &[Volume]) -> String {
    format!(
        "node {node} has the last good copy of {}; wait until `engenho volume status` shows a copy in sync on a node \
         that is not cordoned, or annotate the Volume with {ALLOW_RESTART}=true",
        titles(awaited)
    )
}

/// Returns the warning about the last copies on a cordoned node that a drain may not wait for.
pub(super) fn warning(node: &str, exposed: &[Volume]) -> String {
    format!(
        "node {node} has the only good copy of {}, which a drain may not wait for; that data is unavailable while the \
         machine is down",
        titles(exposed)
    )
}
