//! Conversion of HorizontalPodAutoscalers between `autoscaling/v1` and the stored `autoscaling/v2`.
//!
//! v1 has a field for CPU utilization only. It carries other metrics, behavior and conditions as JSON in annotations,
//! using v1-specific types. As upstream, an annotation that does not decode is ignored.

use engenho_apimachinery::quote::html_safe;
use engenho_catalog::schema::definitions;
use engenho_features::KubernetesVersion;
use engenho_patch::{meta, prune, round_trip, typecheck};
use serde_json::{Map, Value, json};

const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";

/// A field of a metric source: its name in v1, its path in v2, and whether v1 writes it as `"0"` when it is unset.
type Field = (&'static str, &'static [&'static str], bool);
type Sources = [(&'static str, &'static [Field]); 5];

const NAME: Field = ("name", &["name"], false);
const CONTAINER: Field = ("container", &["container"], false);
const TARGET: Field = ("target", &["describedObject"], false);
const METRIC_NAME: Field = ("metricName", &["metric", "name"], false);
const SELECTOR: Field = ("selector", &["metric", "selector"], false);
const METRIC_SELECTOR: Field = ("metricSelector", &["metric", "selector"], false);

#[rustfmt::skip]
const SPEC: Sources = {
    const UTILIZATION: Field = ("targetAverageUtilization", &["target", "averageUtilization"], false);
    const AVERAGE: Field = ("targetAverageValue", &["target", "averageValue"], false);
    [
        ("object", &[TARGET, METRIC_NAME, SELECTOR, ("targetValue", &["target", "value"], true), ("averageValue", AVERAGE.1, false)]),
        ("pods", &[METRIC_NAME, SELECTOR, (AVERAGE.0, AVERAGE.1, true)]),
        ("resource", &[NAME, UTILIZATION, AVERAGE]),
        ("containerResource", &[NAME, CONTAINER, UTILIZATION, AVERAGE]),
        ("external", &[METRIC_NAME, METRIC_SELECTOR, ("targetValue", &["target", "value"], false), AVERAGE]),
    ]
};

#[rustfmt::skip]
const STATUS: Sources = {
    const UTILIZATION: Field = ("currentAverageUtilization", &["current", "averageUtilization"], false);
    const AVERAGE: Field = ("currentAverageValue", &["current", "averageValue"], true);
    const VALUE: Field = ("currentValue", &["current", "value"], true);
    [
        ("object", &[TARGET, METRIC_NAME, SELECTOR, VALUE, ("averageValue", AVERAGE.1, false)]),
        ("pods", &[METRIC_NAME, SELECTOR, AVERAGE]),
        ("resource", &[NAME, UTILIZATION, AVERAGE]),
        ("containerResource", &[NAME, CONTAINER, UTILIZATION, AVERAGE]),
        ("external", &[METRIC_NAME, METRIC_SELECTOR, VALUE, (AVERAGE.0, AVERAGE.1, false)]),
    ]
};

/// The order in which Go serialises the fields in the annotations. Other fields follow, sorted by name.
#[rustfmt::skip]
const ORDER: [&str; 30] = [
    "type", "status", "lastTransitionTime", "reason", "message", "kind", "name", "apiVersion", "target", "metricName",
    "metricSelector", "targetValue", "currentValue", "targetAverageUtilization", "currentAverageUtilization",
    "targetAverageValue", "currentAverageValue", "selector", "averageValue", "container", "matchLabels",
    "ScaleUp", "ScaleDown", "StabilizationWindowSeconds", "SelectPolicy", "Policies", "Tolerance", "Type", "Value",
    "PeriodSeconds",
];

/// Converts an object from v2 to v1. The caller sets `apiVersion`.
pub fn v2_to_v1(object: &mut Value) {
    drop_annotations(object);
    let (cpu, others): (Vec<_>, Vec<_>) = take_list(object, "spec", "metrics")
        .into_iter()
        .partition(|metric| cpu_utilization(metric, "target").is_some());
    let percent = cpu.first().and_then(|metric| cpu_utilization(metric, "target"));
    set(object, "spec", "targetCPUUtilizationPercentage", percent);
    annotate(
        object,
        METRICS,
        others.iter().map(|metric| metric_to_v1(metric, &SPEC)).collect(),
    );
    if let Some(behavior) = take(object, "spec", "behavior") {
        annotate(object, BEHAVIOR, behavior_to_v1(&behavior));
    }

    let current = take_list(object, "status", "currentMetrics");
    let percent = current
        .iter()
        .rev()
        .find_map(|metric| cpu_utilization(metric, "current"));
    set(object, "status", "currentCPUUtilizationPercentage", percent);
    annotate(
        object,
        CURRENT_METRICS,
        current.iter().map(|metric| metric_to_v1(metric, &STATUS)).collect(),
    );
    let conditions = take_list(object, "status", "conditions");
    annotate(object, CONDITIONS, conditions.into());
    if let Some(status) = object.get_mut("status").and_then(Value::as_object_mut) {
        status.entry("currentReplicas").or_insert(json!(0));
    }
}

/// Converts an object from v1 to v2. The caller sets `apiVersion`.
pub fn v1_to_v2(object: &mut Value) {
    let annotated = |key: &str| serde_json::from_str::<Value>(meta::annotation(object, key)?).ok();
    let metrics = annotated(METRICS).and_then(|list| metrics_to_v2(&list, &SPEC, "MetricSpec"));
    let current = annotated(CURRENT_METRICS).and_then(|list| metrics_to_v2(&list, &STATUS, "MetricStatus"));
    let behavior =
        annotated(BEHAVIOR).and_then(|behavior| decode(uncapitalize(behavior), "HorizontalPodAutoscalerBehavior"));
    let conditions = annotated(CONDITIONS).and_then(|list| {
        let conditions = list.as_array()?.iter().cloned();
        conditions
            .map(|one| decode(one, "HorizontalPodAutoscalerCondition"))
            .collect::<Option<Vec<_>>>()
    });
    drop_annotations(object);

    let mut metrics = metrics.unwrap_or_default();
    metrics.extend(take(object, "spec", "targetCPUUtilizationPercentage").map(|percent| {
        let target = json!({"type": "Utilization", "averageUtilization": percent});
        json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
    }));
    set(object, "spec", "metrics", non_empty(metrics));
    set(
        object,
        "spec",
        "behavior",
        behavior.filter(|behavior| *behavior != json!({})),
    );

    let cpu = take(object, "status", "currentCPUUtilizationPercentage").map(|percent| {
        vec![json!({"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": percent}}})]
    });
    let current = current.or(cpu).and_then(non_empty).unwrap_or_default();
    set(object, "status", "currentMetrics", Some(current));
    set(object, "status", "conditions", conditions.and_then(non_empty));
    if object["status"]["currentReplicas"] == 0 {
        take(object, "status", "currentReplicas");
    }
}

