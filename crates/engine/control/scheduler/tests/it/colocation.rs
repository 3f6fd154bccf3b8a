//! Colocation of the pods of a claim of the built-in driver.

use std::sync::Arc;

use engenho_scheduler::{Config, Decision, Event, Nominated, PvInfo, PvcInfo, SchedulingQueue, StorageClassInfo};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};

use crate::it::world::{World, full_pod, node, over, requesting};

const PINNED: &str = "could not share persistentvolumeclaim \"data\" with its pods on node a";

fn storage_node(name: &str, mut other: Value) -> Node {
    let offer = json!({"metadata": {"annotations": {"storage.engenho.io/node": "{}"}}});
    over(&mut other, &offer);
    node(name, other)
}

/// Returns the nodes `a`, `b` and `c`, and the bound claim `data` of this driver.
fn world(driver: &str) -> World {
    let mut world = World::new(["a", "b", "c"].map(|name| storage_node(name, json!({}))));
    let claim = json!({"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
        "spec": {"volumeName": "v", "accessModes": ["ReadWriteMany"]}});
    let volume = json!({"spec": {"csi": {"driver": driver, "volumeHandle": "v"}}});
    let storage = &mut world.cluster.storage;
    let claim = PvcInfo::new(&serde_json::from_value(claim).unwrap());
    storage.claims.insert("default/data".into(), claim);
    let volume = PvInfo::new(&serde_json::from_value(volume).unwrap());
    storage.volumes.insert("v".into(), volume);
    world
}

fn built_in() -> World {
    world("volume.engenho.io")
}

/// Builds a pod that uses the claim and one CPU.
fn user(name: &str, other: Value) -> Pod {
    let mut pod = json!({"spec": {"containers": requesting(json!({"cpu": "1"})),
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]}});
    over(&mut pod, &other);
    full_pod(name, pod)
}

fn terminating() -> Value {
    json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}})
}

#[test]
fn pods_scheduled_at_once_share_a_node_only_with_the_built_in_driver() {
    let mut unbound = built_in();
    let class = json!({"provisioner": "engenho.io/volume", "volumeBindingMode": "WaitForFirstConsumer"});
    let class = StorageClassInfo::new(&serde_json::from_value(class).unwrap());
    let claim = PvcInfo::new(&serde_json::from_value(json!({"spec": {"storageClassName": "r"}})).unwrap());
    unbound.cluster.storage.classes.insert("r".into(), class);
    unbound.cluster.storage.claims.insert("default/data".into(), claim);
    for (mut world, expected) in [(built_in(), 1), (unbound, 1), (world("nfs.csi.k8s.io"), 3)] {
        let mut nodes = Vec::from(["p", "q", "r"].map(|name| world.place(&user(name, json!({})))));
        assert!(nodes.iter().all(|node| node.len() == 1), "{nodes:?}");
        nodes.dedup();
        assert_eq!(nodes.len(), expected, "{nodes:?}");
    }
}

#[test]
fn refusal_names_the_claim_and_what_is_wrong_with_its_node() {
    let apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution":
        [{"topologyKey": "kubernetes.io/hostname", "labelSelector": {}}]}});
    let on_b = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms":
        [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["b"]}]}]}}});
    for (a, spec, expected) in [
        (
            json!({"unschedulable": true}),
            json!({}),
            "1 node(s) were unschedulable",
        ),
        (
            json!({}),
            json!({"containers": requesting(json!({"cpu": "4"}))}),
            "1 Insufficient cpu",
        ),
        (
            json!({}),
            json!({"affinity": apart}),
            "1 node(s) didn't match pod anti-affinity",
        ),
        (json!({}), json!({"affinity": on_b}), "1 node(s) could not share"),
    ] {
        let mut world = built_in().run("a", user("old", json!({})));
        world.cluster.upsert_node(&storage_node("a", json!({"spec": a})));
        let message = world.node_or_message(&user("new", json!({"spec": spec})));
        assert!(message.contains(PINNED) && message.contains(expected), "{message}");
    }
}

