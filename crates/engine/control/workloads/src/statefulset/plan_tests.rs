//! Table tests of StatefulSet planning.

use engenho_controller_runtime::times;
use engenho_controller_testing::{assert_kept, samples, sent};
use serde_json::{Value, json};

use super::*;
use crate::pods::samples::pod;

fn set(replicas: i32, policy: &str, more: &Value) -> StatefulSet {
    let mut set = json!({
        "metadata": {"name": "db", "namespace": "ns", "uid": "set", "generation": 4},
        "spec": {
            "replicas": replicas, "podManagementPolicy": policy, "serviceName": "db",
            "selector": {"matchLabels": {"app": "db"}}, "template": {},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
        },
    });
    for (field, value) in more.as_object().into_iter().flatten() {
        set["spec"][field] = value.clone();
    }
    serde_json::from_value(set).unwrap()
}

/// Parses Pods given as `ordinal state revision`: `+` available, `.` not ready, `?` pending, `!` failed, `-` available
/// but terminating.
fn pods(text: &str) -> Vec<Arc<Pod>> {
    let read = |word: &str| {
        let at = word.find(|letter: char| !letter.is_ascii_digit()).unwrap();
        let (ordinal, state, revision) = (&word[..at], &word[at..=at], &word[at + 1..]);
        let (phase, ready) = match state {
            "+" | "-" => ("Running", Some(1)),
            "." => ("Running", None),
            "?" => ("Pending", None),
            _ => ("Failed", None),
        };
        let mut pod = pod(&format!("db-{ordinal}"), "n", phase, ready);
        if state == "-" {
            pod.metadata.deletion_timestamp = Some(times::typed(1000));
        }
        let labels = [
            ("controller-revision-hash", revision),
            ("statefulset.kubernetes.io/pod-name", &format!("db-{ordinal}")),
        ];
        pod.metadata.labels = Some(labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
        Arc::new(pod)
    };
    text.split_whitespace().map(read).collect()
}

fn decide(set: &StatefulSet, pods: &[Arc<Pod>], claims: &[PersistentVolumeClaim]) -> Plan {
    decide_with(Features::V1_34, set, pods, claims)
}

fn decide_with(features: Features, set: &StatefulSet, pods: &[Arc<Pod>], claims: &[PersistentVolumeClaim]) -> Plan {
    let template = PodTemplateSpec::default();
    let revision = |name| Revision {
        name,
        template: &template,
    };
    plan(View {
        set,
        current: revision("a"),
        update: revision("b"),
        pods,
        claim: &|name| {
            let mut claims = claims.iter();
            claims
                .find(|claim| claim.metadata.name.as_deref() == Some(name))
                .cloned()
                .map(Arc::new)
        },
        features,
        now_unix_ms: 100_000,
    })
}

/// Formats steps as `+name revision`, `-name`, `claims of name` and `own claim`.
fn describe(plan: &Plan) -> String {
    let name = |pod: &Pod| pod.metadata.name.clone().unwrap();
    let step = |step: &Step| match step {
        Step::Create { pod: Some(pod), .. } => format!("+{} {}", name(pod), revision(pod)),
        Step::Create { name, claims, .. } => format!("{} claims of {name}", claims.len()),
        Step::Relabel(pod) => format!("relabel {}", name(pod)),
        Step::Own(owned) => format!("own {}", owned.claim.metadata.name.as_ref().unwrap()),
        Step::Delete(pod) => format!("-{}", name(pod)),
    };
    plan.steps.iter().map(step).collect::<Vec<_>>().join(", ")
}

#[test]
fn pods_are_created_and_deleted_in_order() {
    let none = json!({});
    let partition = json!({"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}}});
    let on_delete = json!({"updateStrategy": {"type": "OnDelete"}});
    let from_five = json!({"ordinals": {"start": 5}});
    let table = [
        ("the first", 3, &none, "", "+db-0 b"),
        ("the next waits for the first", 3, &none, "0.b", ""),
        ("and comes when that is available", 3, &none, "0+b", "+db-1 b"),
        ("a gap is filled first", 3, &none, "0+b 2+b", "+db-1 b"),
        ("a failed one is replaced", 2, &none, "0!b 1+b", "-db-0"),
        ("nobody overtakes one that is ending", 2, &none, "0-b 1+a", ""),
        ("the last is no longer wanted", 1, &none, "0+b 1+b 2+b", "-db-2"),
        ("it goes even if it is broken", 1, &none, "0+b 1+b 2.b", "-db-2"),
        ("but not while one before it is broken too", 1, &none, "0+b 1.b 2.b", ""),
        ("not while another is ending", 1, &none, "0+b 1+b 2-b", ""),
        ("an update begins with the last", 3, &none, "0+a 1+a 2+a", "-db-2"),
        ("and gets on when that is available", 3, &none, "0+a 1+a 2+b", "-db-1"),
        ("not before", 3, &none, "0+a 1+a 2.b", ""),
        ("a partition stays", 3, &partition, "0+a 1+a 2+b", ""),
        ("also when one of its Pods is lost", 3, &partition, "0+a 2+b", "+db-1 a"),
        ("users delete what they want updated", 2, &on_delete, "0+a 1+a", ""),
        ("and get it new", 2, &on_delete, "0+a", "+db-1 b"),
        ("ordinals begin where they should", 2, &from_five, "0+b 5+b", "+db-6 b"),
        ("and others go", 2, &from_five, "0+b 5+b 6+b", "-db-0"),
    ];
    for (what, replicas, more, before, expected) in table {
        let plan = decide(&set(replicas, "OrderedReady", more), &pods(before), &[]);
        assert_eq!(describe(&plan), expected, "{what}");
    }
}

#[test]
fn parallel_sets_do_not_wait() {
    let table = [
        (3, "", "+db-0 b, +db-1 b, +db-2 b"),
        (3, "0.b", "+db-1 b, +db-2 b"),
        (1, "0.b 1+b 2.b", "-db-2, -db-1"),
        (3, "0+a 1+a 2+a", "-db-2"),
        (2, "0+a 1!a", "-db-1"),
    ];
    for (replicas, before, expected) in table {
        let plan = decide(&set(replicas, "Parallel", &json!({})), &pods(before), &[]);
        assert_eq!(describe(&plan), expected, "{before}");
    }
}

#[test]
fn rolling_update_stays_within_max_unavailable() {
    let features = Features::V1_34.with(Feature::MaxUnavailableStatefulSet, true);
    let all_old = "0+a 1+a 2+a 3+a";
    let table = [
        ("OrderedReady", json!(null), 0, all_old, "-db-3"),
        ("OrderedReady", json!(2), 0, all_old, "-db-3, -db-2"),
        ("OrderedReady", json!("80%"), 0, all_old, "-db-3, -db-2, -db-1"),
        ("OrderedReady", json!("1%"), 0, all_old, "-db-3"),
        ("OrderedReady", json!(3), 2, all_old, "-db-3, -db-2"),
        // The whole batch returns, in order, before the next one goes.
        ("OrderedReady", json!(2), 0, "0+a 1+a", "+db-2 b"),
        ("OrderedReady", json!(2), 0, "0+a 1+a 2+b 3.b", ""),
        ("Parallel", json!(2), 0, "0+a 1+a 2+b 3.b", "-db-1"),
        ("Parallel", json!(2), 0, "0+a 1+a 2-a", "+db-3 b"),
        ("Parallel", json!(1), 0, "0.b 1+a 2+a 3+b", ""),
        ("Parallel", json!(1), 0, "0.a 1!a 2+a 3+a", "-db-1, -db-0"),
        ("Parallel", json!(2), 0, "0.a 1+a 2+a 3+a", "-db-3, -db-0"),
        ("Parallel", json!(1), 1, "0.a 1+a 2+a 3+a", ""),
    ];
    for (policy, max, partition, before, expected) in table {
        let more = json!({"updateStrategy": {"rollingUpdate": {"maxUnavailable": max, "partition": partition}}});
        let plan = decide_with(features, &set(4, policy, &more), &pods(before), &[]);
        assert_eq!(describe(&plan), expected, "{policy} {max} {partition} {before}");
    }
}

#[test]
fn claims_are_created_first_and_follow_the_retention_policy() {
    let more = json!({
        "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Delete"},
    });
    let set = set(1, "OrderedReady", &more);
    let claim = |owner: Value| -> PersistentVolumeClaim {
        serde_json::from_value(json!({"metadata": {"name": "data-db-0", "ownerReferences": owner}})).unwrap()
    };
    let first = decide(&set, &[], &[]);
    assert!(matches!(&first.steps[..], [Step::Create { claims, .. }] if claims.len() == 1));
    let known = decide(&set, &[], &[claim(json!([]))]);
    assert!(matches!(&known.steps[..], [Step::Create { claims, .. }] if claims.is_empty()));
    let earlier = json!([{"apiVersion": "v1", "kind": "Pod", "name": "db-0", "uid": "earlier"}]);
    assert_eq!(
        describe(&decide(&set, &[], &[claim(earlier)])),
        "",
        "it waits until the old claim is gone"
    );
    assert_eq!(describe(&decide(&set, &pods("0?b"), &[])), "1 claims of db-0");

    let mut second = claim(json!([]));
    second.metadata.name = Some("data-db-1".to_owned());
    let plan = decide(&set, &pods("0+b 1+b"), &[claim(json!([])), second]);
    assert_eq!(describe(&plan), "own data-db-1, -db-1");
}

#[test]
fn status_counts_both_revisions_until_the_update_completes() {
    let set = set(3, "OrderedReady", &json!({}));
    let status = decide(&set, &pods("0+a 1+a 2+b"), &[]).status;
    assert_eq!(
        (status.replicas, status.ready_replicas, status.available_replicas),
        (3, Some(3), Some(3))
    );
    assert_eq!(
        (status.current_replicas, status.updated_replicas),
        (Some(1), Some(1)),
        "one is just being replaced"
    );
    assert_eq!(
        (status.current_revision.as_deref(), status.update_revision.as_deref()),
        (Some("a"), Some("b"))
    );
    let status = decide(&set, &pods("0+b 1+b 2+b"), &[]).status;
    assert_eq!(
        (status.current_replicas, status.current_revision.as_deref()),
        (Some(3), Some("b"))
    );
}

#[test]
fn terminating_set_only_updates_its_status() {
    let mut set = set(3, "OrderedReady", &json!({}));
    set.metadata.deletion_timestamp = Some(times::typed(0));
    let plan = decide(&set, &pods("0+b"), &[]);
    assert_eq!((plan.steps.len(), plan.status.replicas), (0, 1));
}

#[test]
fn plan_is_bounded_for_any_replica_count_and_template() {
    let none = json!({});
    let ordered = decide(&set(i32::MAX, "OrderedReady", &none), &pods("0+b"), &[]);
    assert_eq!(describe(&ordered), "+db-1 b");

    let parallel = decide(&set(i32::MAX, "Parallel", &none), &pods("2000000000!b"), &[]);
    assert_eq!(parallel.steps.len(), BURST + 1);
    assert!(describe(&parallel).ends_with("+db-499 b, -db-2000000000"));

    let large = json!({"template": {"metadata": {"annotations": {"a": "x".repeat(1_000_000)}}}});
    assert_eq!(decide(&set(1000, "Parallel", &large), &[], &[]).steps.len(), 2);

    let last = json!({"ordinals": {"start": i32::MAX - 1}});
    assert_eq!(decide(&set(i32::MAX, "Parallel", &last), &[], &[]).steps.len(), 1);
}

#[test]
fn claims_cannot_multiply_a_large_selector() {
    let labels: serde_json::Map<_, _> = (0..1000).map(|at| (format!("k{at}"), json!("v"))).collect();
    for (claims, is_ok) in [(1, true), (1000, false)] {
        let more = json!({"selector": {"matchLabels": labels}, "volumeClaimTemplates": vec![json!({}); claims]});
        let spec = set(1, "Parallel", &more).spec;
        assert_eq!(crate::statefulset::storage::check_size(&spec).is_ok(), is_ok);
    }
}

#[test]
fn writes_keep_fields_of_every_known_version() {
    for (json, mut set) in samples::<StatefulSet>() {
        let spec = set.spec.clone();
        let pod = sent(&new_pod(&set, &spec.template, "r", 0));
        assert_kept(
            &json["spec"]["template"]["spec"],
            &pod["spec"],
            &["hostname", "subdomain"],
        );
        for (at, claim) in claims(&set, &spec, 0).iter().enumerate() {
            let template = &json["spec"]["volumeClaimTemplates"][at];
            assert_kept(&template["spec"], &sent(claim)["spec"], &[]);
        }
        let current = Revision {
            name: "r",
            template: &spec.template,
        };
        let counted = status(&View {
            features: Features::V1_34,
            set: &set,
            current,
            update: current,
            pods: &[],
            claim: &|_| None,
            now_unix_ms: 0,
        });
        set.status = Some(counted);
        let owned = [
            "status.availableReplicas",
            "status.currentReplicas",
            "status.currentRevision",
            "status.observedGeneration",
            "status.readyReplicas",
            "status.replicas",
            "status.updateRevision",
            "status.updatedReplicas",
        ];
        assert_kept(&json, &sent(&set), &owned);
    }
}
