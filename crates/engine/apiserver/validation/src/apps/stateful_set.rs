//! StatefulSet validation.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{given, items, same, text};
use engenho_apimachinery::json_selector;
use engenho_features::Features;
use serde_json::{Value, json};

use super::{at_most_all, collisions, labels_selected, selector};
use crate::core::claim;
use crate::core::pod::options::Options;
use crate::core::pod::{restarting_always, template, template_metadata, template_options};
use crate::core::replication::not_more_than;
use crate::errors::Errors;
use crate::names::dns_label;
use crate::scalars::timing::{int_or_percent_value, non_negative_int_or_percent};
use crate::versions::since_1_37;
use crate::{FieldError, Path, shapes};

/// The mutable fields of the spec.
const MUTABLE_FIELDS: [&str; 7] = [
    "replicas",
    "template",
    "updateStrategy",
    "minReadySeconds",
    "ordinals",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
];

/// The parts that an update leaves unchecked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Skip {
    Nothing,
    /// `serviceName` and `volumeClaimTemplates`, which cannot change.
    Immutable,
    /// Also the pod spec, because the stored one is already invalid.
    PodSpec,
}

fn spec(set: &Value, options: Options, skip: Skip, errors: &mut Errors) {
    let (spec, path) = (&set["spec"], Path::Root.child("spec"));
    match text(&spec["podManagementPolicy"]) {
        "" => errors.required(path.child("podManagementPolicy"), ""),
        "OrderedReady" | "Parallel" => {}
        other => {
            let detail = "must be 'OrderedReady' or 'Parallel'";
            errors.invalid(path.child("podManagementPolicy"), other, detail);
        }
    }
    strategy(&spec["updateStrategy"], &path.child("updateStrategy"), errors);
    let retention = "persistentVolumeClaimRetentionPolicy";
    if given(&spec[retention]) {
        for when in ["whenDeleted", "whenScaled"] {
            let field = path.child(retention);
            errors.one_of(text(&spec[retention][when]), &["Retain", "Delete"], &field.child(when));
        }
    }
    if skip == Skip::Nothing {
        claim_templates(spec, &path, errors);
    }
    errors.none_negative(spec, &["replicas", "minReadySeconds"], &path);
    errors.non_negative(&spec["ordinals"]["start"], &path.child("ordinals").child("start"));
    let service = text(&spec["serviceName"]);
    if skip == Skip::Nothing && !service.is_empty() {
        errors.check(dns_label, service, &path.child("serviceName"));
    }
    let field = path.child("selector");
    selector(&spec["selector"], "statefulset", &field, errors);
    let path_template = path.child("template");
    if !json_selector::is_valid(&spec["selector"]) {
        errors.invalid_selector(field, &spec["selector"], "");
    } else {
        if !given(&spec["selector"]) || !json_selector::is_empty(&spec["selector"]) {
            labels_selected(&spec["selector"], &spec["template"], &path_template, errors);
        }
        let pods = pod_template(spec);
        if skip != Skip::PodSpec {
            template(&pods, options, &path_template, errors);
        }
        // Upstream checks the metadata a second time, also when it skips the rest.
        template_metadata(&pods, options, &path_template, errors);
    }
    restarting_always(&spec["template"], "StatefulSet", &path_template, errors);
}

/// Returns the pod template as the controller uses it. Claim templates replace volumes of the same name, and the
/// hostname is set later.
fn pod_template(spec: &Value) -> Value {
    let claims: BTreeSet<&str> = items(&spec["volumeClaimTemplates"])
        .iter()
        .map(|claim| text(&claim["metadata"]["name"]))
        .collect();
    let claimed = claims
        .iter()
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    let own = items(&spec["template"]["spec"]["volumes"]).iter();
    let volumes = claimed.chain(own.filter(|volume| !claims.contains(text(&volume["name"]))).cloned());
    let mut pods = spec["template"].clone();
    if let Some(Value::Object(fields)) = pods.get_mut("spec") {
        fields.insert("volumes".to_owned(), volumes.collect());
        fields.remove("hostname");
        fields.remove("subdomain");
    }
    pods
}

fn claim_templates(spec: &Value, path: &Path, errors: &mut Errors) {
    let claims = path.child("volumeClaimTemplates");
    for (i, template) in items(&spec["volumeClaimTemplates"]).iter().enumerate() {
        claim::spec(
            &template["spec"],
            claim::Options::default(),
            &claims.index(i).child("spec"),
            errors,
        );
    }
}

