//! Tests of the problems of workloads.

use serde_json::{Value, json};

use super::*;
use crate::{Controller, Workloads};

/// Returns a time, given in seconds of the first minute of 1970.
fn at(second: u32) -> String {
    format!("1970-01-01T00:00:{second:02}Z")
}

impl World {
    fn workloads(&self, now_s: i64) -> Workloads {
        crate::workloads(&self.state, &self.machines, now_s * 1000).0
    }

    /// Returns the problems, each as `CODE SUBJECT`.
    fn problems(&self, now_s: i64) -> Vec<String> {
        let findings = self.workloads(now_s).problems.into_iter().map(|it| it.finding);
        let findings = findings.inspect(|it| assert!(crate::is_own(it), "{it:?}"));
        findings.map(|it| format!("{} {}", it.code, it.subject)).collect()
    }
}

fn with_container(name: &str, restarts: u32, state: Value) -> Value {
    let mut pod = pod(name, "a", json!({}));
    let last = json!({"terminated": {"exitCode": 3, "startedAt": at(1), "finishedAt": at(2)}});
    pod["status"]["containerStatuses"] = json!([{"name": "app", "image": "", "imageID": "", "ready": false,
        "restartCount": restarts, "state": state, "lastState": last}]);
    pod
}

#[test]
fn crash_loop_is_one_problem_through_all_its_states_and_ends_after_a_minute() {
    let running = json!({"running": {"startedAt": at(10)}});
    let mut world = World::new("vvv");
    world.add(with_container("web-1", 1, running.clone()));
    assert_eq!(world.problems(20), [""; 0]);
    for state in [
        json!({"waiting": {"reason": "CrashLoopBackOff"}}),
        json!({"terminated": {"exitCode": 3, "startedAt": at(10), "finishedAt": at(11)}}),
        running,
    ] {
        world.add(with_container("web-1", 2, state.clone()));
        world.add(with_container("web-2", 2, state));
        let [problem] = world.workloads(20).problems.try_into().unwrap();
        let expected = "each of 2 pods of deployment shop/web is in a crash loop of its container app (exit code 3): \
                        see `kubectl -n shop logs web-1 -c app --previous`";
        assert_eq!(problem.finding.to_string(), expected);
        assert_eq!(problem.container.as_deref(), Some("app"));
    }
    assert_eq!(crate::workloads(&world.state, &world.machines, 20_000).1, 70_000);
    assert_eq!(world.problems(70), [""; 0]);
}

#[test]
fn restarts_of_the_machine_are_no_crash_loop() {
    let running = json!({"running": {"startedAt": at(10)}});
    let stopped = json!({"terminated": {"exitCode": 143, "startedAt": at(10), "finishedAt": at(11)}});
    let backing_off = json!({"waiting": {"reason": "CrashLoopBackOff"}});
    for (state, has_sandbox, since_s, is_crash_loop) in [
        (&running, "True", 9, false),
        (&stopped, "False", 11, false),
        (&running, "True", 0, true),
        (&stopped, "True", 9, true),
        (&backing_off, "False", 9, true),
    ] {
        let mut pod = with_container("web-1", 2, state.clone());
        pod["status"]["conditions"] =
            json!([{"type": "PodReadyToStartContainers", "status": has_sandbox, "lastTransitionTime": at(since_s)}]);
        let mut world = World::new("vvv");
        world.add(pod.clone());
        let expected = Vec::from_iter(is_crash_loop.then_some("CrashLoop deployment/shop/web"));
        assert_eq!(world.problems(20), expected, "{pod}");
    }
}

#[test]
fn waiting_pod_is_a_problem_after_its_grace_period() {
    let waiting = |reason: &str| with_container("web-1", 0, json!({"waiting": {"reason": reason}}));
    let lacking = |condition: &str, reason: &str| {
        let mut pod = pod("web-1", "", json!({}));
        pod["status"] = json!({"phase": "Pending",
            "conditions": [{"type": condition, "status": "False", "reason": reason, "lastTransitionTime": at(10)}]});
        pod
    };
    for (pod, now_s, expected) in [
        (waiting("ImagePullBackOff"), 0, Some("ImagePullFailed")),
        (waiting("CreateContainerConfigError"), 0, Some("ContainerNotStarted")),
        (waiting("ContainerCreating"), 0, None),
        (lacking("PodScheduled", "Unschedulable"), 11, None),
        (lacking("PodScheduled", "Unschedulable"), 15, Some("Unschedulable")),
        (lacking("PodScheduled", "SchedulingGated"), 999, None),
        (lacking("Ready", "ContainersNotReady"), 300, None),
        (lacking("Ready", "ContainersNotReady"), 310, Some("PodNotReady")),
    ] {
        let mut world = World::new("vvv");
        world.add(pod.clone());
        let expected = Vec::from_iter(expected.map(|code| format!("{code} deployment/shop/web")));
        assert_eq!(world.problems(now_s), expected, "{pod}");
    }
}

