//! Defaults of Jobs and CronJobs.

use crate::fields::{Fields, is_missing, items, object, object_or_insert, set_if_empty, set_if_missing};
use crate::pod;
use crate::workloads::{default_labels, template_labels};

/// Default `backoffLimit`.
const BACKOFF_LIMIT: i32 = 6;

/// Applies the defaults of a Job.
pub(crate) fn job(job: &mut Fields) {
    let labels = template_labels(job);
    if let Some(spec) = object_or_insert(job, "spec") {
        // If only `parallelism` is set, `completions` stays unset and any successful pod completes the Job.
        if is_missing(spec, "parallelism") {
            set_if_missing(spec, "completions", 1);
        }
        set_if_missing(spec, "parallelism", 1);
        // With `backoffLimitPerIndex`, failures are limited per index instead.
        let limit = if is_missing(spec, "backoffLimitPerIndex") {
            BACKOFF_LIMIT
        } else {
            i32::MAX
        };
        set_if_missing(spec, "backoffLimit", limit);
        set_if_missing(spec, "completionMode", "NonIndexed");
        set_if_missing(spec, "suspend", false);
        set_if_missing(spec, "manualSelector", false);
        let replacement = if is_missing(spec, "podFailurePolicy") {
            "TerminatingOrFailed"
        } else {
            "Failed"
        };
        set_if_missing(spec, "podReplacementPolicy", replacement);
        job_spec(spec);
    }
    default_labels(job, labels);
}

/// Applies the defaults of a CronJob. Its Jobs get the Job defaults when they are created.
pub(crate) fn cron_job(cron: &mut Fields) {
    let Some(spec) = object_or_insert(cron, "spec") else {
        return;
    };
    set_if_empty(spec, "concurrencyPolicy", "Allow");
    set_if_missing(spec, "suspend", false);
    set_if_missing(spec, "successfulJobsHistoryLimit", 3);
    set_if_missing(spec, "failedJobsHistoryLimit", 1);
    if let Some(job) = object(spec, "jobTemplate").and_then(|template| object(template, "spec")) {
        job_spec(job);
    }
}

/// Applies the defaults shared by Jobs and job templates.
fn job_spec(spec: &mut Fields) {
    if let Some(policy) = object(spec, "podFailurePolicy") {
        for rule in items(policy, "rules") {
            for condition in items(rule, "onPodConditions") {
                set_if_empty(condition, "status", "True");
            }
        }
    }
    pod::template(spec);
}

#[cfg(test)]
mod tests {
    use crate::V1_34;
    use serde_json::{Value, json};

    fn job(spec: Value) -> Value {
        let mut object = json!({"spec": spec});
        V1_34.apply("batch", "v1", "jobs", &mut object);
        object["spec"].take()
    }

    #[test]
    fn job_defaults_to_one_completion() {
        let expected = json!({
            "completions": 1, "parallelism": 1, "backoffLimit": 6, "completionMode": "NonIndexed", "suspend": false,
            "manualSelector": false, "podReplacementPolicy": "TerminatingOrFailed",
        });
        assert_eq!(job(json!({})), expected);
    }

    #[test]
    fn job_count_defaults_depend_on_other_fields() {
        assert!(job(json!({"parallelism": 2})).get("completions").is_none());
        assert_eq!(job(json!({"completions": 2}))["parallelism"], 1);
        assert_eq!(job(json!({"backoffLimitPerIndex": 0}))["backoffLimit"], 2_147_483_647);
    }

    #[test]
    fn pod_failure_policy_sets_dependent_defaults() {
        let spec = job(json!({"podFailurePolicy": {"rules": [{"onPodConditions": [{"type": "t"}]}]}}));
        assert_eq!(spec["podReplacementPolicy"], "Failed");
        assert_eq!(
            spec["podFailurePolicy"]["rules"][0]["onPodConditions"][0]["status"],
            "True"
        );
    }

    #[test]
    fn job_labels_default_to_template_labels() {
        let mut object = json!({"spec": {"template": {"metadata": {"labels": {"a": "b"}}}}});
        V1_34.apply("batch", "v1", "jobs", &mut object);
        assert_eq!(object["metadata"]["labels"], json!({"a": "b"}));
    }

    #[test]
    fn cron_job_template_gets_no_job_defaults() {
        let mut object = json!({"spec": {"jobTemplate": {"spec": {"template": {"spec": {}}}}}});
        V1_34.apply("batch", "v1", "cronjobs", &mut object);
        let spec = &object["spec"];
        assert_eq!(
            (&spec["concurrencyPolicy"], &spec["suspend"]),
            (&json!("Allow"), &json!(false))
        );
        assert_eq!(
            spec["jobTemplate"]["spec"]["template"]["spec"]["dnsPolicy"],
            "ClusterFirst"
        );
        assert!(spec["jobTemplate"]["spec"].get("backoffLimit").is_none());
    }
}
