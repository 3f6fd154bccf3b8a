//! Table tests of Deployment planning.

use engenho_controller_runtime::times;
use engenho_controller_testing::{assert_kept, samples, sent};
use engenho_features::KubernetesVersion;
use serde_json::{Value, json};

use super::super::conditions::DONE;
use super::*;
use crate::replicas::samples::set;

/// Builds a Deployment with `maxSurge` and `maxUnavailable` of 1.
fn deployment(image: &str, replicas: i32, more: Value) -> Deployment {
    let labels = json!({"app": "web"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": image}]}});
    let mut deployment = json!({
        "metadata": {"name": "web", "namespace": "ns", "uid": "d", "generation": 1},
        "spec": {
            "replicas": replicas, "selector": {"matchLabels": labels}, "template": template,
            "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 1}},
            "progressDeadlineSeconds": 600, "revisionHistoryLimit": 2,
        },
    });
    merge(&mut deployment, more);
    serde_json::from_value(deployment).unwrap()
}

fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            from.into_iter()
                .for_each(|(key, value)| merge(into.entry(key).or_insert(Value::Null), value));
        }
        (into, from) => *into = from,
    }
}

/// Parses ReplicaSets given as `image size/present/available`, oldest first, annotated for `wanted` replicas.
fn sets(text: &str, wanted: i32) -> Vec<Arc<ReplicaSet>> {
    let rows = text.split(", ").filter(|row| !row.is_empty()).enumerate();
    let read = |(age, row): (usize, &str)| {
        let (image, counts) = row.split_once(' ').unwrap();
        let counts: Vec<i32> = counts.split('/').map(|count| count.parse().unwrap()).collect();
        let mut set = set(image, counts[0]);
        set.metadata.creation_timestamp = Some(times::typed(age as u64 * 1000));
        annotations::set_sizes(&mut set, wanted, wanted + 1);
        set.metadata
            .annotations
            .as_mut()
            .unwrap()
            .insert(annotations::REVISION.to_owned(), (age + 1).to_string());
        let status = set.status.as_mut().unwrap();
        (status.replicas, status.available_replicas) = (counts[1], Some(counts[2]));
        (status.ready_replicas, status.observed_generation) = (Some(counts[2]), Some(1));
        Arc::new(set)
    };
    rows.map(read).collect()
}

fn decide(deployment: &Deployment, sets: Vec<Arc<ReplicaSet>>, now_s: u64) -> Plan {
    plan(View {
        deployment,
        sets,
        has_pods: &|set| set.status.as_ref().unwrap().replicas > 0,
        features: Features::V1_34,
        now_unix_ms: now_s * 1000,
    })
}

/// Formats the writes: `+size` for a new ReplicaSet, `image from>to` for an update, `-image` for a deletion.
fn describe(plan: &Plan) -> String {
    let name = |set: &ReplicaSet| set.metadata.name.clone().unwrap();
    let write = |write: &Write| match write {
        Write::Create(set) => format!("+{}", replicas(set)),
        Write::Replace { set, from } => format!("{} {from}>{}", name(set), replicas(set)),
        Write::Delete(set) => format!("-{}", name(set)),
    };
    plan.writes.iter().map(write).collect::<Vec<_>>().join(", ")
}