#[test]
fn pod_on_a_dead_machine_is_a_problem_until_it_is_replaced() {
    let mut world = World::new("vvv");
    world.machines[0].presence = Presence::Dead;
    world.add(pod("web-1", "a", json!({})));
    world.add(owned_by("DaemonSet", pod("agent-1", "a", json!({}))));
    for (name, kind) in [("old-1", "ReplicaSet"), ("db-0", "StatefulSet")] {
        let mut pod = owned_by(kind, pod(name, "a", json!({})));
        pod["metadata"]["deletionTimestamp"] = at(1).into();
        world.add(pod);
    }
    let expected = [
        "PodOnDeadMachine deployment/shop/web",
        "PodOnDeadMachine statefulset/shop/db",
    ];
    assert_eq!(world.problems(0), expected);
    let all = world.workloads(0);
    assert_eq!((all.namespaces[0].pods, all.namespaces[0].ready_pods), (2, 0));
    assert_eq!(Vec::from_iter(&all.down_nodes), ["a"]);

    let mut own = all.clone();
    own.restrict(|namespace| namespace == "other");
    let findings = own.findings(&all, 10);
    assert_eq!(codes(&findings), ["MoreWorkloadProblems"]);
    assert!(!serde_json::to_string(&(own, findings)).unwrap().contains("shop"));
}

#[test]
fn claim_is_pending_only_if_it_does_not_wait_for_a_pod() {
    let mut world = World::new("v");
    let class = json!({"provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer"});
    world.state.set_storage_class("local", decode(class));
    for class in ["local", "typo"] {
        let claim = json!({"metadata": {"creationTimestamp": at(10)}, "spec": {"storageClassName": class}});
        world.state.set_claim(&format!("shop/{class}"), decode(claim));
    }
    assert_eq!(world.problems(11), [""; 0]);
    assert_eq!(world.problems(99), ["ClaimPending claim/shop/typo"]);
}

#[test]
fn namespaces_take_turns_in_the_list() {
    let mut world = World::new("v");
    for key in ["a/one", "a/two", "b/one"] {
        world.state.set_claim(key, decode(json!({})));
    }
    let expected = ["a/one", "b/one", "a/two"].map(|key| format!("ClaimPending claim/{key}"));
    assert_eq!(world.problems(99), expected);
}

#[test]
fn stateful_set_without_pods_is_a_problem() {
    let mut world = World::new("v");
    for (name, replicas) in [("shop/db", 1), ("shop/idle", 0)] {
        let set = json!({"spec": {"replicas": replicas}});
        world.state.set_controller(Controller::StatefulSet, name, Some(set));
    }
    assert_eq!(world.problems(99), ["PodsNotCreated statefulset/shop/db"]);
    world.add(owned_by("StatefulSet", pod("db-0", "a", json!({}))));
    assert_eq!(world.problems(99), [""; 0]);
}

#[test]
fn cron_job_has_failed_only_while_its_latest_job_has() {
    let job = |second: u32, condition: &str| {
        let owner = json!({"kind": "CronJob", "name": "nightly", "controller": true});
        Some(
            json!({"metadata": {"namespace": "shop", "creationTimestamp": at(second), "ownerReferences": [owner]},
            "status": {"conditions": [{"type": condition, "status": "True"}]}}),
        )
    };
    let mut world = World::new("v");
    world
        .state
        .set_controller(Controller::Job, "shop/nightly-1", job(1, "Failed"));
    assert_eq!(world.problems(9), ["JobFailed cronjob/shop/nightly"]);
    world
        .state
        .set_controller(Controller::Job, "shop/nightly-2", job(2, "Complete"));
    assert_eq!(world.problems(9), [""; 0]);
}
