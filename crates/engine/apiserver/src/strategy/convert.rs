//! Version conversion of built-in kinds that have one storage version and several served ones: HorizontalPodAutoscalers,
//! Events and the gated kinds.

use engenho_catalog::{Resource, gated, resource::api_version};
use engenho_strategy::hpa;
use serde_json::{Map, Value, json};

/// Returns whether the resource's objects can differ from the stored ones.
pub(crate) fn is_converted(resource: &Resource) -> bool {
    resource.storage_version.is_some() || !dropped_fields(resource).is_empty()
}

/// Returns the fields of `spec` that an object may have kept from a beta version, and that the resource lacks.
fn dropped_fields(resource: &Resource) -> &'static [&'static str] {
    match gated::find(&resource.group, &resource.plural) {
        Some(kind) if resource.version != kind.beta => kind.beta_fields,
        _ => &[],
    }
}

/// Returns the kind and apiVersion under which a resource's objects are stored.
pub(crate) fn stored_as(resource: &Resource) -> (&str, String) {
    let (group, version) = resource.storage_group_version();
    (&resource.kind, api_version(group, version))
}

/// Converts an object from the served version to the storage version.
pub(crate) fn to_storage(resource: &Resource, mut object: Value) -> Value {
    if !is_converted(resource) {
        return object;
    }
    match (&*resource.group, &*resource.plural) {
        ("autoscaling", "horizontalpodautoscalers") => hpa::v1_to_v2(&mut object),
        ("events.k8s.io", "events") => event_to_core(&mut object),
        _ => {}
    }
    object["apiVersion"] = stored_as(resource).1.into();
    object
}

/// Converts an object from the storage version to the served version.
pub(crate) fn from_storage(resource: &Resource, mut object: Value) -> Value {
    if !is_converted(resource) {
        return object;
    }
    match (&*resource.group, &*resource.plural) {
        ("autoscaling", "horizontalpodautoscalers") => hpa::v2_to_v1(&mut object),
        ("events.k8s.io", "events") => event_from_core(&mut object),
        _ => {}
    }
    if let Some(Value::Object(spec)) = object.get_mut("spec") {
        for field in dropped_fields(resource) {
            spec.remove(*field);
        }
    }
    object["apiVersion"] = resource.api_version().into();
    object
}

fn rename(map: &mut Map<String, Value>, pairs: &[(&str, &str)]) {
    for (from, to) in pairs {
        if let Some(value) = map.remove(*from) {
            map.insert((*to).into(), value);
        }
    }
}

const EVENT_FIELDS: [(&str, &str); 7] = [
    ("note", "message"),
    ("regarding", "involvedObject"),
    ("deprecatedSource", "source"),
    ("deprecatedFirstTimestamp", "firstTimestamp"),
    ("deprecatedLastTimestamp", "lastTimestamp"),
    ("deprecatedCount", "count"),
    ("reportingController", "reportingComponent"),
];

fn event_to_core(object: &mut Value) {
    if let Some(map) = object.as_object_mut() {
        rename(map, &EVENT_FIELDS);
        for (field, zero) in [
            ("involvedObject", json!({})),
            ("source", json!({})),
            ("reportingComponent", json!("")),
        ] {
            map.entry(field).or_insert(zero);
        }
        for field in ["firstTimestamp", "lastTimestamp", "eventTime"] {
            map.entry(field).or_insert(Value::Null);
        }
        map.entry("reportingInstance").or_insert(json!(""));
    }
}

fn event_from_core(object: &mut Value) {
    if let Some(map) = object.as_object_mut() {
        let back: Vec<(&str, &str)> = EVENT_FIELDS.iter().map(|(a, b)| (*b, *a)).collect();
        rename(map, &back);
        if map.get("reportingController").is_some_and(|v| v == "") {
            map.remove("reportingController");
        }
        if map.get("reportingInstance").is_some_and(|v| v == "") {
            map.remove("reportingInstance");
        }
        for field in ["regarding", "deprecatedSource"] {
            map.entry(field).or_insert(json!({}));
        }
        for field in ["deprecatedFirstTimestamp", "deprecatedLastTimestamp", "eventTime"] {
            map.entry(field).or_insert(Value::Null);
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_catalog::Catalog;
    use engenho_features::{Feature, Features, KubernetesVersion};

    use super::*;

    #[test]
    fn pod_certificate_request_loses_its_beta_fields_in_v1() {
        let stored = json!({"spec": {"podName": "p", "pkixPublicKey": "YQ==", "proofOfPossession": "YQ=="}});
        for (version, fields) in [(KubernetesVersion::V1_36, 3), (KubernetesVersion::V1_37, 1)] {
            let features = Features::for_version(version).with(Feature::PodCertificateRequest, true);
            let resource = Catalog::for_features(features).preferred("certificates.k8s.io", "podcertificaterequests");
            let served = from_storage(resource.expect("in the catalog"), stored.clone());
            assert_eq!(served["spec"].as_object().map(Map::len), Some(fields));
        }
    }

    #[test]
    fn hpa_v1_round_trips_through_the_storage_version() {
        let catalog = Catalog::for_version(KubernetesVersion::V1_34);
        let resource = catalog
            .resource("autoscaling", "v1", "horizontalpodautoscalers")
            .expect("in the catalog");
        let v1 = json!({"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"},
            "spec": {"maxReplicas": 3, "targetCPUUtilizationPercentage": 50}});
        let stored = to_storage(resource, v1.clone());
        assert_eq!(stored["apiVersion"], "autoscaling/v2");
        assert_eq!(
            stored["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"],
            50
        );
        assert_eq!(from_storage(resource, stored), v1);
    }

    #[test]
    fn event_fields_are_renamed_between_groups() {
        let catalog = Catalog::for_version(KubernetesVersion::V1_34);
        let resource = catalog
            .resource("events.k8s.io", "v1", "events")
            .expect("in the catalog");
        let new = json!({"apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {"name": "e"}, "note": "n",
            "regarding": {"kind": "Pod"}, "reportingController": "c", "eventTime": "2001-01-01T00:00:00.000000Z"});
        let stored = to_storage(resource, new.clone());
        assert_eq!(
            (&stored["message"], &stored["involvedObject"]["kind"]),
            (&json!("n"), &json!("Pod"))
        );
        assert_eq!(from_storage(resource, stored)["note"], "n");
    }
}
