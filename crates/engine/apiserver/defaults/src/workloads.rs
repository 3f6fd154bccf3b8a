//! Defaults of ReplicationControllers, ReplicaSets, Deployments, StatefulSets and DaemonSets.

use serde_json::{Map, Value};

use crate::fields::{Fields, is_empty_or_missing, items, object, object_or_insert, set_if_empty, set_if_missing, text};
use crate::pod;
use crate::storage;

/// Default `revisionHistoryLimit`.
const REVISIONS: i64 = 10;
/// Default `progressDeadlineSeconds`.
const PROGRESS_SECONDS: i64 = 600;
const ROLLING: &str = "RollingUpdate";

/// Applies the defaults of a ReplicationController. Its selector and labels default to the template's labels.
pub(crate) fn replication_controller(controller: &mut Fields) {
    let labels = template_labels(controller);
    if let Some(spec) = object_or_insert(controller, "spec") {
        set_if_missing(spec, "replicas", 1);
        // The schema's default is zero, but zero is never serialised.
        if spec.get("minReadySeconds").is_some_and(|seconds| seconds == 0) {
            spec.remove("minReadySeconds");
        }
        if let Some(labels) = &labels
            && is_empty_or_missing(spec, "selector")
        {
            spec.insert("selector".to_owned(), labels.clone());
        }
        pod::template(spec);
    }
    default_labels(controller, labels);
}

/// Returns the labels of a workload's pod template, unless they are empty.
pub(crate) fn template_labels(workload: &Fields) -> Option<Value> {
    let labels = workload.get("spec")?.get("template")?.get("metadata")?.get("labels")?;
    labels.as_object().filter(|labels| !labels.is_empty())?;
    Some(labels.clone())
}

/// Defaults a workload's labels to those of its pod template.
pub(crate) fn default_labels(workload: &mut Fields, labels: Option<Value>) {
    if let Some(labels) = labels
        && let Some(meta) = object_or_insert(workload, "metadata")
        && is_empty_or_missing(meta, "labels")
    {
        meta.insert("labels".to_owned(), labels);
    }
}

/// Applies the defaults of a ReplicaSet.
pub(crate) fn replica_set(set: &mut Fields) {
    if let Some(spec) = object_or_insert(set, "spec") {
        set_if_missing(spec, "replicas", 1);
        pod::template(spec);
    }
}

/// Applies the defaults of a Deployment.
pub(crate) fn deployment(deployment: &mut Fields) {
    let Some(spec) = object_or_insert(deployment, "spec") else {
        return;
    };
    set_if_missing(spec, "replicas", 1);
    set_if_missing(spec, "revisionHistoryLimit", REVISIONS);
    set_if_missing(spec, "progressDeadlineSeconds", PROGRESS_SECONDS);
    if let Some(rolling) = object_or_insert(spec, "strategy").and_then(rolling_update) {
        set_if_missing(rolling, "maxUnavailable", "25%");
        set_if_missing(rolling, "maxSurge", "25%");
    }
    pod::template(spec);
}

/// Applies the defaults of a DaemonSet.
pub(crate) fn daemon_set(set: &mut Fields) {
    let Some(spec) = object_or_insert(set, "spec") else {
        return;
    };
    set_if_missing(spec, "revisionHistoryLimit", REVISIONS);
    if let Some(rolling) = object_or_insert(spec, "updateStrategy").and_then(rolling_update) {
        set_if_missing(rolling, "maxUnavailable", 1);
        set_if_missing(rolling, "maxSurge", 0);
    }
    pod::template(spec);
}

/// Defaults the strategy type to `RollingUpdate`. Returns the `rollingUpdate` settings if that is the type.
fn rolling_update(strategy: &mut Fields) -> Option<&mut Fields> {
    set_if_empty(strategy, "type", ROLLING);
    if text(strategy, "type") == ROLLING {
        object_or_insert(strategy, "rollingUpdate")
    } else {
        None
    }
}

/// Defaults the `maxUnavailable` of a StatefulSet that has `rollingUpdate`.
pub(crate) fn max_unavailable(set: &mut Fields) {
    if let Some(strategy) = object(set, "spec").and_then(|spec| object(spec, "updateStrategy"))
        && text(strategy, "type") == ROLLING
        && let Some(rolling) = object(strategy, "rollingUpdate")
    {
        set_if_missing(rolling, "maxUnavailable", 1);
    }
}

