//! Strategy of pods and their subresources `status`, `ephemeralcontainers` and `resize`.

mod apparmor;
mod disabled;
mod label_keys;
mod qos;

use engenho_apimachinery::json::{int, items, text};
use engenho_features::{Feature, Features};
use serde_json::{Value, json};

pub(crate) use self::disabled::drop_disabled_fields;
use crate::generation::Generation;
use crate::kind::{Deletion, Kind, Status, Subresource};
use crate::selectable::Selectable;
use crate::{Request, json};

/// The lists of containers that can be resized, and the fields of a container that `/resize` changes.
const RESIZABLE_LISTS: &[&str] = &["containers", "initContainers"];
const RESIZABLE_FIELDS: &[&str] = &["resources", "resizePolicy"];

const STATUS: Subresource = Subresource {
    keeps: &["spec", "metadata.deletionTimestamp", "metadata.ownerReferences"],
    on_update: Some(keep_omitted_status),
    reset_fields: &["spec", "metadata.deletionTimestamp", "metadata.ownerReferences"],
    ..Subresource::STATUS
};
const EPHEMERAL_CONTAINERS: Subresource = Subresource {
    name: "ephemeralcontainers",
    keeps: &["status"],
    keeps_metadata: true,
    on_update: Some(keep_all_but_ephemeral_containers),
    advances_generation: true,
    // As in kube-apiserver, which does not use the filter of its strategy here or for /resize.
    reset_fields: &[],
};
const RESIZE: Subresource = Subresource {
    name: "resize",
    keeps: &["status"],
    keeps_metadata: true,
    on_update: Some(keep_all_but_resources),
    advances_generation: true,
    reset_fields: &[],
};

pub(super) const POD: Kind = Kind {
    variant: Some(|features| {
        let is_enabled = features.enabled(Feature::InPlacePodLevelResourcesVerticalScaling);
        is_enabled.then_some(match features.enabled(Feature::PodLevelResourcesFixDefaulting) {
            true => &WITH_DEFAULTED_RESIZE,
            false => &WITH_POD_LEVEL_RESIZE,
        })
    }),
    ..BASE
};

const WITH_POD_LEVEL_RESIZE: Kind = Kind {
    subresources: &[
        STATUS,
        EPHEMERAL_CONTAINERS,
        Subresource {
            on_update: Some(keep_all_but_any_resources),
            ..RESIZE
        },
    ],
    ..BASE
};

const WITH_DEFAULTED_RESIZE: Kind = Kind {
    subresources: &[
        STATUS,
        EPHEMERAL_CONTAINERS,
        Subresource {
            on_update: Some(|new, old, request| {
                keep_all_but_any_resources(new, old, request);
                keep_omitted_resources(new, old);
                engenho_defaults::pod_level_resources(new);
            }),
            ..RESIZE
        },
    ],
    ..BASE
};

const BASE: Kind = Kind {
    // `prepare_for_create` replaces the status.
    status: Status::WritableOnCreate,
    generation: Generation::SPEC,
    pod_spec: Some("spec"),
    gates: disabled::STATUS_GATES,
    on_write: Some(complete_resources),
    on_create: Some(prepare_for_create),
    subresources: &[STATUS, EPHEMERAL_CONTAINERS, RESIZE],
    selectable: Selectable {
        aliases: &[("spec.host", "spec.nodeName")],
        ..Selectable::of(&[
            "metadata.namespace",
            "spec.nodeName",
            "spec.restartPolicy",
            "spec.schedulerName",
            "spec.serviceAccountName",
            "spec.hostNetwork",
            "status.phase",
            "status.podIP",
            "status.podIPs",
            "status.nominatedNodeName",
        ])
    },
    deletion: Deletion {
        grace_period: Some(grace_period),
        ..Deletion::DEFAULT
    },
    ..Kind::DEFAULT
};

/// Completes the pod-level resources, and gives a new pod its QoS class. As upstream, one that the client sent is kept.
fn complete_resources(new: &mut Value, old: &Value, features: Features) {
    if features.enabled(Feature::PodLevelResourcesFixDefaulting) {
        if old.is_null() {
            engenho_defaults::pod_level_resources(new);
        } else if keep_omitted_resources(new, old) {
            Generation::SPEC.advance(new, old);
        }
    }
    if old.is_null() && text(&new["status"]["qosClass"]).is_empty() {
        let status = json!({"qosClass": qos::class(&new["spec"], features)});
        json::set(new, "status", status);
    }
}

