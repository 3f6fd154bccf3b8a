//! Construction of a Job's Pods from its template.

use engenho_controller_runtime::controller_reference;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::plan::NewPod;
use super::state::{FAILURES, IGNORED_FAILURES, INDEX};
use crate::pods::TRACKING;

/// Environment variable with the completion index.
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// Maximum length of `generateName`.
const PREFIX_BYTES_MAX: usize = 58;

/// Builds the Pod described by `new`.
pub(crate) fn pod(job: &Job, new: &NewPod) -> Pod {
    let template = job.spec.as_ref().map(|spec| spec.template.clone()).unwrap_or_default();
    let given = template.metadata.unwrap_or_default();
    let name = job.metadata.name.as_deref().unwrap_or_default();
    let mut spec = template.spec.unwrap_or_default();
    let (mut labels, mut annotations) = (given.labels, given.annotations);
    let mut finalizers = given.finalizers.unwrap_or_default();
    if !finalizers.iter().any(|finalizer| finalizer == TRACKING) {
        finalizers.push(TRACKING.to_owned());
    }
    if let Some(index) = new.index {
        let containers = spec.init_containers.iter_mut().flatten().chain(&mut spec.containers);
        containers.for_each(add_index_env);
        spec.hostname = Some(format!("{name}-{index}"));
        labels
            .get_or_insert_default()
            .insert(INDEX.to_owned(), index.to_string());
        let annotations = annotations.get_or_insert_default();
        annotations.insert(INDEX.to_owned(), index.to_string());
        if let Some((counted, ignored)) = new.failures {
            annotations.insert(FAILURES.to_owned(), counted.to_string());
            if ignored > 0 {
                annotations.insert(IGNORED_FAILURES.to_owned(), ignored.to_string());
            }
        }
    }
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(prefix(name, new.index)),
            namespace: job.metadata.namespace.clone(),
            labels,
            annotations,
            finalizers: Some(finalizers),
            owner_references: Some(vec![controller_reference(job)]),
            ..ObjectMeta::default()
        },
        spec: Some(spec),
        status: None,
    }
}

/// Returns the `generateName` prefix. The Job's name is truncated if necessary, never the index.
fn prefix(name: &str, index: Option<i32>) -> String {
    let end = index.map_or_else(|| "-".to_owned(), |index| format!("-{index}-"));
    let room = PREFIX_BYTES_MAX.saturating_sub(end.len());
    // Job names are ASCII.
    format!("{}{end}", name.get(..room).unwrap_or(name))
}

fn add_index_env(container: &mut Container) {
    let variables = container.env.get_or_insert_default();
    if variables.iter().any(|variable| variable.name == INDEX_VARIABLE) {
        return;
    }
    variables.push(EnvVar {
        name: INDEX_VARIABLE.to_owned(),
        value: None,
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector {
                api_version: None,
                field_path: format!("metadata.labels['{INDEX}']"),
            }),
            ..EnvVarSource::default()
        }),
    });
}

#[cfg(test)]
mod tests {
    use engenho_controller_testing::{assert_kept, samples, sent};
    use serde_json::json;

    use super::*;

    #[test]
    fn indexed_pod_carries_its_index() {
        let job: Job = serde_json::from_value(json!({
            "metadata": {"name": "sum", "namespace": "ns", "uid": "u"},
            "spec": {"template": {
                "metadata": {"labels": {"a": "b"}},
                "spec": {"containers": [{"name": "c"}]},
            }},
        }))
        .unwrap();
        let new = NewPod {
            index: Some(3),
            failures: Some((1, 0)),
        };
        let made = serde_json::to_value(pod(&job, &new)).unwrap();
        let expected = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "generateName": "sum-3-",
                "namespace": "ns",
                "labels": {"a": "b", "batch.kubernetes.io/job-completion-index": "3"},
                "annotations": {
                    "batch.kubernetes.io/job-completion-index": "3",
                    "batch.kubernetes.io/job-index-failure-count": "1",
                },
                "finalizers": ["batch.kubernetes.io/job-tracking"],
                "ownerReferences": [{
                    "apiVersion": "batch/v1", "kind": "Job", "name": "sum", "uid": "u",
                    "controller": true, "blockOwnerDeletion": true,
                }],
            },
            "spec": {"hostname": "sum-3", "containers": [{"name": "c", "env": [{
                "name": "JOB_COMPLETION_INDEX",
                "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['batch.kubernetes.io/job-completion-index']"}},
            }]}]},
        });
        assert_eq!(made, expected);
    }

    #[test]
    fn truncated_name_keeps_the_index() {
        assert_eq!(prefix("sum", None), "sum-");
        let long = prefix(&"x".repeat(63), Some(12));
        assert_eq!((long.len(), long.ends_with("x-12-")), (58, true));
    }

    #[test]
    fn pods_keep_fields_of_every_known_version() {
        let new = NewPod {
            index: Some(3),
            failures: None,
        };
        for (json, job) in samples::<Job>() {
            let made = sent(&pod(&job, &new));
            assert_kept(&json["spec"]["template"]["spec"], &made["spec"], &["hostname"]);
        }
    }
}
