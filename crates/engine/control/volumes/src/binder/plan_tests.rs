//! Table tests of the PV binder's decisions.

use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::binder::matching::best;
use crate::binder::testing::{claim as claim_with, class, lines, volume as volume_with};

const NOW: u64 = 1_700_000_000_000;
const WAITING: &str = "Waiting for a volume to be created either by the external provisioner 'd.example.com' or manually \
                       by the system administrator. If volume creation is delayed, please verify that the provisioner \
                       is running and correctly registered.";

fn check(case: &str, steps: &[Step], expected: &[&str]) {
    assert_eq!(lines(steps), expected, "{case}");
}

#[test]
fn claim_without_volume_name_is_matched_or_provisioned() {
    let free = Arc::new(volume_with("v", &json!({})));
    let made = |mode: &str| class("fast", "d.example.com", &json!({"volumeBindingMode": mode}));
    let (now, later) = (made("Immediate"), made("WaitForFirstConsumer"));
    let none = class("fast", "kubernetes.io/no-provisioner", &json!({}));
    let moved = class("fast", "kubernetes.io/aws-ebs", &json!({}));
    let open = json!({"spec": {"storageClassName": null}});
    let chosen = json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "n1"}}});
    let asked = json!({"metadata": {"annotations": {
        "volume.kubernetes.io/storage-provisioner": "d.example.com",
        "volume.beta.kubernetes.io/storage-provisioner": "d.example.com"}}});
    let external = format!("Normal ExternalProvisioning of c: {WAITING}");
    let migrated = external.replace("d.example.com", "ebs.csi.aws.com");
    let (external, migrated) = (external.as_str(), migrated.as_str());
    let pods = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
    let none_set =
        "Normal FailedBinding of c: no persistent volumes available for this claim and no storage class is set";
    let cases: Vec<(&str, Value, View<'_>, Vec<&str>)> = vec![
        (
            "a volume is there",
            json!({}),
            View {
                found: Some(&free),
                ..View::default()
            },
            vec![
                "volume v for n/c#c1 ours",
                "volume v is Bound",
                "claim c names \"v\" of fast ours complete",
                "claim c is Bound with 5Gi",
            ],
        ),
        (
            "no class, and a default",
            open.clone(),
            View {
                default_class: Some("fast"),
                ..View::default()
            },
            vec!["claim c names \"\" of fast"],
        ),
        ("no class, and no default", open, View::default(), vec![none_set]),
        (
            "the class that says none",
            json!({"spec": {"storageClassName": ""}}),
            View {
                default_class: Some("fast"),
                ..View::default()
            },
            vec![none_set],
        ),
        (
            "made at once",
            json!({}),
            View {
                class: Some(&now),
                ..View::default()
            },
            vec!["claim c names \"\" of fast asked asked-beta", external],
        ),
        (
            "asked already",
            asked,
            View {
                class: Some(&now),
                ..View::default()
            },
            vec![external],
        ),
        (
            "a plugin that became a driver",
            json!({}),
            View {
                class: Some(&moved),
                ..View::default()
            },
            vec!["claim c names \"\" of fast asked asked-beta", migrated],
        ),
        (
            "waits for a Pod",
            json!({}),
            View {
                class: Some(&later),
                ..View::default()
            },
            vec!["Normal WaitForFirstConsumer of c: waiting for first consumer to be created before binding"],
        ),
        (
            "waits for a Pod's node",
            json!({}),
            View {
                class: Some(&later),
                waiting_pods: pods(&["p"]),
                ..View::default()
            },
            vec!["Normal WaitForPodScheduled of c: waiting for pod p to be scheduled"],
        ),
        (
            "waits for several Pods",
            json!({}),
            View {
                class: Some(&later),
                waiting_pods: pods(&["p", "q"]),
                ..View::default()
            },
            vec!["Normal WaitForPodScheduled of c: waiting for pods p,q to be scheduled"],
        ),
        (
            "a node is chosen",
            chosen,
            View {
                class: Some(&later),
                ..View::default()
            },
            vec!["claim c names \"\" of fast asked asked-beta", external],
        ),
        (
            "nobody makes volumes",
            json!({}),
            View {
                class: Some(&none),
                ..View::default()
            },
            vec!["Warning ProvisioningFailed of c: no volume plugin matched name: kubernetes.io/no-provisioner"],
        ),
        (
            "no such class",
            json!({}),
            View::default(),
            vec!["Warning ProvisioningFailed of c: storageclass.storage.k8s.io \"fast\" not found"],
        ),
    ];
    for (case, more, view, expected) in cases {
        check(case, &claim(&claim_with(&more), &view, NOW), &expected);
    }
}

