//! Defaults of HorizontalPodAutoscalers, for `autoscaling/v1` and `autoscaling/v2`.

use serde_json::{Value, json};

use crate::fields::{Fields, is_missing, object, object_or_insert, set_if_empty_or_missing, set_if_missing, text};

/// Default target CPU utilization, in percent of the request.
const CPU_UTILIZATION: i64 = 80;
/// The annotation in which v1 stores the metrics that it has no fields for.
const METRICS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/metrics";

/// Applies the v1 defaults. The target is CPU utilization unless the annotation lists other metrics.
pub(crate) fn v1(autoscaler: &mut Fields) {
    let annotated = object(autoscaler, "metadata")
        .and_then(|meta| object(meta, "annotations"))
        .is_some_and(|annotations| is_list(text(annotations, METRICS_ANNOTATION)));
    if let Some(spec) = object_or_insert(autoscaler, "spec") {
        set_if_missing(spec, "minReplicas", 1);
        if !annotated {
            set_if_missing(spec, "targetCPUUtilizationPercentage", CPU_UTILIZATION);
        }
    }
}

/// Returns true if `text` is a non-empty JSON array.
fn is_list(text: &str) -> bool {
    serde_json::from_str::<Vec<Value>>(text).is_ok_and(|list| !list.is_empty())
}

/// Applies the v2 defaults.
pub(crate) fn v2(autoscaler: &mut Fields) {
    let Some(spec) = object_or_insert(autoscaler, "spec") else {
        return;
    };
    set_if_missing(spec, "minReplicas", 1);
    let target = json!({"type": "Utilization", "averageUtilization": CPU_UTILIZATION});
    let metric = json!({"type": "Resource", "resource": {"name": "cpu", "target": target}});
    set_if_empty_or_missing(spec, "metrics", vec![metric]);
    let Some(behavior) = object(spec, "behavior") else {
        return;
    };
    if let Some(up) = object_or_insert(behavior, "scaleUp") {
        set_if_missing(up, "stabilizationWindowSeconds", 0);
        rules(up, json!([policy("Pods", 4), policy("Percent", 100)]));
    }
    // The scale-down stabilization window stays unset, so that the controller's default applies.
    if let Some(down) = object_or_insert(behavior, "scaleDown") {
        rules(down, json!([policy("Percent", 100)]));
    }
}

fn rules(rules: &mut Fields, policies: Value) {
    set_if_missing(rules, "selectPolicy", "Max");
    if is_missing(rules, "policies") {
        rules.insert("policies".to_owned(), policies);
    }
}

fn policy(kind: &str, value: i64) -> Value {
    json!({"type": kind, "value": value, "periodSeconds": 15})
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::{Value, json};

    fn applied(version: &str, mut object: Value) -> Value {
        V1_34.apply("autoscaling", version, "horizontalpodautoscalers", &mut object);
        object
    }

    #[test]
    fn v1_defaults_to_cpu_target_unless_annotated() {
        let object = applied("v1", json!({"spec": {"maxReplicas": 2}}));
        let expected = json!({"maxReplicas": 2, "minReplicas": 1, "targetCPUUtilizationPercentage": 80});
        assert_eq!(object["spec"], expected);
        let annotations = json!({"autoscaling.alpha.kubernetes.io/metrics": "[{}]"});
        let object = applied("v1", json!({"metadata": {"annotations": annotations}}));
        assert_eq!(object["spec"], json!({"minReplicas": 1}));
    }

    #[test]
    fn v2_defaults_to_cpu_metric() {
        let object = applied("v2", json!({"spec": {"minReplicas": 0}}));
        let target = json!({"type": "Utilization", "averageUtilization": 80});
        let metrics = json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]);
        assert_eq!(object["spec"], json!({"minReplicas": 0, "metrics": metrics}));
    }

    #[test]
    fn partial_behavior_is_completed() {
        let object = applied(
            "v2",
            json!({"spec": {"behavior": {"scaleUp": {"selectPolicy": "Disabled"}}}}),
        );
        let up = json!([
            {"type": "Pods", "value": 4, "periodSeconds": 15}, {"type": "Percent", "value": 100, "periodSeconds": 15},
        ]);
        let expected = json!({
            "scaleUp": {"selectPolicy": "Disabled", "stabilizationWindowSeconds": 0, "policies": up},
            "scaleDown": {"selectPolicy": "Max", "policies": [{"type": "Percent", "value": 100, "periodSeconds": 15}]},
        });
        assert_eq!(object["spec"]["behavior"], expected);
    }
}
