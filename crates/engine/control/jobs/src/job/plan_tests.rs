//! Table tests of Job planning.

use engenho_features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use super::super::state::View;
use super::super::status::{StatusPlan, settle};
use super::*;

const NOW: u64 = 1_000_000_000;

/// Builds a Pod from `name phase [index] [flags]`. Flags: `!` terminating, `-` no finalizer, `@n` finished n seconds
/// ago.
fn pod(text: &str) -> Arc<Pod> {
    let mut words = text.split(' ');
    let (name, phase) = (words.next().unwrap(), words.next().unwrap());
    let mut pod = json!({
        "metadata": {"name": name, "uid": name, "namespace": "ns", "annotations": {},
            "finalizers": ["batch.kubernetes.io/job-tracking"]},
        "spec": {"containers": [], "nodeName": "n"},
        "status": {"phase": phase},
    });
    let time = |ago: u64| engenho_controller_runtime::times::text(NOW - ago * 1000);
    for word in words {
        if word == "!" {
            pod["metadata"]["deletionTimestamp"] = time(1).into();
        } else if word == "-" {
            pod["metadata"]["finalizers"] = json!([]);
        } else if word == "ready" {
            pod["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
        } else if let Some(ago) = word.strip_prefix('@') {
            let ended = json!({"type": "Ready", "status": "False", "lastTransitionTime": time(ago.parse().unwrap())});
            pod["status"]["conditions"] = json!([ended]);
        } else {
            let (index, failures) = word.split_once('/').unwrap_or((word, "0"));
            pod["metadata"]["annotations"] = json!({
                "batch.kubernetes.io/job-completion-index": index,
                "batch.kubernetes.io/job-index-failure-count": failures,
            });
        }
    }
    Arc::new(serde_json::from_value(pod).unwrap())
}

fn look(spec: Value, status: Value, pods: &[&str]) -> (Step, StatusPlan) {
    look_with(Features::V1_34, spec, status, pods)
}

fn look_with(features: Features, spec: Value, status: Value, pods: &[&str]) -> (Step, StatusPlan) {
    let mut spec = spec;
    spec["template"] = json!({"spec": {"containers": []}});
    let job = json!({"metadata": {"name": "j", "namespace": "ns", "uid": "j"}, "spec": spec, "status": status});
    let job = serde_json::from_value(job).unwrap();
    let pods: Vec<Arc<Pod>> = pods.iter().map(|text| pod(text)).collect();
    let tally = JobState::of(View {
        job: &job,
        pods: &pods,
        deleted_failures: &[],
        now: NOW,
    });
    (step(&tally), settle(&tally, features))
}

fn named(pods: &[Arc<Pod>]) -> String {
    pods.iter().map(|pod| pods::name(pod)).collect::<Vec<_>>().join(" ")
}

fn describe(step: &Step) -> String {
    match step {
        Step::None => String::new(),
        Step::ScaleDown(pods) => format!("shed {}", named(pods)),
        Step::Wait(ms) => format!("wait {ms}"),
        Step::Create(new) => {
            let one = |new: &NewPod| match (new.index, new.failures) {
                (Some(index), Some((counted, _))) => format!("{index}/{counted}"),
                (Some(index), None) => index.to_string(),
                _ => "*".into(),
            };
            format!("create {}", new.iter().map(one).collect::<Vec<_>>().join(" "))
        }
    }
}

#[test]
fn the_number_of_pods_follows_the_spec() {
    let indexed = |more: Value| {
        let mut spec = json!({"completionMode": "Indexed", "completions": 5, "parallelism": 3});
        spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        spec
    };
    let per_index = json!({"backoffLimitPerIndex": 1, "backoffLimit": 2_147_483_647});
    let table: Vec<(Value, Value, &[&str], &str)> = vec![
        (json!({"completions": 1, "parallelism": 1}), json!({}), &[], "create *"),
        (
            json!({"completions": 5, "parallelism": 3}),
            json!({}),
            &["a Running"],
            "create * *",
        ),
        (
            json!({"completions": 5, "parallelism": 3}),
            json!({"succeeded": 4}),
            &[],
            "create *",
        ),
        (
            json!({"completions": 5, "parallelism": 3}),
            json!({"succeeded": 3}),
            &["a Running", "b Succeeded"],
            "",
        ),
        (
            json!({"completions": 2, "parallelism": 2, "suspend": true}),
            json!({}),
            &["a Running"],
            "shed a",
        ),
        (
            json!({"completions": 5, "parallelism": 1}),
            json!({}),
            &["a Running ready", "b Pending", "c Running"],
            "shed b c",
        ),
        // Without completions, the first success stops new Pods.
        (json!({"parallelism": 3}), json!({}), &["a Running"], "create * *"),
        (json!({"parallelism": 3}), json!({}), &["a Running", "b Succeeded"], ""),
        // Backoff doubles with each failure and resets on success.
        (
            json!({"completions": 1, "parallelism": 1}),
            json!({}),
            &["a Failed @4"],
            "wait 6000",
        ),
        (
            json!({"completions": 1, "parallelism": 1}),
            json!({}),
            &["a Failed @4", "b Failed @60 -"],
            "wait 16000",
        ),
        (
            json!({"completions": 2, "parallelism": 1}),
            json!({}),
            &["a Failed @9", "b Succeeded @4"],
            "create *",
        ),
        (
            json!({"completions": 1, "parallelism": 1}),
            json!({}),
            &["a Failed @11"],
            "create *",
        ),
        // A terminating Pod is replaced immediately or once it has failed, depending on `podReplacementPolicy`.
        (
            json!({"completions": 1, "parallelism": 1}),
            json!({}),
            &["a Running ! -"],
            "create *",
        ),
        (
            json!({"completions": 1, "parallelism": 1, "podReplacementPolicy": "Failed"}),
            json!({}),
            &["a Running !"],
            "",
        ),
        (
            indexed(json!({})),
            json!({"completedIndexes": "0,2", "succeeded": 2}),
            &["a Running 1"],
            "create 3 4",
        ),
        (
            indexed(json!({})),
            json!({}),
            &["a Running 0", "b Running 0 ready", "c Running 7", "d Running 1"],
            "shed a c",
        ),
        (
            indexed(per_index.clone()),
            json!({}),
            &["a Failed 0/0 @20", "b Running 1/0"],
            "create 0/1 2/0",
        ),
        (
            indexed(per_index.clone()),
            json!({}),
            &["a Failed 0/0 @4", "b Running 1/0", "c Running 2/0"],
            "wait 6000",
        ),
        (
            indexed(per_index.clone()),
            json!({}),
            &["a Failed 0/1 @20", "b Running 1/0"],
            "create 2/0 3/0",
        ),
        (indexed(json!({"suspend": true})), json!({}), &[], ""),
    ];
    for (spec, status, pods, expected) in table {
        let (step, _) = look(spec.clone(), status.clone(), pods);
        assert_eq!(describe(&step), expected, "{spec} {status} {pods:?}");
    }
}

#[test]
fn deleted_pods_count_toward_backoff() {
    let job = json!({"metadata": {"name": "j"}, "spec": {"completions": 1, "parallelism": 1, "template": {}}});
    let job = serde_json::from_value(job).unwrap();
    let told_after = |deleted_failures: &[u64], pods: &[Arc<Pod>]| {
        let view = View {
            job: &job,
            pods,
            deleted_failures,
            now: NOW,
        };
        describe(&step(&JobState::of(view)))
    };
    assert_eq!(told_after(&[NOW - 4000], &[]), "wait 6000");
    assert_eq!(told_after(&[NOW - 30_000, NOW - 4000], &[]), "wait 16000");
    assert_eq!(told_after(&[NOW - 10_000], &[]), "create *");
}

#[test]
fn status_reflects_pod_outcomes() {
    let one = json!({"completions": 1, "parallelism": 1, "backoffLimit": 0});
    let begun = |status: Value| {
        let mut all = json!({"startTime": "1970-01-12T13:46:30Z"});
        all.as_object_mut().unwrap().extend(status.as_object().unwrap().clone());
        all
    };
    // (spec, status, pods) -> (succeeded, failed, uncounted, conditions that are true, released, ended)
    let table: Vec<(Value, Value, &[&str], &str)> = vec![
        (one.clone(), json!({}), &["a Running ready"], "active=1 ready=1"),
        (
            one.clone(),
            begun(json!({})),
            &["a Succeeded"],
            "+a SuccessCriteriaMet:CompletionsReached release a",
        ),
        (
            one.clone(),
            begun(json!({"uncountedTerminatedPods": {"succeeded": ["a"]}})),
            &["a Succeeded -"],
            "succeeded=1 SuccessCriteriaMet:CompletionsReached Complete:CompletionsReached",
        ),
        (
            one.clone(),
            begun(json!({})),
            &["a Failed"],
            "-a FailureTarget:BackoffLimitExceeded release a",
        ),
        (
            json!({"completions": 3, "parallelism": 2, "activeDeadlineSeconds": 5}),
            begun(json!({})),
            &["a Running", "b Succeeded"],
            "active=1 +b -a FailureTarget:DeadlineExceeded release a b end a",
        ),
        (
            json!({"completions": 3, "parallelism": 2}),
            begun(json!({
                "uncountedTerminatedPods": {"failed": ["a"]},
                "conditions": [{"type": "FailureTarget", "status": "True", "reason": "DeadlineExceeded"}],
            })),
            &["a Running ! -"],
            "failed=1 terminating=1 FailureTarget:DeadlineExceeded",
        ),
        (
            json!({"completionMode": "Indexed", "completions": 4, "parallelism": 4,
                "successPolicy": {"rules": [{"succeededIndexes": "0"}]}}),
            begun(json!({})),
            &["a Succeeded 0", "b Running 1"],
            "active=1 succeeded=1 indexes=0 SuccessCriteriaMet:SuccessPolicy release a b end b",
        ),
        (
            json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2, "backoffLimitPerIndex": 0}),
            begun(json!({"completedIndexes": "1", "succeeded": 1})),
            &["a Failed 0/0"],
            "succeeded=1 -a indexes=1 lost=0 FailureTarget:FailedIndexes release a",
        ),
        (
            json!({"completions": 1, "parallelism": 1, "suspend": true}),
            json!({}),
            &[],
            "Suspended:JobSuspended",
        ),
    ];
    for (spec, status, pods, expected) in table {
        let (_, status_plan) = look(spec.clone(), status.clone(), pods);
        let status = status_plan.status.expect("a new status");
        let mut describe = Vec::new();
        let numbers = [
            ("active", status.active),
            ("ready", status.ready),
            ("succeeded", status.succeeded),
            ("failed", status.failed),
            ("terminating", status.terminating),
        ];
        describe.extend(
            numbers
                .iter()
                .filter_map(|(name, n)| n.filter(|n| *n != 0).map(|n| format!("{name}={n}"))),
        );
        let uncounted = status.uncounted_terminated_pods.unwrap_or_default();
        describe.extend(uncounted.succeeded.iter().flatten().map(|uid| format!("+{uid}")));
        describe.extend(uncounted.failed.iter().flatten().map(|uid| format!("-{uid}")));
        describe.extend(status.completed_indexes.map(|indexes| format!("indexes={indexes}")));
        describe.extend(status.failed_indexes.map(|indexes| format!("lost={indexes}")));
        let conditions = status.conditions.unwrap_or_default();
        describe.extend(
            conditions
                .iter()
                .map(|c| format!("{}:{}", c.type_, c.reason.as_deref().unwrap_or_default())),
        );
        for (what, pods) in [("release", &status_plan.release), ("end", &status_plan.end)] {
            describe.extend((!pods.is_empty()).then(|| format!("{what} {}", named(pods))));
        }
        assert_eq!(describe.join(" "), expected, "{spec} {pods:?}");
    }
}

