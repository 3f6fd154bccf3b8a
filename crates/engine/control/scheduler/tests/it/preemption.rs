//! Preemption: victim selection and nominated nodes.

use engenho_features::{Features, KubernetesVersion};
use engenho_scheduler::{Decision, Nominated, Nomination};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde_json::{Value, json};

use crate::it::world::{World, full_pod, node, over, pod, requesting};

/// Builds a pod with a priority and a CPU request.
fn ranked(name: &str, priority: i32, cpu: &str, other: Value) -> Pod {
    let mut pod = json!({
        "metadata": {"labels": {"app": name}},
        "spec": {"priority": priority, "containers": requesting(json!({"cpu": cpu}))},
        "status": {"startTime": "2026-01-01T00:00:00Z"},
    });
    over(&mut pod, &other);
    full_pod(name, pod)
}

fn nomination(world: &mut World, pod: &Pod) -> Option<Nomination> {
    match world.decide(pod) {
        Decision::Unschedulable(refusal) => match refusal.nominated {
            Nominated::On(nomination) => Some(nomination),
            _ => None,
        },
        Decision::Placed(placement) => panic!("placed on {}", placement.node),
    }
}

fn victims(world: &mut World, pod: &Pod) -> (String, Vec<String>) {
    let nomination = nomination(world, pod).unwrap();
    let name = |key: &str| key.strip_prefix("default/").unwrap().to_owned();
    (
        nomination.node,
        nomination.victims.iter().map(|victim| name(&victim.key)).collect(),
    )
}

fn budget(app: &str, allowed: i32) -> PodDisruptionBudget {
    let budget = json!({
        "metadata": {"name": app, "namespace": "default"},
        "spec": {"selector": {"matchLabels": {"app": app}}},
        "status": {"disruptionsAllowed": allowed, "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1},
    });
    serde_json::from_value(budget).unwrap()
}

#[test]
fn fewest_and_least_important_victims_are_chosen() {
    let mut world = World::new([node("a", json!({}))])
        .run("a", ranked("low", 1, "1", json!({})))
        .run("a", ranked("mid", 5, "1", json!({})))
        .run(
            "a",
            ranked("old", 1, "1", json!({"status": {"startTime": "2025-01-01T00:00:00Z"}})),
        )
        .run("a", ranked("high", 100, "1", json!({})));
    assert_eq!(
        victims(&mut world, &ranked("p", 10, "1", json!({}))),
        ("a".into(), vec!["low".into()])
    );
    let both = vec!["old".to_owned(), "low".to_owned()];
    assert_eq!(
        victims(&mut world, &ranked("p", 10, "2", json!({}))),
        ("a".into(), both)
    );
    let message = world.node_or_message(&ranked("p", 10, "2", json!({})));
    assert_eq!(message, "0/1 nodes are available: 1 Insufficient cpu.");
}

#[test]
fn least_disruptive_node_is_nominated() {
    let start = |at: &str| json!({"status": {"startTime": at}});
    let table = [
        // Fewer PodDisruptionBudget violations win, regardless of priority.
        (
            vec![("a", "kept", 1, json!({}))],
            vec![("b", "free", 9, json!({}))],
            "b",
        ),
        // Then the lowest highest victim priority.
        (vec![("a", "x", 5, json!({}))], vec![("b", "y", 4, json!({}))], "b"),
        // Then the latest start time.
        (
            vec![("a", "x", 5, start("2026-01-02T00:00:00Z"))],
            vec![("b", "y", 5, start("2026-01-01T00:00:00Z"))],
            "a",
        ),
    ];
    for (one, two, expected) in table {
        let mut world = World::new([node("a", json!({})), node("b", json!({}))]);
        for (node, name, priority, other) in one.into_iter().chain(two) {
            world = world.run(node, ranked(name, priority, "3", other));
        }
        world.cluster.upsert_budget(&budget("kept", 0));
        assert_eq!(victims(&mut world, &ranked("p", 10, "3", json!({}))).0, expected);
    }
}

#[test]
fn victims_without_pdb_violation_are_preferred() {
    let mut world = World::new([node("a", json!({}))])
        .run("a", ranked("kept", 1, "2", json!({})))
        .run("a", ranked("free", 5, "2", json!({})));
    world.cluster.upsert_budget(&budget("kept", 0));
    assert_eq!(victims(&mut world, &ranked("p", 10, "2", json!({}))).1, ["free"]);
    world.cluster.upsert_budget(&budget("kept", 1));
    assert_eq!(victims(&mut world, &ranked("p", 10, "2", json!({}))).1, ["kept"]);
}

#[test]
fn not_every_pod_may_preempt() {
    let mut world = World::new([node("a", json!({}))]).run("a", ranked("low", 1, "4", json!({})));
    let no_claims = "0/1 nodes are available: 1 Insufficient cpu. no new claims to deallocate, preemption:";
    let polite = ranked("p", 10, "4", json!({"spec": {"preemptionPolicy": "Never"}}));
    let reason = "not eligible due to preemptionPolicy=Never.";
    assert_eq!(world.node_or_message(&polite), format!("{no_claims} {reason}"));
    let equal = ranked("p", 1, "4", json!({}));
    let reason = "0/1 nodes are available: 1 No preemption victims found for incoming pod.";
    assert_eq!(world.node_or_message(&equal), format!("{no_claims} {reason}"));
}

#[test]
fn pod_does_not_preempt_again_while_victims_terminate() {
    let leaving = json!({
        "metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"},
        "status": {"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"}]},
    });
    let mut world = World::new([node("a", json!({})), node("b", json!({}))])
        .run("a", ranked("low", 1, "4", leaving))
        .run("b", ranked("other", 1, "4", json!({})));
    let nominated = ranked("p", 10, "4", json!({"status": {"nominatedNodeName": "a"}}));
    let expected = "preemption: not eligible due to a terminating pod on the nominated node.";
    assert!(world.node_or_message(&nominated).ends_with(expected));
    assert!(nomination(&mut world, &ranked("q", 10, "4", json!({}))).is_some());
}

