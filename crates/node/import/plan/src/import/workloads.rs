//! Rules for pods and their controllers.

use engenho_apimachinery::json::{at, fields, int, items, text};
use engenho_apimachinery::json_selector::format_labels;
use engenho_apimachinery::pod_grants::{VISIBLE_DEVICES, manages_devices, names_gpus};
use serde_json::Value;

use super::{Plan, host_paths, nodes, storage};
use crate::decision::{Edit, Reason, reason};
use crate::object::*;
use crate::originals::rewrite_immutable;
use crate::software::{self, Software};

const RESTARTED: Reason = reason("pod-restarted", "the pod loses its node and status, and starts again");
const UNBOUND: Reason = reason(
    "pod-finished",
    "the finished pod loses its node, and does not run again",
);
const NOT_READY: Reason = reason("status-reset", "its status no longer counts the source's pods");
const DEALLOCATED: Reason = reason("devices-released", "its devices are allocated again");

pub(crate) fn pod(plan: &Plan, edit: &mut Edit<'_>) {
    if is_finished(edit.object) {
        // Pod garbage collection deletes the pods of a Node that does not exist.
        set_node(edit, None, UNBOUND);
        return;
    }
    let node = text(at(edit.object, "spec.nodeName")).to_owned();
    let successor = plan.target_node(&node).filter(|_| is_pinned(edit.object));
    set_node(edit, successor, RESTARTED);
    edit.remove("spec", "ephemeralContainers", RESTARTED);
    let mut status = serde_json::json!({"phase": "Pending"});
    for field in ["qosClass", "resourceClaimStatuses"] {
        engenho_apimachinery::json::put(&mut status, field, &at(edit.object, "status")[field]);
    }
    edit.put("", "status", status, RESTARTED);
    if !node.is_empty() && is_in("Never OnFailure", text(at(edit.object, "spec.restartPolicy"))) {
        warn_of_rerun(edit);
    }
}

/// Sets or removes a pod's `nodeName`. If its author chose the node, the author's file must still apply.
fn set_node(edit: &mut Edit<'_>, node: Option<&str>, reason: Reason) {
    let is_changed = match is_pinned(edit.object) {
        true => rewrite_immutable(edit.object, "spec.nodeName", node.map_or(Value::Null, Value::from)),
        false => remove(edit.object, "spec", "nodeName"),
    };
    edit.record(is_changed, reason);
}

/// Removes the readiness from a status, which would satisfy `kubectl wait` before any pod runs. Revisions stay.
pub(crate) fn replicas(edit: &mut Edit<'_>) {
    edit.remove("status", "readyReplicas", NOT_READY);
    for field in ["availableReplicas", "numberReady", "numberAvailable"] {
        if int(&at(edit.object, "status")[field]) > 0 {
            edit.put("status", field, 0.into(), NOT_READY);
            edit.remove_items(
                "status",
                "conditions",
                &|condition| condition["type"] == "Available",
                NOT_READY,
            );
        }
    }
}

/// Reports a running pod of a workflow engine or the like, whose owner may not create it again.
pub(crate) fn check_skipped_pod(edit: &mut Edit<'_>) {
    let is_of_operator = controller(edit.object).is_some_and(|owner| text(&owner["apiVersion"]).contains('.'));
    if is_of_operator && at(edit.object, "spec.restartPolicy") == "Never" && !is_finished(edit.object) {
        edit.warn(
            "work-interrupted",
            "an operator's unfinished pod is not copied, so its work fails or starts again",
            "let it finish in the source, and repeat the import before `engenho import finish`",
        );
    }
}

pub(crate) fn job(edit: &mut Edit<'_>) {
    let is_running = at(edit.object, "status.startTime").is_string() && *at(edit.object, "spec.suspend") != true;
    if is_running && !is_finished(edit.object) {
        // Without a start time, the pause does not count against `activeDeadlineSeconds`.
        edit.remove("status", "active ready terminating startTime", NOT_READY);
        warn_of_rerun(edit);
    }
}

fn warn_of_rerun(edit: &mut Edit<'_>) {
    edit.warn(
        "runs-again",
        "work that has not finished starts again from its beginning",
        "let it finish in the source, and repeat the import before `engenho import finish`",
    );
}

pub(crate) fn cron_job(edit: &mut Edit<'_>) {
    if *at(edit.object, "spec.suspend") != true {
        edit.note(
            "missed-run",
            "runs of CronJobs that are due before `engenho import finish` are not made up for",
            "start one that the source has missed with `kubectl create job --from cronjob/NAME`",
        );
    }
}

pub(crate) fn resource_claim(edit: &mut Edit<'_>) {
    edit.remove("status", "*", DEALLOCATED);
    let is_protection = |finalizer: &Value| finalizer == "resource.kubernetes.io/delete-protection";
    edit.remove_items("metadata", "finalizers", &is_protection, DEALLOCATED);
}