/// Applies the defaults of a StatefulSet.
pub(crate) fn stateful_set(set: &mut Fields) {
    let Some(spec) = object_or_insert(set, "spec") else {
        return;
    };
    set_if_empty(spec, "podManagementPolicy", "OrderedReady");
    set_if_missing(spec, "replicas", 1);
    set_if_missing(spec, "revisionHistoryLimit", REVISIONS);
    if let Some(strategy) = object_or_insert(spec, "updateStrategy") {
        if text(strategy, "type").is_empty() {
            set_if_missing(strategy, "rollingUpdate", Map::new());
            set_if_empty(strategy, "type", ROLLING);
        }
        // An explicit `RollingUpdate` type without `rollingUpdate` gets no partition.
        if text(strategy, "type") == ROLLING
            && let Some(rolling) = object(strategy, "rollingUpdate")
        {
            set_if_missing(rolling, "partition", 0);
        }
    }
    if let Some(policy) = object_or_insert(spec, "persistentVolumeClaimRetentionPolicy") {
        set_if_empty(policy, "whenDeleted", "Retain");
        set_if_empty(policy, "whenScaled", "Retain");
    }
    pod::template(spec);
    for claim in items(spec, "volumeClaimTemplates") {
        claim.insert("apiVersion".to_owned(), "v1".into());
        claim.insert("kind".to_owned(), "PersistentVolumeClaim".into());
        storage::claim(claim);
    }
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::{Value, json};

    fn applied(group: &str, plural: &str, mut object: Value) -> Value {
        V1_34.apply(group, "v1", plural, &mut object);
        object
    }

    #[test]
    fn deployment_defaults_are_applied() {
        let object = applied(
            "apps",
            "deployments",
            json!({"spec": {"strategy": {"rollingUpdate": {"maxSurge": 1}}}}),
        );
        let expected = json!({"spec": {
            "replicas": 1, "revisionHistoryLimit": 10, "progressDeadlineSeconds": 600,
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": "25%"}},
        }});
        assert_eq!(object, expected);
        let object = applied(
            "apps",
            "deployments",
            json!({"spec": {"strategy": {"type": "Recreate"}}}),
        );
        assert_eq!(object["spec"]["strategy"], json!({"type": "Recreate"}));
    }

    #[test]
    fn daemon_set_defaults_are_applied() {
        let object = applied("apps", "daemonsets", json!({}));
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 1}});
        assert_eq!(
            object,
            json!({"spec": {"revisionHistoryLimit": 10, "updateStrategy": strategy}})
        );
        let object = applied(
            "apps",
            "daemonsets",
            json!({"spec": {"updateStrategy": {"type": "OnDelete"}}}),
        );
        assert_eq!(object["spec"]["updateStrategy"], json!({"type": "OnDelete"}));
    }

    #[test]
    fn stateful_set_defaults_are_applied() {
        let claim = json!({"metadata": {"name": "c"}, "spec": {}});
        let object = applied(
            "apps",
            "statefulsets",
            json!({"spec": {"volumeClaimTemplates": [claim]}}),
        );
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "c"},
            "spec": {"volumeMode": "Filesystem"}, "status": {"phase": "Pending"},
        });
        let expected = json!({"spec": {
            "replicas": 1, "revisionHistoryLimit": 10, "podManagementPolicy": "OrderedReady",
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
            "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Retain"},
            "volumeClaimTemplates": [claim],
        }});
        assert_eq!(object, expected);
        let named = json!({"spec": {"updateStrategy": {"type": "RollingUpdate"}}});
        let object = applied("apps", "statefulsets", named.clone());
        assert_eq!(object["spec"]["updateStrategy"], named["spec"]["updateStrategy"]);
    }

    #[test]
    fn replication_controller_selector_and_labels_default_to_template() {
        let template = json!({"metadata": {"labels": {"a": "b"}}});
        let object = applied("", "replicationcontrollers", json!({"spec": {"template": template}}));
        assert_eq!(object["spec"]["selector"], json!({"a": "b"}));
        assert_eq!(object["metadata"]["labels"], json!({"a": "b"}));
        assert_eq!(object["spec"]["template"]["spec"]["restartPolicy"], "Always");
        let bare = applied("", "replicationcontrollers", json!({"spec": {"minReadySeconds": 0}}));
        assert_eq!(bare, json!({"spec": {"replicas": 1}}));
    }

    #[test]
    fn replica_set_keeps_explicit_and_malformed_values() {
        assert_eq!(
            applied("apps", "replicasets", json!({"spec": {"replicas": 0}})),
            json!({"spec": {"replicas": 0}})
        );
        assert_eq!(
            applied("apps", "replicasets", json!({"spec": "x"})),
            json!({"spec": "x"})
        );
    }
}