#[test]
fn only_the_first_live_pod_that_can_attach_the_volume_pins_others() {
    let new = user("new", json!({}));
    let started = |time: &str| json!({"status": {"startTime": format!("2026-01-01T{time}:00Z")}});
    let mut world = built_in()
        .run("b", user("stuck", started("02:00")))
        .run("a", user("old", started("01:00")));
    assert!(world.verdicts(&new)["b"].contains(PINNED));
    world.cluster.remove_node("a");
    assert_eq!(world.node_or_message(&new), "b");
    world.cluster.upsert_node(&node("b", json!({})));
    assert_eq!(world.node_or_message(&new), "c");
    for state in [terminating(), json!({"status": {"phase": "Succeeded"}})] {
        let verdicts = built_in().run("a", user("old", state)).verdicts(&new);
        assert!(verdicts.values().all(|verdict| verdict == "ok"), "{verdicts:?}");
    }
    assert_eq!(built_in().run("a", user("old", terminating())).place(&new), "a");
}

#[test]
fn running_pod_pins_others_even_on_a_node_with_a_problem() {
    let waiting = user("stuck", json!({"status": {"startTime": "2026-01-01T00:00:00Z"}}));
    let mut world = built_in().run("b", waiting).run("a", user("old", json!({})));
    let running = json!({"spec": {"nodeName": "a"}, "status": {"phase": "Running"}});
    world.cluster.upsert_pod(&user("old", running));
    world.cluster.upsert_node(&node("a", json!({})));
    assert!(world.verdicts(&user("new", json!({})))["b"].contains(PINNED));
    world.cluster.remove_pod("default/old");
    assert_eq!(world.node_or_message(&user("new", json!({}))), "b");
}

#[test]
fn node_without_volume_support_is_refused_only_for_the_built_in_driver() {
    let problem = json!({"metadata": {"annotations": {"storage.engenho.io/node": r#"{"problem": "no fuse"}"#}}});
    for (mut world, expected) in [(built_in(), "could not run sized"), (world("nfs.csi.k8s.io"), "ok")] {
        world.cluster.upsert_node(&node("a", json!({})));
        world.cluster.upsert_node(&node("b", problem.clone()));
        let verdicts = world.verdicts(&user("new", json!({})));
        assert!(
            verdicts["a"].contains(expected) && verdicts["b"].contains(expected),
            "{verdicts:?}"
        );
        assert_eq!(verdicts["c"], "ok");
    }
}

#[test]
fn preemption_makes_room_on_the_node_of_the_claim() {
    let filler = full_pod(
        "filler",
        json!({"spec": {"containers": requesting(json!({"cpu": "3"}))}}),
    );
    let important = json!({"spec": {"priority": 10}});
    let mut world = built_in().run("a", user("old", important.clone())).run("a", filler);
    let Decision::Unschedulable(refusal) = world.decide(&user("new", important)) else {
        panic!("the pod was placed");
    };
    let Nominated::On(nomination) = refusal.nominated else {
        panic!("{}", refusal.message);
    };
    assert_eq!(nomination.node, "a");
    assert_eq!(
        Vec::from_iter(nomination.victims.iter().map(|victim| &victim.key)),
        ["default/filler"]
    );
}

#[test]
fn nominated_pod_pins_the_pods_that_do_not_outrank_it() {
    let mut world = built_in();
    let nominee = user("nominee", json!({}));
    world.cluster.nominate(&nominee, "a");
    assert!(world.verdicts(&user("peer", json!({})))["b"].contains(PINNED));
    assert_eq!(
        world.verdicts(&user("high", json!({"spec": {"priority": 1}})))["b"],
        "ok"
    );
    assert_eq!(world.verdicts(&nominee)["b"], "ok");
}

#[test]
fn pinned_pod_is_retried_when_the_claim_or_a_node_becomes_free() {
    let (old, leaving) = (user("old", json!({})), user("old", terminating()));
    let (plain, offering) = (node("b", json!({})), storage_node("b", json!({})));
    for (event, expected) in [
        (
            Event::PodChanged {
                before: &old,
                now: &leaving,
            },
            1,
        ),
        (
            Event::PodChanged {
                before: &leaving,
                now: &leaving,
            },
            0,
        ),
        (Event::PodLeft(&old), 1),
        (Event::NodeLeft, 1),
        (
            Event::Node {
                before: Some(&plain),
                now: &offering,
            },
            1,
        ),
        (
            Event::Node {
                before: None,
                now: &plain,
            },
            0,
        ),
    ] {
        let mut queue = SchedulingQueue::new(&Config::default());
        queue.upsert(Arc::new(user("new", json!({}))), 0);
        queue.pop(0).unwrap();
        queue.refused("default/new", [engenho_scheduler::Plugin::VolumeRestrictions].into(), 0);
        assert_eq!(queue.changed(event, 0), expected, "{event:?}");
    }
}