#[test]
fn rollouts_go_step_by_step() {
    let table = [
        ("a new Deployment", "", 3, 3, "+3"),
        (
            "a new template: one more at first, one less",
            "a 3/3/3",
            3,
            3,
            "+1, a 3>2",
        ),
        ("what is not yet gone is still there", "a 2/3/3, b 1/1/0", 3, 3, ""),
        ("when it is gone, the next comes", "a 2/2/2, b 1/1/0", 3, 3, "b 1>2"),
        ("when new ones run, old ones go", "a 2/2/2, b 2/2/2", 3, 3, "a 2>0"),
        ("useless old ones go first", "a 3/3/1, b 1/1/0", 3, 3, "a 3>2"),
        ("the end", "a 0/0/0, b 3/3/3", 3, 3, ""),
        ("a larger Deployment", "b 3/3/3", 3, 5, "b 3>5"),
        ("a smaller Deployment", "b 3/3/3", 3, 1, "b 3>1"),
        (
            "a larger one in the midst of a rollout",
            "a 5/5/5, b 5/5/5",
            9,
            19,
            "b 5>10, a 5>10",
        ),
        ("an end of all", "a 2/2/2, b 2/2/2", 3, 0, "b 2>0, a 2>0"),
    ];
    for (what, before, was, wanted, expected) in table {
        let image = if what.starts_with("a new Deployment") { "a" } else { "b" };
        let plan = decide(&deployment(image, wanted, json!({})), sets(before, was), 0);
        let sized: Vec<String> = describe(&plan).split(", ").map(str::to_owned).collect();
        let resized = sized.into_iter().filter(|write| {
            write.split_once(' ').is_none_or(|(_, sizes)| {
                let (from, to) = sizes.split_once('>').unwrap();
                from != to
            })
        });
        assert_eq!(resized.collect::<Vec<_>>().join(", "), expected, "{what}");
    }
}

#[test]
fn new_replica_set_has_a_template_hash() {
    let plan = decide(
        &deployment("a", 2, json!({"metadata": {"annotations": {"note": "x"}}})),
        Vec::new(),
        0,
    );
    let Write::Create(set) = &plan.writes[0] else {
        panic!("{plan:?}")
    };
    let hash = &set.metadata.labels.as_ref().unwrap()[HASH];
    assert_eq!(set.metadata.name.as_deref(), Some(format!("web-{hash}").as_str()));
    let spec = &set.spec;
    assert_eq!(&spec.selector.match_labels.as_ref().unwrap()[HASH], hash);
    let annotations = set.metadata.annotations.as_ref().unwrap();
    let expected = [
        ("deployment.kubernetes.io/desired-replicas", "2"),
        ("deployment.kubernetes.io/max-replicas", "3"),
        ("deployment.kubernetes.io/revision", "1"),
        ("note", "x"),
    ];
    assert!(
        annotations
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
            .eq(expected)
    );
    let changed = plan.deployment.unwrap();
    assert_eq!(
        changed.metadata.annotations.as_ref().unwrap()[annotations::REVISION],
        "1"
    );
    assert!(is_same(set, &changed.spec.template));
}

#[test]
fn recreation_waits_for_the_last_old_pod() {
    let recreate = deployment(
        "b",
        3,
        json!({"spec": {"strategy": {"type": "Recreate", "rollingUpdate": null}}}),
    );
    let sized = |text: &str| {
        let mut sets = sets(text, 3);
        sets.iter_mut()
            .for_each(|set| annotations::set_sizes(Arc::make_mut(set), 3, 3));
        describe(&decide(&recreate, sets, 0))
    };
    assert_eq!(sized("a 3/3/3"), "a 3>0");
    assert_eq!(sized("a 0/1/1"), "");
    assert_eq!(sized("a 0/0/0"), "+3");
}

#[test]
fn a_paused_deployment_is_scaled_but_not_rolled_out() {
    let paused = deployment("b", 4, json!({"spec": {"paused": true}}));
    let plan = decide(&paused, sets("a 3/3/3", 3), 0);
    assert_eq!(describe(&plan), "a 3>4");
    let paused = plan.deployment.unwrap();
    let conditions = Conditions::new(paused.status.unwrap().conditions.unwrap(), 0);
    assert_eq!(conditions.reason(PROGRESSING), PAUSED);
}

#[test]
fn a_rollback_raises_the_revision() {
    let plan = decide(&deployment("a", 3, json!({})), sets("a 0/0/0, b 3/3/3", 3), 0);
    assert_eq!(describe(&plan), "a 0>1");
    let Write::Replace { set, .. } = &plan.writes[0] else {
        panic!("{plan:?}")
    };
    assert_eq!(annotations::revision(set), 3);
    assert_eq!(
        plan.deployment.unwrap().metadata.annotations.unwrap()[annotations::REVISION],
        "3"
    );
}

