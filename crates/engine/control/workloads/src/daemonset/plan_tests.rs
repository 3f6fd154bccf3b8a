//! Table tests of DaemonSet planning, and a property test of rolling updates.

use engenho_controller_runtime::times;
use engenho_controller_testing::{assert_kept, samples, sent};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::pods::samples::pod;

fn set(strategy: Value) -> DaemonSet {
    serde_json::from_value(json!({
        "metadata": {"name": "log", "namespace": "ns", "uid": "ds", "generation": 2},
        "spec": {"selector": {}, "template": {}, "updateStrategy": strategy},
    }))
    .unwrap()
}

fn rolling(surge: Value, unavailable: Value) -> DaemonSet {
    set(json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}}))
}

fn daemon(name: &str, node: &str, state: &str, revision: &str) -> Pod {
    let (phase, ready) = match state {
        "+" | "-" => ("Running", Some(1)),
        "." => ("Running", None),
        "!" => ("Failed", None),
        _ => ("Succeeded", None),
    };
    let mut pod = pod(name, node, phase, ready);
    if state == "-" {
        pod.metadata.deletion_timestamp = Some(times::typed(1000));
    }
    pod.metadata.labels = Some([(HASH.to_owned(), revision.to_owned())].into());
    pod
}

/// Parses nodes `n0, n1, …`, each with its Pods as `state revision` (`+` available, `.` not ready, `!` failed, `$`
/// succeeded, `-` terminating). `~` marks a node that gets no new Pod, `x` an ineligible one, `?` a deleted one.
fn nodes(text: &str) -> NodeMap {
    let (mut rows, mut pods) = (NodeMap::new(), Vec::new());
    for (number, node) in text.split(", ").enumerate() {
        let name = format!("n{number}");
        let mut fit = Some(Fit::Run);
        for (place, word) in node.split_whitespace().enumerate() {
            match word {
                "~" => fit = Some(Fit::Stay),
                "x" => fit = Some(Fit::No),
                "?" => fit = None,
                _ => {
                    let pod = daemon(&format!("{name}-{place}"), &name, &word[..1], &word[1..]);
                    pods.push(Arc::new(pod));
                }
            }
        }
        if fit.is_some() {
            rows.insert(name, NodePods { fit, pods: Vec::new() });
        }
    }
    place(&mut rows, pods);
    rows
}

fn describe(plan: &Plan) -> String {
    let delete = plan
        .delete
        .iter()
        .map(|pod| format!("-{}", pod.metadata.name.as_ref().unwrap()));
    let create = plan.create.iter().map(|node| format!("+{node}"));
    create.chain(delete).collect::<Vec<_>>().join(" ")
}

fn decide(set: &DaemonSet, text: &str) -> String {
    describe(&plan(set, &nodes(text), "b", &mut Backoff::default(), 100_000))
}

#[test]
fn each_node_has_one_pod() {
    let set = set(json!({"type": "OnDelete"}));
    let table = [
        ("+b, , .b", "+n1"),
        ("-b, +a", ""),
        ("+b +b .b", "-n0-1 -n0-2"),
        ("x +b, ~ +b, ~, x", "-n0-1"),
        ("!b, $b", "-n0-0 -n1-0"),
        ("? +b", ""),
    ];
    for (before, expected) in table {
        assert_eq!(decide(&set, before), expected, "{before}");
    }
    let mut lost = nodes("? +b");
    let pod = Arc::make_mut(&mut lost.get_mut("n0").unwrap().pods[0]);
    pod.spec.as_mut().unwrap().node_name = None;
    assert_eq!(
        describe(&plan(&set, &lost, "b", &mut Backoff::default(), 0)),
        "-n0-1",
        "it can never be bound"
    );
}

#[test]
fn rolling_update_respects_max_unavailable() {
    let one = rolling(json!(0), json!(1));
    let half = rolling(json!(0), json!("50%"));
    let table = [
        (&one, "+a, +a, +a", "-n0-0"),
        (&one, "-a, +a, +a", ""),
        (&one, ".b, +a, +a", ""),
        (&one, "+b, +a, +a", "-n1-0"),
        (&one, ".a, +a, .a", "-n0-0 -n2-0"),
        (&half, "+a, +a, +a", "-n0-0 -n1-0"),
        (&half, "+b, +b, +b", ""),
    ];
    for (set, before, expected) in table {
        assert_eq!(decide(set, before), expected, "{before}");
    }
}

#[test]
fn a_surge_creates_before_it_deletes() {
    let set = rolling(json!(1), json!(0));
    let table = [
        ("+a, +a", "+n0"),
        ("+a .b, +a", ""),
        ("+a +b, +a", "-n0-0"),
        (".a, +a", "+n0 +n1"),
        ("-b, +b", "+n0"),
        ("~ +a, +b", "-n0-1"),
        ("~ +a, .b", ""),
    ];
    for (before, expected) in table {
        assert_eq!(decide(&set, before), expected, "{before}");
    }
}