/// Removes the v1 annotations, which are never stored.
pub fn drop_annotations(object: &mut Value) {
    let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) else {
        return;
    };
    if let Some(Value::Object(annotations)) = metadata.get_mut("annotations") {
        annotations.retain(|key, _| ![METRICS, CURRENT_METRICS, CONDITIONS, BEHAVIOR].contains(&key.as_str()));
        if annotations.is_empty() {
            metadata.remove("annotations");
        }
    }
}

fn take(object: &mut Value, part: &str, field: &str) -> Option<Value> {
    object.get_mut(part)?.as_object_mut()?.remove(field)
}

fn take_list(object: &mut Value, part: &str, field: &str) -> Vec<Value> {
    match take(object, part, field) {
        Some(Value::Array(list)) => list,
        _ => Vec::new(),
    }
}

fn set(object: &mut Value, part: &str, field: &str, value: Option<Value>) {
    if let (Some(Value::Object(part)), Some(value)) = (object.get_mut(part), value) {
        part.insert(field.to_owned(), value);
    }
}

fn non_empty(list: Vec<Value>) -> Option<Value> {
    (!list.is_empty()).then(|| list.into())
}

/// Returns the percentage in the `target` or `current` of a CPU utilization metric.
fn cpu_utilization(metric: &Value, part: &str) -> Option<Value> {
    let is_cpu = metric["type"] == "Resource" && metric["resource"]["name"] == "cpu";
    metric["resource"][part]
        .get("averageUtilization")
        .filter(|_| is_cpu)
        .cloned()
}