#[test]
fn old_revisions_are_deleted_after_the_rollout() {
    let status =
        json!({"status": {"replicas": 3, "updatedReplicas": 3, "availableReplicas": 3, "observedGeneration": 1}});
    let plan = decide(
        &deployment("e", 3, status),
        sets("a 0/0/0, b 0/0/0, c 0/0/0, d 0/0/0, e 3/3/3", 3),
        0,
    );
    assert_eq!(describe(&plan), "-a, -b");
}

#[test]
fn progressing_condition_tracks_the_rollout() {
    let reason = |deployment: &Deployment| {
        let conditions = deployment.status.clone().unwrap().conditions.unwrap();
        Conditions::new(conditions, 0).reason(PROGRESSING).to_owned()
    };
    let first = decide(&deployment("a", 2, json!({})), Vec::new(), 0);
    assert_eq!(first.requeue_ms, Some(601_000));
    let created = first.deployment.unwrap();
    assert_eq!(reason(&created), "NewReplicaSetCreated");

    let same = decide(&created, sets("a 2/0/0", 2), 1);
    assert_eq!(same.requeue_ms, Some(600_000));
    let running = decide(&created, sets("a 2/2/1", 2), 5).deployment.unwrap();
    assert_eq!(reason(&running), "ReplicaSetUpdated");

    let idle = decide(&running, sets("a 2/2/1", 2), 604);
    assert_eq!((idle.deployment, idle.requeue_ms), (None, Some(2_000)));
    let late = decide(&running, sets("a 2/2/1", 2), 606);
    assert_eq!(late.requeue_ms, None);
    assert_eq!(reason(&late.deployment.unwrap()), TIMED_OUT);

    let done = decide(&running, sets("a 2/2/2", 2), 9).deployment.unwrap();
    assert_eq!(reason(&done), DONE);
    let rest = decide(&done, sets("a 2/2/2", 2), 9_999);
    assert_eq!((rest.writes.len(), rest.deployment, rest.requeue_ms), (0, None, None));
}

#[test]
fn writes_keep_fields_of_every_known_version() {
    for (json, mut deployment) in samples::<Deployment>() {
        // Either would prevent the rollout.
        deployment.metadata.deletion_timestamp = None;
        deployment.spec.paused = None;
        let plan = decide(&deployment, Vec::new(), 0);
        let Write::Create(set) = &plan.writes[0] else {
            panic!("{plan:?}")
        };
        assert_kept(&json["spec"]["template"], &sent(set)["spec"]["template"], &[]);
        let owned = [
            "metadata.deletionTimestamp",
            "spec.paused",
            "status.availableReplicas",
            "status.observedGeneration",
            "status.readyReplicas",
            "status.replicas",
            "status.terminatingReplicas",
            "status.unavailableReplicas",
            "status.updatedReplicas",
        ];
        assert_kept(&json, &sent(&plan.deployment.unwrap()), &owned);
    }
}

#[test]
fn terminating_replicas_are_summed_if_all_are_known() {
    // The observed generation and the terminating replicas of two ReplicaSets.
    for (kubernetes, reported, expected) in [
        (KubernetesVersion::V1_34, [(1, Some(2)), (1, Some(3))], None),
        (KubernetesVersion::V1_36, [(1, Some(2)), (1, Some(3))], Some(5)),
        (KubernetesVersion::V1_36, [(1, Some(0)), (0, None)], Some(0)),
        (KubernetesVersion::V1_36, [(1, Some(2)), (1, None)], None),
    ] {
        let mut sets = sets("a 1/1/1, b 1/1/1", 2);
        for (set, (generation, count)) in sets.iter_mut().zip(reported) {
            let status = Arc::make_mut(set).status.as_mut().unwrap();
            (status.observed_generation, status.terminating_replicas) = (Some(generation), count);
        }
        let planned = plan(View {
            deployment: &deployment("b", 2, json!({})),
            sets,
            has_pods: &|_| true,
            features: Features::for_version(kubernetes),
            now_unix_ms: 0,
        });
        let status = planned.deployment.unwrap().status.unwrap();
        assert_eq!(status.terminating_replicas, expected, "{reported:?}");
    }
}