#[test]
fn claim_with_volume_name_is_bound_or_rejected() {
    let names = json!({"spec": {"volumeName": "v"}});
    let bound = json!({"spec": {"volumeName": "v"}, "status": {"phase": "Bound", "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "5Gi"}}, "metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}}});
    let of = |uid: &str| json!({"spec": {"claimRef": {"namespace": "n", "name": "c", "uid": uid}}});
    let mut ended = bound.clone();
    ended["spec"]["volumeName"] = "".into();
    let half = ["volume v for n/c#c1", "volume v is Bound"];
    let rest = ["claim c names \"v\" of fast complete", "claim c is Bound with 5Gi"];
    let cases: Vec<(&str, &Value, Option<Value>, Vec<&str>)> = vec![
        ("not there yet", &names, None, vec![]),
        (
            "free",
            &names,
            Some(json!({})),
            vec!["volume v for n/c#c1 ours", half[1], rest[0], rest[1]],
        ),
        (
            "kept for the claim",
            &names,
            Some(of("")),
            vec![half[0], half[1], rest[0], rest[1]],
        ),
        ("half bound", &names, Some(of("c1")), vec![half[1], rest[0], rest[1]]),
        (
            "too small",
            &names,
            Some(json!({"spec": {"capacity": {"storage": "1Gi"}}})),
            vec!["Warning VolumeMismatch of c: Cannot bind to requested volume \"v\": requested PV is too small"],
        ),
        (
            "of another class",
            &names,
            Some(json!({"spec": {"storageClassName": "slow"}})),
            vec!["Warning VolumeMismatch of c: Cannot bind to requested volume \"v\": storageClassName does not match"],
        ),
        (
            "somebody else's",
            &names,
            Some(of("c0")),
            vec!["Warning FailedBinding of c: volume \"v\" already bound to a different claim."],
        ),
        (
            "all is well",
            &bound,
            Some({
                let mut volume = of("c1");
                volume["status"] = json!({"phase": "Bound"});
                volume
            }),
            vec![],
        ),
        (
            "the volume forgot",
            &bound,
            Some(json!({})),
            vec!["volume v for n/c#c1 ours", "volume v is Bound"],
        ),
        (
            "the volume is gone",
            &bound,
            None,
            vec![
                "claim c is Lost",
                "Warning ClaimLost of c: Bound claim has lost its PersistentVolume. Data on the volume is lost!",
            ],
        ),
        (
            "the name is gone",
            &ended,
            None,
            vec![
                "claim c is Lost",
                "Warning ClaimLost of c: Bound claim has lost reference to PersistentVolume. Data on the volume is \
                 lost!",
            ],
        ),
        (
            "two of them",
            &bound,
            Some(of("c0")),
            vec![
                "claim c is Lost",
                "Warning ClaimMisbound of c: Two claims are bound to the same volume, this one is bound incorrectly",
            ],
        ),
    ];
    for (case, more, named, expected) in cases {
        let named = named.map(|more| volume_with("v", &more));
        let view = View {
            named: named.as_ref(),
            ..View::default()
        };
        check(case, &claim(&claim_with(more), &view, NOW), &expected);
    }
}