#[test]
fn nominated_pod_reserves_its_resources() {
    let mut world = World::new([node("a", json!({}))]);
    let important = ranked("p", 10, "4", json!({"status": {"nominatedNodeName": "a"}}));
    world.cluster.nominate(&important, "a");
    let lesser = ranked("q", 1, "1", json!({}));
    assert!(
        world
            .node_or_message(&lesser)
            .starts_with("0/1 nodes are available: 1 Insufficient cpu.")
    );
    assert_eq!(
        world.node_or_message(&ranked("r", 11, "1", json!({}))),
        "a",
        "what matters more goes first"
    );
    assert_eq!(world.place(&important), "a");
    assert!(world.node_or_message(&lesser).starts_with("0/1 nodes"));
    world.cluster.remove_pod("default/p");
    assert_eq!(world.node_or_message(&lesser), "a");
}

#[test]
fn lower_priority_nominations_are_displaced() {
    let mut world = World::new([node("a", json!({}))]).run("a", ranked("low", 1, "4", json!({})));
    world.cluster.nominate(&ranked("waiting", 5, "4", json!({})), "a");
    let nomination = nomination(&mut world, &ranked("p", 10, "4", json!({}))).unwrap();
    assert_eq!(nomination.displaced, ["default/waiting"]);
}

#[test]
fn anti_affinity_conflict_is_resolved_by_preemption() {
    let far = json!({"labelSelector": {"matchLabels": {"app": "low"}}, "topologyKey": "kubernetes.io/hostname"});
    let lonely = json!({"spec": {"affinity": {"podAntiAffinity":
        {"requiredDuringSchedulingIgnoredDuringExecution": [far]}}}});
    let mut world = World::new([node("a", json!({}))])
        .run("a", ranked("low", 1, "1", json!({})))
        .run("a", ranked("other", 1, "1", json!({})));
    assert_eq!(victims(&mut world, &ranked("p", 10, "1", lonely)).1, ["low"]);
    let plain = pod("q", json!({}));
    assert_eq!(world.node_or_message(&plain), "a");
}

#[test]
fn message_names_the_nominated_node_from_1_37() {
    let mut world = World::new([node("a", json!({}))]).run("a", ranked("low", 0, "4", json!({})));
    let high = ranked("high", 9, "1", json!({}));
    let before = world.node_or_message(&high);
    world.cluster = world
        .cluster
        .with_features(Features::for_version(KubernetesVersion::V1_37));
    let expected = format!("{before} preemption: found a potential placement for pod on node a, preempting 1 victims");
    assert_eq!(world.node_or_message(&high), expected);
}