/// Keeps the pod-level resources that a client leaves out, perhaps because it predates them. Returns whether it did.
fn keep_omitted_resources(new: &mut Value, old: &Value) -> bool {
    let is_omitted = new["spec"]["resources"].is_null() && !old["spec"]["resources"].is_null();
    if is_omitted {
        json::restore(new, old, "spec.resources");
    }
    is_omitted
}

fn prepare_for_create(pod: &mut Value, request: &Request<'_>) -> Vec<String> {
    let status = json!({"phase": "Pending", "qosClass": pod["status"]["qosClass"]});
    json::set(pod, "status", status);
    if json::is_set(&pod["spec"]["schedulingGates"]) {
        let gated = json!({
            "type": "PodScheduled",
            "status": "False",
            "reason": "SchedulingGated",
            "message": "Scheduling is blocked due to non-empty scheduling gates",
            "lastProbeTime": null,
        });
        json::set_condition(pod, gated, request.now);
    }
    label_keys::merge_into_selectors(pod);
    apparmor::copy_annotations_to_fields(pod)
}

/// Keeps the QoS class and observed generations that a client leaves out, perhaps because it predates them.
fn keep_omitted_status(new: &mut Value, old: &Value, _: &Request<'_>) {
    if text(&new["status"]["qosClass"]).is_empty() {
        json::restore(new, old, "status.qosClass");
    }
    if int(&new["status"]["observedGeneration"]) == 0 {
        json::restore(new, old, "status.observedGeneration");
    }
    // Conditions of the same type are paired in order.
    let mut unpaired: Vec<&Value> = items(&old["status"]["conditions"]).iter().collect();
    json::for_each(new, "status.conditions.*", &mut |condition| {
        if let Some(index) = unpaired.iter().position(|old| old["type"] == condition["type"]) {
            let old = unpaired.remove(index);
            if int(&condition["observedGeneration"]) == 0 {
                json::restore(condition, old, "observedGeneration");
            }
        }
    });
}

fn keep_all_but_ephemeral_containers(new: &mut Value, old: &Value, _: &Request<'_>) {
    let sent = new["spec"]["ephemeralContainers"].clone();
    json::restore(new, old, "spec");
    json::put(new, "spec.ephemeralContainers", sent);
}

/// Keeps only the changes to container resources. Containers that were added, removed, renamed or reordered are left as
/// sent, for validation to reject.
fn keep_all_but_resources(new: &mut Value, old: &Value, _: &Request<'_>) {
    let mut spec = old["spec"].clone();
    for list in RESIZABLE_LISTS {
        let (sent, stored) = (items(&new["spec"][list]), items(&old["spec"][list]));
        if sent.len() != stored.len() {
            return;
        }
        if sent.iter().zip(stored).any(|(a, b)| a["name"] != b["name"]) {
            json::set(&mut spec, list, sent.to_vec());
        } else if let Some(Value::Array(containers)) = spec.get_mut(list) {
            for (container, sent) in containers.iter_mut().zip(sent) {
                RESIZABLE_FIELDS
                    .iter()
                    .for_each(|field| json::restore(container, sent, field));
            }
        }
    }
    json::set(new, "spec", spec);
}

/// Like [`keep_all_but_resources`], but the pod-level resources may change too.
fn keep_all_but_any_resources(new: &mut Value, old: &Value, request: &Request<'_>) {
    let sent = new["spec"]["resources"].clone();
    keep_all_but_resources(new, old, request);
    json::put(new, "spec.resources", sent);
}

/// Returns the grace period of a pod deletion. An unscheduled or finished pod is deleted immediately.
fn grace_period(pod: &Value, requested: Option<i64>) -> i64 {
    if text(&pod["spec"]["nodeName"]).is_empty() || matches!(text(&pod["status"]["phase"]), "Failed" | "Succeeded") {
        return 0;
    }
    match requested.unwrap_or_else(|| int(&pod["spec"]["terminationGracePeriodSeconds"])) {
        ..0 => 1,
        seconds => seconds,
    }
}