#[test]
fn a_pod_is_made_for_its_node() {
    let mut set = rolling(json!(0), json!(1));
    set.metadata.annotations = Some([("deprecated.daemonset.template.generation".to_owned(), "3".to_owned())].into());
    let pod = new_pod(&set, "b", "n5");
    assert_eq!(target(&pod), Some("n5"));
    assert!(is_updated(&pod, "b") && !is_updated(&pod, "a"));
    assert_eq!(pod.metadata.labels.as_ref().unwrap()["pod-template-generation"], "3");
    assert_eq!(pod.metadata.generate_name.as_deref(), Some("log-"));
    assert_eq!(pod.spec.unwrap().tolerations.unwrap().len(), 6);
}

#[test]
fn the_status_counts_nodes() {
    let set = set(json!({"type": "OnDelete"}));
    let status = status(&set, &nodes("+b, .b, +a, , ~ +b, x"), "b", 100_000);
    let counts = [
        status.desired_number_scheduled,
        status.current_number_scheduled,
        status.number_misscheduled,
    ];
    assert_eq!((counts, status.number_ready), ([4, 3, 1], 2));
    assert_eq!((status.number_available, status.number_unavailable), (Some(2), Some(2)));
    assert_eq!(status.updated_number_scheduled, Some(2));
}

proptest! {
    #[test]
    fn an_update_keeps_its_limits(
        count in 1..7usize,
        limit in 1..4usize,
        surges in any::<bool>(),
        acts in proptest::collection::vec((0..3u8, 0..16usize), 0..120),
    ) {
        let set = if surges { rolling(json!(limit), json!(0)) } else { rolling(json!(0), json!(limit)) };
        let mut all: Vec<Pod> = (0..count).map(|node| daemon(&format!("a{node}"), &format!("n{node}"), "+", "a")).collect();
        let mut made = 0;
        let fair = (0..60 * count).map(|turn| ((turn % 3) as u8, turn));
        let random = acts.len();
        for (turn, (act, which)) in acts.into_iter().chain(fair).enumerate() {
            match act {
                // The controller reconciles.
                0 => {
                    let mut rows: NodeMap = (0..count)
                        .map(|node| (format!("n{node}"), NodePods { fit: Some(Fit::Run), pods: Vec::new() }))
                        .collect();
                    place(&mut rows, all.iter().cloned().map(Arc::new));
                    let plan = plan(&set, &rows, "b", &mut Backoff::default(), 100_000);
                    let gone: Vec<_> = plan.delete.iter().map(|pod| pod.metadata.name.clone()).collect();
                    for pod in all.iter_mut().filter(|pod| gone.contains(&pod.metadata.name)) {
                        pod.metadata.deletion_timestamp = Some(times::typed(1000));
                    }
                    for node in plan.create {
                        made += 1;
                        all.push(daemon(&format!("b{made}"), &node, ".", "b"));
                    }
                }
                // A Pod becomes ready.
                1 => {
                    let mut young: Vec<_> = all.iter_mut().filter(|pod| !pods::is_ready(pod)).collect();
                    if !young.is_empty() {
                        let which = which % young.len();
                        let ready = pod("", "", "Running", Some(1)).status;
                        young[which].status = ready;
                    }
                }
                // A terminating Pod disappears.
                _ => {
                    let ending: Vec<_> = (0..all.len()).filter(|index| pods::is_terminating(&all[*index])).collect();
                    if !ending.is_empty() {
                        all.remove(ending[which % ending.len()]);
                    }
                }
            }
            let there: Vec<&Pod> = all.iter().filter(|pod| !pods::is_terminating(pod)).collect();
            let served = |node: &usize| {
                let mut there = there.iter();
                there.any(|pod| pods::node(pod) == format!("n{node}") && pods::is_ready(pod))
            };
            let missing = (0..count).filter(|node| !served(node)).count();
            prop_assert!(missing <= if surges { 0 } else { limit }, "{missing} nodes without a Pod in turn {turn} of {random}");
            let most = if surges { count + limit } else { count };
            prop_assert!(there.len() <= most, "more than {most} Pods in turn {turn}");
        }
        prop_assert!(all.len() == count && all.iter().all(|pod| is_updated(pod, "b") && pods::is_ready(pod)));
    }
}

#[test]
fn writes_keep_fields_of_every_known_version() {
    for (json, mut set) in samples::<DaemonSet>() {
        let pod = sent(&new_pod(&set, "hash", "node"));
        let pinned = "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution";
        assert_kept(&json["spec"]["template"]["spec"], &pod["spec"], &[pinned]);
        set.status = Some(status(&set, &NodeMap::new(), "hash", 0));
        let owned = [
            "status.currentNumberScheduled",
            "status.desiredNumberScheduled",
            "status.numberAvailable",
            "status.numberMisscheduled",
            "status.numberReady",
            "status.numberUnavailable",
            "status.observedGeneration",
            "status.updatedNumberScheduled",
        ];
        assert_kept(&json, &sent(&set), &owned);
    }
}
