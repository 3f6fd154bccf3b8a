//! Strategies of HorizontalPodAutoscalers. `autoscaling/v1` carries parts of spec and status in annotations.

use engenho_defaults::Defaulter;
use engenho_features::{Feature, Features};
use engenho_patch::meta;
use serde_json::{Value, json};

use crate::gate::Gate;
use crate::generation::Generation;
use crate::kind::{Kind, Status, Subresource};
use crate::{hpa, json};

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
    gates: &[Gate::new(
        Feature::HPAConfigurableTolerance,
        &["spec.behavior.scaleUp|scaleDown.tolerance"],
    )],
    on_write: Some(|new, old, features| set_generation(new, old, features, |_| {})),
    canonicalize: Some(|autoscaler, _| hpa::drop_annotations(autoscaler)),
    ..Kind::WITH_STATUS
};

pub(super) const V1: Kind = Kind {
    status: Status::Reset(|| json!({"currentReplicas": 0, "desiredReplicas": 0})),
    on_write: Some(|new, old, features| set_generation(new, old, features, hpa::v1_to_v2)),
    on_create: Some(|autoscaler, _| {
        restore_annotations(autoscaler, &Value::Null, &STATUS_ANNOTATIONS);
        Vec::new()
    }),
    on_update: Some(|new, old, _| restore_annotations(new, old, &STATUS_ANNOTATIONS)),
    subresources: &[Subresource {
        on_update: Some(|new, old, _| restore_annotations(new, old, &SPEC_ANNOTATIONS)),
        ..Subresource::STATUS
    }],
    canonicalize: Some(round_trip),
    for_validation: Some(hpa::v1_to_v2),
    ..Kind::DEFAULT
};

/// Tracks changes of the spec in its v2 form, which `to_v2` produces. `old` is null on create.
fn set_generation(new: &mut Value, old: &Value, features: Features, to_v2: fn(&mut Value)) {
    if !features.enabled(Feature::HPAGeneration) {
        return;
    }
    if old.is_null() {
        return Generation::SPEC.start(new);
    }
    let mut converted = [new.clone(), old.clone()];
    converted.iter_mut().for_each(to_v2);
    let [after, before] = &mut converted;
    Generation::SPEC.advance(after, before);
    json::restore(new, after, "metadata.generation");
}

/// Converts a v1 object to the form in which it is read back from storage.
fn round_trip(autoscaler: &mut Value, features: Features) {
    hpa::v1_to_v2(autoscaler);
    hpa::v2_to_v1(autoscaler);
    // The CPU default depends on whether the annotation with other metrics decodes.
    Defaulter::new(features).apply("autoscaling", "v1", "horizontalpodautoscalers", autoscaler);
}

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