fn strategy(strategy: &Value, path: &Path, errors: &mut Errors) {
    let (rolling, field) = (&strategy["rollingUpdate"], path.child("rollingUpdate"));
    match text(&strategy["type"]) {
        "" => errors.required(path, ""),
        "OnDelete" => {
            if given(rolling) {
                let printed = shapes::compact("RollingUpdateStatefulSet", rolling);
                let detail = "only allowed for updateStrategy 'RollingUpdate'";
                errors.push(FieldError::invalid_printed(field, &printed, detail));
            }
        }
        "RollingUpdate" => {
            errors.non_negative(&rolling["partition"], &field.child("partition"));
            let max = &rolling["maxUnavailable"];
            if given(max) {
                let most = field.child("maxUnavailable");
                errors.extend(non_negative_int_or_percent(max, &most));
                if int_or_percent_value(max) == 0 {
                    errors.invalid(most, max.clone(), "cannot be 0");
                }
                at_most_all(rolling, "maxUnavailable", &field, errors);
            }
        }
        _ => {
            let printed = shapes::compact("StatefulSetUpdateStrategy", strategy);
            let detail = "must be 'RollingUpdate' or 'OnDelete'";
            errors.push(FieldError::invalid_printed(path, &printed, detail));
        }
    }
}

/// Validates a StatefulSet on create.
pub(crate) fn create(set: &Value, features: Features) -> Vec<FieldError> {
    Errors::with(features, |errors| spec(set, Options::new(false), Skip::Nothing, errors))
}

/// Reports each changed field by itself, as Kubernetes does since 1.37.
fn immutable_fields(new: &Value, old: &Value, has_same_claims: bool, errors: &mut Errors) {
    const DETAIL: &str = "field is immutable";
    let path = Path::Root.child("spec");
    if !same(&new["selector"], &old["selector"]) {
        errors.invalid_selector(path.child("selector"), &new["selector"], DETAIL);
    }
    if !has_same_claims {
        let claims = "volumeClaimTemplates";
        errors.invalid(path.child(claims), new[claims].clone(), DETAIL);
    }
    for field in ["serviceName", "podManagementPolicy"] {
        errors.immutable(&new[field], &old[field], &path.child(field));
    }
}

/// Validates a StatefulSet update. Only `MUTABLE_FIELDS` may change.
pub(crate) fn update(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    const DETAIL: &str = "updates to statefulset spec for fields other than 'replicas', 'ordinals', 'template', 'updateStrategy', 'revisionHistoryLimit', 'persistentVolumeClaimRetentionPolicy' and 'minReadySeconds' are forbidden";
    const CLAIMS: &str = "volumeClaimTemplates";
    Errors::with(features, |errors| {
        let options = template_options(Some(&old["spec"]["template"]));
        let was_valid = Errors::with(features, |errors| spec(old, options, Skip::Immutable, errors)).is_empty();
        spec(
            new,
            options,
            if was_valid { Skip::Immutable } else { Skip::PodSpec },
            errors,
        );
        let kept = |set: &Value| {
            let mut spec = set["spec"].clone();
            if let Some(fields) = spec.as_object_mut() {
                fields.retain(|name, _| !MUTABLE_FIELDS.contains(&name.as_str()) && name != CLAIMS);
            }
            spec
        };
        let claims = claim::same_templates(&new["spec"][CLAIMS], &old["spec"][CLAIMS]);
        if since_1_37(features) {
            immutable_fields(&new["spec"], &old["spec"], claims, errors);
        } else if !same(&kept(new), &kept(old)) || !claims {
            errors.forbidden("spec", DETAIL);
        }
    })
}

/// Validates a status update.
pub(crate) fn update_status(new: &Value, old: &Value, features: Features) -> Vec<FieldError> {
    const COUNTS: [&str; 7] = [
        "replicas",
        "readyReplicas",
        "currentReplicas",
        "updatedReplicas",
        "availableReplicas",
        "observedGeneration",
        "collisionCount",
    ];
    let (status, path) = (&new["status"], Path::Root.child("status"));
    Errors::with(features, |errors| {
        errors.none_negative(status, &COUNTS, &path);
        let counts = [
            "readyReplicas",
            "currentReplicas",
            "updatedReplicas",
            "availableReplicas",
        ];
        not_more_than(status, &counts, "replicas", "status.replicas", &path, errors);
        let ready = "status.readyReplicas";
        not_more_than(status, &["availableReplicas"], "readyReplicas", ready, &path, errors);
        collisions(new, old, &path, errors);
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn set() -> Value {
        let container = json!({
            "name": "c", "image": "i", "imagePullPolicy": "Always", "terminationMessagePolicy": "File",
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        });
        let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        json!({"spec": {
            "podManagementPolicy": "OrderedReady", "updateStrategy": {"type": "OnDelete"}, "serviceName": "s",
            "selector": {"matchLabels": {"a": "b"}},
            "template": {"metadata": {"labels": {"a": "b"}}, "spec": {
                "containers": [container], "restartPolicy": "Always", "dnsPolicy": "ClusterFirst",
                "terminationGracePeriodSeconds": 30,
            }},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        }})
    }

    #[test]
    fn claim_template_can_be_mounted_as_volume() {
        assert!(create(&set(), Features::V1_34).is_empty());
    }

    #[test]
    fn replicas_are_mutable_and_service_name_is_not() {
        let (old, mut new) = (set(), set());
        new["spec"]["replicas"] = json!(3);
        assert!(update(&new, &old, Features::V1_34).is_empty());
        new["spec"]["serviceName"] = json!("z");
        assert_eq!(update(&new, &old, Features::V1_34)[0].field, "spec");
    }
}
