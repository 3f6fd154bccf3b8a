//! Strategies of Jobs and CronJobs.

use engenho_features::Feature;
use engenho_patch::meta;
use serde_json::Value;

use super::apps::WORKLOAD;
use crate::gate::Gate;
use crate::json;
use crate::kind::{Deletion, GcPolicy, Kind};
use crate::selectable::Selectable;

const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";

pub(super) const CRON_JOB: Kind = Kind {
    pod_spec: Some("spec.jobTemplate.spec.template.spec"),
    gates: &[Gate::new(
        Feature::WorkloadWithJob,
        &["spec.jobTemplate.spec.scheduling"],
    )],
    ..WORKLOAD
};

pub(super) const JOB: Kind = Kind {
    gates: &[Gate::new(Feature::WorkloadWithJob, &["spec.scheduling"])],
    on_create: Some(|job, _| {
        if job["spec"]["manualSelector"] != true {
            generate_selector(job);
        }
        Vec::new()
    }),
    selectable: Selectable {
        unsupported: |_, label| format!("field label {label:?} not supported for Job"),
        ..Selectable::of(&["metadata.namespace", "status.successful"])
    },
    deletion: Deletion {
        gc_policy: GcPolicy::OrphanDependents,
        warning: Some(
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this warning",
        ),
        ..Deletion::DEFAULT
    },
    ..WORKLOAD
};

/// Generates a Job's selector and pod labels from its UID. Labels that the client set are kept, and validation rejects
/// wrong ones.
fn generate_selector(job: &mut Value) {
    let (uid, name) = (meta::uid(job).to_owned(), meta::name(job).to_owned());
    let labels = [
        (CONTROLLER_UID, uid.as_str()),
        ("batch.kubernetes.io/job-name", name.as_str()),
        ("controller-uid", uid.as_str()),
        ("job-name", name.as_str()),
    ];
    add_missing(job, "spec.template.metadata.labels", &labels);
    add_missing(job, "spec.selector.matchLabels", &[(CONTROLLER_UID, uid.as_str())]);
}

fn add_missing(job: &mut Value, path: &str, labels: &[(&str, &str)]) {
    let mut map = json::at(job, path).as_object().cloned().unwrap_or_default();
    for (key, value) in labels {
        map.entry(*key).or_insert_with(|| Value::from(*value));
    }
    json::set(job, path, map);
}