#[test]
fn resumed_job_resets_its_start_time() {
    let suspended = json!({"startTime": "1970-01-01T00:00:00Z", "ready": 0, "terminating": 0,
        "conditions": [{"type": "Suspended", "status": "True", "reason": "JobSuspended",
            "message": "Job suspended"}]});
    let spec = json!({"completions": 1, "parallelism": 1, "activeDeadlineSeconds": 100, "suspend": true});
    let (_, status_plan) = look(spec.clone(), suspended.clone(), &[]);
    assert!(status_plan.is_nothing());
    let mut resumed = spec;
    resumed["suspend"] = false.into();
    let (_, status_plan) = look(resumed, suspended, &["a Running"]);
    let status = status_plan.status.unwrap();
    assert_eq!(status.start_time, Some(engenho_controller_runtime::times::typed(NOW)));
    assert_eq!(status_plan.events[0].reason, "Resumed");
}

#[test]
fn suspending_clears_the_start_time_from_1_36() {
    for (kubernetes, is_kept) in [(KubernetesVersion::V1_34, true), (KubernetesVersion::V1_36, false)] {
        let spec = json!({"completions": 1, "parallelism": 1, "suspend": true});
        let started = json!({"startTime": "1970-01-01T00:00:00Z"});
        let (_, status_plan) = look_with(Features::for_version(kubernetes), spec, started, &[]);
        assert_eq!(status_plan.status.unwrap().start_time.is_some(), is_kept);
    }
}

#[test]
fn job_that_finishes_while_suspended_gets_a_start_time() {
    let features = Features::for_version(KubernetesVersion::V1_36);
    let spec = json!({"completions": 1, "parallelism": 1, "backoffLimit": 0, "suspend": true});
    let (_, status_plan) = look_with(features, spec, json!({"failed": 1}), &[]);
    assert_eq!(status_plan.events[0].reason, "BackoffLimitExceeded");
    assert!(status_plan.status.unwrap().start_time.is_some());
}