#[test]
fn released_volumes_follow_their_reclaim_policy() {
    let taken = |policy: &str, phase: &str, by: Value| {
        json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": by}},
            "spec": {"persistentVolumeReclaimPolicy": policy,
                "claimRef": {"namespace": "n", "name": "c", "uid": "c1"}},
            "status": {"phase": phase}})
    };
    let ours = json!({"metadata": {"annotations": {"pv.kubernetes.io/bound-by-controller": "yes"}},
        "spec": {"claimRef": {"namespace": "n", "name": "c", "uid": "c1"}}, "status": {"phase": "Bound"}});
    let mut users = ours.clone();
    users["metadata"] = json!({});
    let elsewhere = json!({"spec": {"volumeName": "other"}});
    let (here, unnamed) = (json!({"spec": {"volumeName": "v"}}), json!({}));
    let block = json!({"spec": {"volumeMode": "Block"}});
    let undeletable = "error getting deleter volume plugin for volume \"v\": no deletable volume plugin matched";
    let (failed, failure_event) = (
        format!("volume v is Failed: {undeletable}"),
        format!("Warning VolumeFailedDelete of v: {undeletable}"),
    );
    let (failed, failure_event) = (failed.as_str(), failure_event.as_str());
    let driver = || json!("d.example.com");
    let cases: Vec<(&str, Value, Option<&Value>, Vec<&str>)> = vec![
        (
            "new",
            json!({"status": {"phase": "Pending"}}),
            None,
            vec!["volume v is Available"],
        ),
        ("bound", ours.clone(), Some(&here), vec![]),
        ("about to be bound", ours.clone(), Some(&unnamed), vec![]),
        (
            "never to be bound",
            ours.clone(),
            Some(&block),
            vec![
                "Warning VolumeMismatch of v: Cannot bind PersistentVolume to requested PersistentVolumeClaim \"c\" due \
                 to incompatible volumeMode.",
                "Warning VolumeMismatch of c: Cannot bind PersistentVolume \"v\" to requested PersistentVolumeClaim due \
                 to incompatible volumeMode.",
            ],
        ),
        (
            "the claim has another",
            ours,
            Some(&elsewhere),
            vec!["volume v for nobody", "volume v is Available"],
        ),
        (
            "the claim has another, and a user wished this one",
            users,
            Some(&elsewhere),
            vec!["volume v for n/c#", "volume v is Available"],
        ),
        (
            "made for a claim that has another",
            taken("Delete", "Bound", driver()),
            Some(&elsewhere),
            vec!["volume v is Released"],
        ),
        (
            "retained",
            taken("Retain", "Bound", Value::Null),
            None,
            vec!["volume v is Released"],
        ),
        (
            "deleted by who made it",
            taken("Delete", "Bound", driver()),
            None,
            vec!["volume v is Released"],
        ),
        (
            "nobody deletes it",
            taken("Delete", "Bound", Value::Null),
            None,
            vec!["volume v is Released", failed, failure_event],
        ),
        ("failed before", taken("Delete", "Failed", Value::Null), None, vec![]),
        (
            "nobody recycles it",
            taken("Recycle", "Released", Value::Null),
            None,
            vec![
                "volume v is Failed: No recycler plugin found for the volume!",
                "Warning VolumeFailedRecycle of v: No recycler plugin found for the volume!",
            ],
        ),
        (
            "a driver took over",
            taken("Delete", "Bound", json!("kubernetes.io/gce-pd")),
            None,
            vec!["volume v for n/c#c1 migrated"],
        ),
    ];
    for (case, more, claim, expected) in cases {
        let more = without_null_annotations(more);
        let claim = claim.map(claim_with);
        check(case, &volume(&volume_with("v", &more), claim.as_ref(), NOW), &expected);
    }
}

fn without_null_annotations(mut more: Value) -> Value {
    if let Some(annotations) = more.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.retain(|_, value| !value.is_null());
    }
    more
}

#[test]
fn the_smallest_volume_that_fits_is_chosen() {
    let sized = |name: &str, size: &str, more: Value| {
        let mut more = more;
        more["spec"]["capacity"] = json!({"storage": size});
        Arc::new(volume_with(name, &more))
    };
    let volume_index = vec![
        sized("small", "4Gi", json!({})),
        sized(
            "many",
            "5Gi",
            json!({"spec": {"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}}),
        ),
        sized("large", "20Gi", json!({})),
        sized("right", "10Gi", json!({"metadata": {"labels": {"disk": "ssd"}}})),
        sized(
            "leaving",
            "6Gi",
            json!({"metadata": {"deletionTimestamp": "2023-11-14T22:13:20Z"}}),
        ),
        sized("raw", "6Gi", json!({"spec": {"volumeMode": "Block"}})),
        sized("slow", "6Gi", json!({"spec": {"storageClassName": "slow"}})),
        sized(
            "taken",
            "6Gi",
            json!({"spec": {"claimRef": {"namespace": "n", "name": "other"}}}),
        ),
        sized("released", "6Gi", json!({"status": {"phase": "Released"}})),
    ];
    let mut with_kept = volume_index.clone();
    with_kept.push(sized(
        "kept",
        "30Gi",
        json!({"spec": {"storageClassName": "slow",
        "claimRef": {"namespace": "n", "name": "c"}}}),
    ));
    let modes = |mode: &str| json!({"spec": {"accessModes": [mode]}});
    let selecting = |disk: &str| json!({"spec": {"selector": {"matchLabels": {"disk": disk}}}});
    let cases = [
        (json!({}), &volume_index, false, Some("right")),
        (json!({}), &volume_index, true, None),
        (json!({}), &with_kept, false, Some("kept")),
        (json!({}), &with_kept, true, Some("kept")),
        (modes("ReadWriteMany"), &volume_index, false, Some("many")),
        (modes("ReadOnlyMany"), &volume_index, false, None),
        (selecting("ssd"), &volume_index, false, Some("right")),
        (selecting("hdd"), &volume_index, false, None),
        (json!({"spec": {"storageClassName": ""}}), &volume_index, false, None),
        (
            json!({"spec": {"volumeMode": "Block"}}),
            &volume_index,
            false,
            Some("raw"),
        ),
    ];
    for (more, volumes, is_delayed, expected) in cases {
        let found = best(&claim_with(&more), volumes, is_delayed).map(|volume| name(&volume.metadata));
        assert_eq!(found, expected, "{more}");
    }
}