fn metric_to_v1(metric: &Value, sources: &Sources) -> Value {
    let mut converted = json!({"type": metric["type"]});
    for (source, fields) in sources.iter().filter(|(source, _)| metric[source].is_object()) {
        let members = fields.iter().filter_map(|(name, path, is_written)| {
            match path.iter().fold(&metric[source], |value, step| &value[step]) {
                Value::Null => is_written.then(|| ((*name).to_owned(), json!("0"))),
                value => Some(((*name).to_owned(), value.clone())),
            }
        });
        converted[source] = Value::Object(members.collect());
    }
    converted
}

fn metrics_to_v2(list: &Value, sources: &Sources, definition: &str) -> Option<Vec<Value>> {
    let convert = |metric: &Value| {
        let mut converted = json!({"type": metric.as_object()?.get("type")});
        for (source, fields) in sources.iter().filter(|(source, _)| !metric[source].is_null()) {
            let sent = metric[source].as_object()?;
            let into = &mut converted[source];
            for (name, path, is_written) in *fields {
                let value = sent.get(*name).filter(|value| !value.is_null()).cloned();
                let value = value.or_else(|| is_written.then(|| json!("0"))).unwrap_or_default();
                *path.iter().fold(&mut *into, |value, step| &mut value[step]) = value;
            }
            if let Some(Value::Object(target)) = into.get_mut("target") {
                set_target_type(source, target);
            }
        }
        decode(converted, definition)
    };
    list.as_array()?.iter().map(convert).collect()
}

/// Infers the type of a metric target from the fields that are set, because v1 has no type field.
fn set_target_type(source: &str, target: &mut Map<String, Value>) {
    let has = |field: &str| target.get(field).is_some_and(|value| !value.is_null());
    let kind = match source {
        "object" if !has("averageValue") => "Value",
        "external" if has("value") => "Value",
        _ if has("averageUtilization") => "Utilization",
        _ => "AverageValue",
    };
    // The zero that v1 writes for an unset value would make the target invalid.
    if kind == "AverageValue" && target.get("value").is_some_and(|value| value == "0") {
        target.remove("value");
    }
    target.insert("type".to_owned(), kind.into());
}

/// Converts a value to the stored form of an `autoscaling/v2` type. Returns `None` if it does not decode.
fn decode(mut value: Value, definition: &str) -> Option<Value> {
    // These types are the same in all Kubernetes versions.
    let schema =
        definitions::for_version(KubernetesVersion::DEFAULT).get(&format!("io.k8s.api.autoscaling.v2.{definition}"))?;
    typecheck::check(&value, &schema).ok().filter(|()| value.is_object())?;
    prune::prune(&mut value, &schema);
    round_trip::decoded(&mut value, &schema);
    round_trip::encoded(&mut value, &schema);
    Some(value)
}

/// Converts `behavior` for the annotation. Upstream serialises its internal struct, which has no JSON tags, so names
/// are capitalized and no field is omitted.
fn behavior_to_v1(behavior: &Value) -> Value {
    let policy = |policy: &Value| json!({"Type": policy["type"], "Value": policy["value"], "PeriodSeconds": policy["periodSeconds"]});
    let rules = |rules: &Value| {
        rules.is_object().then(|| {
            json!({
                "StabilizationWindowSeconds": rules["stabilizationWindowSeconds"],
                "SelectPolicy": rules["selectPolicy"],
                "Policies": rules["policies"].as_array().map(|policies| policies.iter().map(policy).collect::<Value>()),
                "Tolerance": rules["tolerance"],
            })
        })
    };
    json!({"ScaleUp": rules(&behavior["scaleUp"]), "ScaleDown": rules(&behavior["scaleDown"])})
}

fn uncapitalize(value: Value) -> Value {
    match value {
        Value::Object(members) => {
            let members = members.into_iter().map(|(mut name, value)| {
                if let Some(initial) = name.get_mut(..1) {
                    initial.make_ascii_lowercase();
                }
                (name, uncapitalize(value))
            });
            Value::Object(members.collect())
        }
        Value::Array(list) => list.into_iter().map(uncapitalize).collect(),
        scalar => scalar,
    }
}