/// Reports the needs of a workload's pods that this cluster may not meet.
pub(crate) fn check_pod_spec(plan: &Plan, edit: &mut Edit<'_>) {
    let spec = pod_spec(edit.resource, edit.object);
    if spec.is_null() || is_finished(edit.object) {
        return;
    }
    let spec = &spec.clone();
    check_placement(plan, edit, spec);
    for software in software::of(spec) {
        report_overlap(edit, spec, software);
    }
    check_gpus(edit, spec);
    match text(&spec["runtimeClassName"]) {
        "" | "runc" | "wasi" | "tlisp" | "nvidia" => {}
        class => edit.warn(
            "runtime-class",
            &format!("the embedded runtime may have no handler for the RuntimeClass {class}"),
            "run its nodes with containerd and `--runtime cri:SOCKET`, and create the RuntimeClass if it is skipped",
        ),
    }
    if containers(spec)
        .any(|container| container["imagePullPolicy"] == "Never" || text(&container["image"]).starts_with("localhost/"))
    {
        edit.warn(
            "local-image",
            "images that exist only on the source's nodes are not copied with the objects",
            "run `engenho import images` on each machine that ran the source",
        );
    }
    for volume in items(&spec["volumes"]) {
        storage::check_type(edit, storage::unsupported_type(volume));
    }
    host_paths::check_pod_spec(edit, spec);
}

fn check_gpus(edit: &mut Edit<'_>, spec: &Value) {
    let requests = |container: &Value| {
        let mut limits = fields(&container["resources"]["limits"]);
        limits.any(|(name, _)| name.starts_with("nvidia.com/"))
    };
    let class = text(&spec["runtimeClassName"]);
    if class == "nvidia" || containers(spec).any(requests) {
        edit.note(
            "runtime-class",
            "pods that use NVIDIA GPUs need the NVIDIA Container Toolkit and its CDI spec, but no RuntimeClass",
            "before their members start, install it and run `nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml`",
        );
    }
    let is_unallocated = |container: &Value| {
        names_gpus(software::variable(container, VISIBLE_DEVICES))
            && !requests(container)
            && !manages_devices(spec, container)
    };
    if class.is_empty() && containers(spec).any(is_unallocated) {
        edit.warn(
            "gpu-unallocated",
            &format!(
                "pods that only set {VISIBLE_DEVICES} get no GPU here, although a default NVIDIA runtime gives them one"
            ),
            "request nvidia.com/gpu, or set `runtimeClassName: nvidia` to share GPUs without an allocation",
        );
    }
}

fn check_placement(plan: &Plan, edit: &mut Edit<'_>, spec: &Value) {
    let pinned = match (edit.resource.kind.as_str(), text(&spec["nodeName"])) {
        ("Pod", node) if !is_pinned(edit.object) || plan.target_node(node).is_some() => "",
        (_, node) => node,
    };
    let fits = |node: &Value| (pinned.is_empty() || pinned == name(node)) && nodes::is_selected(spec, node);
    if !plan.nodes.expected.iter().any(fits) && plan.survey.nodes.iter().any(fits) {
        let wanted = match format_labels(&spec["nodeSelector"]) {
            _ if !pinned.is_empty() => format!("the nodeName {pinned}"),
            labels if spec["affinity"]["nodeAffinity"].is_null() => format!("the nodeSelector {labels}"),
            _ => "a node affinity".to_owned(),
        };
        edit.warn(
            "no-matching-node",
            &format!("no Node here matches {wanted}"),
            "change the workload, label a Node with kubectl, or join a member with that `--name`",
        );
        return;
    }
    let admits = |node: &Value| fits(node) && nodes::is_tolerated(spec, node);
    if pinned.is_empty() && !plan.nodes.expected.iter().any(admits) && plan.survey.nodes.iter().any(admits) {
        edit.warn(
            "no-matching-node",
            "every Node here that could run these pods has a taint that they do not tolerate",
            "join the source's other machines, or remove the taint with `kubectl taint`",
        );
    }
}

fn report_overlap(edit: &mut Edit<'_>, spec: &Value, software: Software) {
    let is_only_for_api =
        || !software::is_kube_vip_for_services(spec) && containers(spec).find_map(software::kube_vip_address).is_some();
    match software {
        Software::Calico | Software::PodNetwork => edit.warn(
            "pod-network",
            "your pod network is copied, and conflicts with the built-in one",
            "uninstall it here before `engenho import finish`, or run the members with `--cni /etc/cni/net.d`",
        ),
        Software::KubeVip if !is_only_for_api() => edit.warn(
            "kube-vip",
            "kube-vip is copied, and announces the source's addresses",
            "replace it with `--api-vip` and `--lb-pool`, or run `engenho config set disable load-balancer`",
        ),
        Software::MetricsServer => edit.note(
            "metrics-server",
            "your metrics-server is copied, although its API is built in",
            "uninstall it here, or run `engenho config set disable metrics-api`",
        ),
        _ => {}
    }
}
