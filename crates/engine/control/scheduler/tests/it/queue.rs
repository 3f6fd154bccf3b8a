//! The scheduling queue: order, gates, backoff and queueing hints.

use std::sync::Arc;

use engenho_scheduler::{Config, Event, Plugin, QueueStats, SchedulingQueue};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use crate::it::world::{full_pod, node, pod, requesting};

fn ranked(name: &str, priority: i32) -> Arc<Pod> {
    Arc::new(pod(name, json!({"priority": priority})))
}

fn next(queue: &mut SchedulingQueue, now_ms: u64) -> Option<String> {
    queue.pop(now_ms).and_then(|pod| pod.metadata.name.clone())
}

fn stats(active: usize, backoff: usize, unschedulable: usize, gated: usize) -> QueueStats {
    QueueStats {
        active,
        backoff,
        unschedulable,
        gated,
    }
}

#[test]
fn pods_are_popped_by_priority_then_age() {
    let mut queue = SchedulingQueue::new(&Config::default());
    for (at, (name, priority)) in [("b", 1), ("a", 1), ("c", 2)].into_iter().enumerate() {
        queue.upsert(ranked(name, priority), at as u64);
    }
    assert_eq!(
        ["c", "b", "a"].map(Some),
        [(); 3].map(|()| next(&mut queue, 9)).each_ref().map(Option::as_deref)
    );
    assert_eq!(next(&mut queue, 9), None);
    assert!(queue.has("default/a"));
    queue.remove("default/a");
    assert!(!queue.has("default/a"));
}

#[test]
fn gated_pods_wait_until_their_gates_are_gone() {
    let mut queue = SchedulingQueue::new(&Config::default());
    let gated = |gates: Value| Arc::new(pod("p", json!({"schedulingGates": gates})));
    queue.upsert(gated(json!([{"name": "quota"}])), 0);
    assert_eq!((next(&mut queue, 0), queue.stats()), (None, stats(0, 0, 0, 1)));
    queue.upsert(gated(json!([])), 1);
    assert_eq!(next(&mut queue, 1).as_deref(), Some("p"));
}

#[test]
fn error_backoff_doubles_up_to_the_maximum() {
    let mut queue = SchedulingQueue::new(&Config::default());
    queue.upsert(ranked("p", 0), 0);
    let mut now = 0;
    for wait in [1_000, 2_000, 4_000, 8_000, 10_000, 10_000] {
        assert!(next(&mut queue, now).is_some());
        queue.failed("default/p", now);
        assert_eq!(queue.next_ms(), Some(now + wait));
        assert_eq!(next(&mut queue, now + wait - 1), None);
        now += wait;
    }
}

#[test]
fn only_relevant_events_requeue_unschedulable_pods() {
    let big = Arc::new(pod("p", json!({"containers": requesting(json!({"cpu": "4"}))})));
    let small = json!({"status": {"allocatable": {"cpu": "1"}}});
    let (left, came) = (full_pod("x", json!({})), node("n", json!({})));
    let tiny = node("n", small);
    let cordoned = node("n", json!({"spec": {"unschedulable": true}}));
    let table = [
        (
            Plugin::NodeResourcesFit,
            Event::Node {
                before: None,
                now: &came,
            },
            1,
        ),
        (
            Plugin::NodeResourcesFit,
            Event::Node {
                before: None,
                now: &tiny,
            },
            0,
        ),
        (
            Plugin::NodeResourcesFit,
            Event::Node {
                before: Some(&tiny),
                now: &came,
            },
            1,
        ),
        (
            Plugin::NodeResourcesFit,
            Event::Node {
                before: Some(&came),
                now: &came,
            },
            0,
        ),
        (Plugin::NodeResourcesFit, Event::PodLeft(&left), 1),
        (
            Plugin::NodeUnschedulable,
            Event::Node {
                before: Some(&cordoned),
                now: &came,
            },
            1,
        ),
        (Plugin::NodeUnschedulable, Event::PodLeft(&left), 0),
        (Plugin::VolumeBinding, Event::Volume, 1),
        (Plugin::NodeAffinity, Event::Volume, 0),
    ];
    for (plugin, event, helped) in table {
        let mut queue = SchedulingQueue::new(&Config::default());
        queue.upsert(Arc::clone(&big), 0);
        assert!(next(&mut queue, 0).is_some());
        queue.refused("default/p", [plugin].into(), 0);
        assert_eq!(queue.stats(), stats(0, 0, 1, 0));
        assert_eq!(queue.changed(event, 100), helped, "{plugin} {event:?}");
        assert_eq!(queue.stats(), stats(0, helped, 1 - helped, 0));
    }
}

#[test]
fn event_during_scheduling_requeues_the_pod() {
    let mut queue = SchedulingQueue::new(&Config::default());
    queue.upsert(ranked("p", 0), 0);
    assert!(next(&mut queue, 0).is_some());
    queue.changed(Event::Volume, 1);
    queue.refused("default/p", [Plugin::VolumeBinding].into(), 2);
    assert_eq!(queue.stats(), stats(0, 1, 0, 0));
    // With an empty active queue, the pod is popped from backoff immediately.
    assert_eq!(next(&mut queue, 3).as_deref(), Some("p"));
}

#[test]
fn unschedulable_pod_is_retried_after_five_minutes_or_an_update() {
    let mut queue = SchedulingQueue::new(&Config::default());
    queue.upsert(ranked("p", 0), 0);
    assert!(next(&mut queue, 0).is_some());
    queue.refused("default/p", [Plugin::NodeAffinity].into(), 0);
    assert_eq!(next(&mut queue, 299_999), None);
    assert_eq!(next(&mut queue, 300_000).as_deref(), Some("p"));
    queue.refused("default/p", [Plugin::NodeAffinity].into(), 300_000);
    let changed = pod("p", json!({"tolerations": [{"operator": "Exists"}]}));
    queue.upsert(Arc::new(changed), 310_000);
    assert_eq!(queue.stats(), stats(1, 0, 0, 0));
}