/// Sets an annotation, unless the value is an empty list.
fn annotate(object: &mut Value, key: &str, value: Value) {
    if value.as_array().is_none_or(|list| !list.is_empty()) {
        let text = html_safe(&go_json(&value));
        meta::set_annotation(object, key, &text);
    }
}

/// Serialises JSON with the fields in Go's order.
fn go_json(value: &Value) -> String {
    match value {
        Value::Object(members) => {
            let mut members: Vec<_> = members.iter().collect();
            members.sort_by_key(|(name, _)| ORDER.iter().position(|known| known == name).unwrap_or(ORDER.len()));
            let members = members.into_iter().map(|(name, value)| match name.as_str() {
                "matchLabels" => format!("\"matchLabels\":{value}"),
                name => format!("{}:{}", Value::from(name), go_json(value)),
            });
            format!("{{{}}}", members.collect::<Vec<_>>().join(","))
        }
        Value::Array(list) => format!("[{}]", list.iter().map(go_json).collect::<Vec<_>>().join(",")),
        scalar => scalar.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v1_annotations_match_upstream_and_round_trip() {
        let cpu = json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}});
        let average = json!({"type": "AverageValue", "averageValue": "4"});
        let stored = json!({
            "metadata": {"name": "h"},
            "spec": {
                "metrics": [
                    {"type": "Pods", "pods": {"metric": {"name": "m"}, "target": average}},
                    {"type": "Object", "object": {"describedObject": {"kind": "K", "name": "n"}, "metric": {"name": "m"}, "target": average}},
                    cpu,
                ],
                "behavior": {"scaleUp": {"selectPolicy": "Max", "policies": [{"type": "Pods", "value": 4, "periodSeconds": 15}]}},
            },
            "status": {
                "currentMetrics": [{"type": "Resource", "resource": {"name": "cpu", "current": {"averageUtilization": 7, "averageValue": "1m"}}}],
                "conditions": [{"type": "T", "status": "True", "lastTransitionTime": null}],
            },
        });
        let mut object = stored.clone();
        v2_to_v1(&mut object);
        assert_eq!(object["spec"], json!({"targetCPUUtilizationPercentage": 50}));
        assert_eq!(
            object["status"],
            json!({"currentReplicas": 0, "currentCPUUtilizationPercentage": 7})
        );
        let expected = json!({
            METRICS: concat!(
                r#"[{"type":"Pods","pods":{"metricName":"m","targetAverageValue":"4"}},"#,
                r#"{"type":"Object","object":{"target":{"kind":"K","name":"n"},"metricName":"m","targetValue":"0","averageValue":"4"}}]"#,
            ),
            BEHAVIOR: concat!(
                r#"{"ScaleUp":{"StabilizationWindowSeconds":null,"SelectPolicy":"Max","#,
                r#""Policies":[{"Type":"Pods","Value":4,"PeriodSeconds":15}],"Tolerance":null},"ScaleDown":null}"#,
            ),
            CURRENT_METRICS: r#"[{"type":"Resource","resource":{"name":"cpu","currentAverageUtilization":7,"currentAverageValue":"1m"}}]"#,
            CONDITIONS: r#"[{"type":"T","status":"True","lastTransitionTime":null}]"#,
        });
        assert_eq!(object["metadata"]["annotations"], expected);
        v1_to_v2(&mut object);
        assert_eq!(object, stored);
    }

    #[test]
    fn annotations_that_do_not_decode_are_not_stored() {
        for text in ["{", "1", "[1]", r#"[{"type": 1, "pods": 2}]"#, r#"{"ScaleUp": "fast"}"#] {
            let annotations = json!({METRICS: text, CURRENT_METRICS: text, CONDITIONS: text, BEHAVIOR: text});
            let mut object = json!({"metadata": {"annotations": annotations}, "spec": {}, "status": {}});
            v1_to_v2(&mut object);
            assert_eq!(
                object,
                json!({"metadata": {}, "spec": {}, "status": {"currentMetrics": null}}),
                "{text}"
            );
        }
    }
}
