//! Node status reporting. The kubelet's health is announced through gossip, and the rest is patched into the Node's
//! status.

use std::time::Duration;

use engenho_apimachinery::quantity::Quantity;
use engenho_apimachinery::quantity::amounts::{self, Amounts};
use engenho_client::Patch;
use engenho_kubelet::{KubeletHandle, NodeStatusReport};
use engenho_member::announce::{KubeletReport, StaticPodReferences};
use engenho_podspec::{NodeSettings, allocatable_changes};
use k8s_openapi::api::core::v1::Node;
use serde_json::{Value, json};

use super::{KubeletDeps, RunningKubelet, condition, node_settings};

/// Interval between refreshes of the image list, and between retries of the status update.
const PERIOD: Duration = Duration::from_secs(3);
/// Delay that batches several changes into one update. A change of readiness ends it.
const SETTLE: Duration = Duration::from_millis(500);
const MANAGER: &str = "kubelet";
const REPORTED: [&str; 4] = ["cpu", "memory", "pods", "ephemeral-storage"];

/// Announces the kubelet's health through gossip.
pub(crate) fn announce(deps: &KubeletDeps, report: KubeletReport) {
    deps.announcer.update(|_, extra| extra.agent = Some(report));
}

/// Reports each change of the kubelet's status. Never returns.
pub(super) async fn report_status(deps: &KubeletDeps, running: &RunningKubelet) {
    let (kubelet, port) = (&running.handle, running.port);
    let (mut facts, mut node) = (kubelet.node_status(), kubelet.node());
    let nodes = running.client.all::<Node>().managed_by(MANAGER);
    let (mut written, mut written_to) = (Value::Null, None);
    let mut is_starting = true;
    loop {
        let now = facts.borrow_and_update().clone();
        is_starting &= now.not_ready.is_some();
        let settings = kubelet.settings();
        announce(deps, report(&now, kubelet, is_starting, port, deps.content.summary()));
        deps.member.report_runtime(runtime_failure(running, &now));
        let (status, own) = (status(&now, &settings), allocatable(&now, &settings));
        let seen = node.borrow_and_update().clone();
        let seen = seen.unwrap_or_default();
        let changes = allocatable_changes(&seen, &own);
        kubelet.set_host_dns(node_settings::host_dns());
        let problems = condition::problems(deps, running);
        if let Some(patch) = condition::patch(&seen, &problems)
            && let Err(error) = nodes.patch_status(&deps.name, Patch::Strategic(&patch)).await
        {
            tracing::debug!(%error, "failed to write the Node's HostProblem condition");
        }
        deps.findings.set("host", problems);
        if status != written || kubelet.node_uid() != written_to || !changes.is_empty() {
            let mut patch = json!({"status": status});
            for (resource, amount) in changes {
                patch["status"]["allocatable"][resource] = amount.map(|amount| amount.to_string()).into();
            }
            match nodes.patch_status(&deps.name, Patch::Merge(&patch)).await {
                Ok(node) => {
                    kubelet.reported_in_use(&now.volumes_in_use);
                    (written, written_to) = (status, node.metadata.uid);
                }
                Err(error) => tracing::debug!(%error, "failed to update the Node status; retrying"),
            }
        }
        let changed = async {
            tokio::select! {
                changed = facts.changed() => changed,
                Ok(()) = node.changed() => Ok(()),
            }
        };
        match tokio::time::timeout(PERIOD, changed).await {
            Ok(Ok(())) => {
                let was_ready = now.not_ready.is_none();
                let readiness_changed = facts.wait_for(|new| new.not_ready.is_none() != was_ready);
                drop(tokio::time::timeout(SETTLE, readiness_changed).await);
            }
            Ok(Err(_)) => return std::future::pending().await,
            Err(_) => {}
        }
    }
}

/// Returns the reason why no container can start. A kubelet that is starting or waits for its network has none.
fn runtime_failure(running: &RunningKubelet, facts: &NodeStatusReport) -> Option<String> {
    match &running.embedded {
        Some(embedded) => embedded.host_fault().map(|fault| fault.cause),
        None => external_runtime_failure(facts.not_ready.as_deref()?).map(str::to_owned),
    }
}

/// Finds the runtime's own fault in the message of the `Ready` condition, which has upstream's wording.
fn external_runtime_failure(not_ready: &str) -> Option<&str> {
    const DOWN: &str = "container runtime is down";
    match not_ready.find("container runtime not ready: ") {
        Some(at) => Some(not_ready[at..].trim_end_matches(']')),
        None => not_ready.contains(DOWN).then_some(DOWN),
    }
}

fn report(
    facts: &NodeStatusReport,
    kubelet: &KubeletHandle,
    starting: bool,
    port: u16,
    images: Vec<(String, u64)>,
) -> KubeletReport {
    KubeletReport {
        not_ready: facts.not_ready.clone(),
        starting,
        memory_pressure: facts.pressure.memory,
        disk_pressure: facts.pressure.disk,
        pid_pressure: facts.pressure.pids,
        runtime: facts.runtime_version.clone(),
        port,
        images,
        kubernetes: Some(kubelet.settings().features.version().minor()),
        static_pod_references: StaticPodReferences::new(kubelet.static_pod_references()),
    }
}

/// Returns the part of the Node status that only the kubelet has. The capacity of the `REPORTED` resources is left out,
/// because it comes from the member's announcement.
fn status(facts: &NodeStatusReport, settings: &NodeSettings) -> Value {
    let mut capacity = settings.capacity.clone();
    capacity.retain(|name, _| !REPORTED.contains(&name.as_str()));
    let mut capacity = json!(amounts::written(&capacity));
    for (resource, count) in &facts.devices {
        capacity[resource] = count.capacity.to_string().into();
    }
    let swap = (settings.swap_bytes > 0).then(|| json!({"capacity": settings.swap_bytes}));
    let mut node_info = json!({"swap": swap});
    if let Some(is_inside) = facts.in_user_namespace {
        node_info["runningInUserNamespace"] = is_inside.into();
    }
    json!({
        "nodeInfo": node_info,
        "capacity": capacity,
        "allocatable": amounts::written(&allocatable(facts, settings)),
        "images": facts.images,
        "volumesInUse": facts.volumes_in_use,
        "runtimeHandlers": facts.runtime_handlers,
        "features": facts.features,
    })
}

/// Returns the allocatable resources of the host and its device plugins.
fn allocatable(facts: &NodeStatusReport, settings: &NodeSettings) -> Amounts {
    let mut all = settings.allocatable.clone();
    for (resource, count) in &facts.devices {
        let count = i64::try_from(count.allocatable).unwrap_or(i64::MAX);
        all.insert(resource.clone(), Quantity::whole(count));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_for_the_network_is_no_runtime_failure() {
        let network = "container runtime network not ready: NetworkReady=false reason:A message:b";
        let runtime = "container runtime not ready: RuntimeReady=false reason:A message:b";
        let down = "container runtime is down";
        for (message, expected) in [
            (network, None),
            ("container runtime status check may not have completed yet", None),
            ("node is shutting down", None),
            (&format!("[{network}, {runtime}]"), Some(runtime)),
            (&format!("[{down}, node is shutting down]"), Some(down)),
        ] {
            assert_eq!(external_runtime_failure(message), expected);
        }
    }
}
