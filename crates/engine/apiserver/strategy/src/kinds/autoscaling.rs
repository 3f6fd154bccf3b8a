//! HorizontalPodAutoscalers. `autoscaling/v1` carries parts of spec and status in annotations.

use engenho_patch::meta;
use serde_json::{Value, json};

use crate::gate::Gate;
use crate::json;
use crate::kind::{Kind, Status, Subresource};

const SPEC_ANNOTATIONS: [&str; 2] = [
    "autoscaling.alpha.kubernetes.io/metrics",
    "autoscaling.alpha.kubernetes.io/behavior",
];
const STATUS_ANNOTATIONS: [&str; 2] = [
    "autoscaling.alpha.kubernetes.io/current-metrics",
    "autoscaling.alpha.kubernetes.io/conditions",
];

pub(super) const V2: Kind = Kind {
    status: Status::Reset(|| json!({"desiredReplicas": 0, "currentMetrics": null})),
    // HPAConfigurableTolerance.
    gates: &[Gate(&["spec.behavior.scaleUp|scaleDown.tolerance"])],
    ..Kind::WITH_STATUS
};

pub(super) const V1: Kind = Kind {
    status: Status::Reset(|| json!({"currentReplicas": 0, "desiredReplicas": 0})),
    on_create: Some(|autoscaler, _| {
        restore_annotations(autoscaler, &Value::Null, &STATUS_ANNOTATIONS);
        Vec::new()
    }),
    on_update: Some(|new, old, _| restore_annotations(new, old, &STATUS_ANNOTATIONS)),
    subresources: &[Subresource {
        on_update: Some(|new, old, _| restore_annotations(new, old, &SPEC_ANNOTATIONS)),
        ..Subresource::STATUS
    }],
    ..Kind::DEFAULT
};

fn restore_annotations(new: &mut Value, old: &Value, keys: &[&str]) {
    let mut annotations = meta::annotations(new).cloned().unwrap_or_default();
    for key in keys {
        match meta::annotation(old, key) {
            Some(value) => annotations.insert((*key).to_owned(), value.into()),
            None => annotations.remove(*key),
        };
    }
    if annotations.is_empty() {
        json::remove(new, "metadata.annotations");
    } else {
        json::set(new, "metadata.annotations", annotations);
    }
}
