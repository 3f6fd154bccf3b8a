//! Table tests of the ResourceClaim controller's decisions.

use std::sync::Arc;

use engenho_features::KubernetesVersion;
use engenho_scheduler::resource_claims::{self, ClaimName, FINALIZER};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimTemplate};
use serde_json::{Value, json};

use super::plan::{self, Need};

const THEN: &str = "2025-01-01T00:00:00Z";

fn pod(name: &str, node: &str, deleted: bool, status: Value) -> Pod {
    let metadata = json!({"name": name, "namespace": "n", "uid": name, "deletionTimestamp": deleted.then_some(THEN)});
    let entries = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
    let spec = json!({"containers": [], "nodeName": node, "resourceClaims": entries});
    serde_json::from_value(json!({"metadata": metadata, "spec": spec, "status": status})).unwrap()
}

/// An allocated claim that is reserved for pods whose UIDs equal their names.
fn claim(metadata: Value, consumers: &[&str]) -> ResourceClaim {
    let consumers: Vec<_> = consumers
        .iter()
        .map(|name| json!({"resource": "pods", "name": name, "uid": name}))
        .collect();
    let status = json!({"allocation": {}, "reservedFor": consumers});
    serde_json::from_value(json!({"metadata": metadata, "spec": {}, "status": status})).unwrap()
}

fn owner(name: &str, uid: &str) -> Value {
    json!([{"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid, "controller": true}])
}

#[test]
fn generated_claim_copies_the_template_and_is_owned_by_the_pod() {
    let spec = json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}});
    let given = json!({"labels": {"a": "b"}, "annotations": {"c": "d"}});
    let template = json!({"metadata": {"name": "t"}, "spec": {"metadata": given, "spec": spec}});
    let template: ResourceClaimTemplate = serde_json::from_value(template).unwrap();
    let owner = pod("p", "", false, json!({}));
    let newer = json!(plan::generate(&owner, "gpu", &template, KubernetesVersion::V1_36));
    assert!(newer["metadata"]["ownerReferences"][0]["blockOwnerDeletion"].is_null());
    let made = json!(plan::generate(&owner, "gpu", &template, KubernetesVersion::V1_34));
    assert_eq!(made["spec"], spec);
    assert_eq!(
        made["metadata"],
        json!({"generateName": "p-gpu-", "namespace": "n", "labels": {"a": "b"},
            "annotations": {"c": "d", "resource.kubernetes.io/pod-claim-name": "gpu"},
            "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": true,
                "blockOwnerDeletion": true}]})
    );
}

#[test]
fn long_names_are_shortened_to_a_valid_prefix() {
    let (p, c) = (|count| "p".repeat(count), |count| "c".repeat(count));
    let table = [
        (p(50), c(5), format!("{}-{}-", p(50), c(5))),
        (p(63), c(63), format!("{}-{}", p(28), c(28))),
        (format!("{}.{}", p(27), p(35)), c(63), format!("{}-{}", p(27), c(28))),
        (p(1), c(63), c(54)),
    ];
    for (pod, entry, expected) in table {
        assert_eq!(plan::name_prefix(&pod, &entry), expected);
    }
}

#[test]
fn claim_is_generated_once() {
    let annotations = json!({"resource.kubernetes.io/pod-claim-name": "gpu"});
    let made = [Arc::new(claim(
        json!({"name": "p-gpu-x", "annotations": annotations}),
        &[],
    ))];
    let recorded = |name: Value| json!({"resourceClaimStatuses": [{"name": "gpu", "resourceClaimName": name}]});
    let table = [
        (json!({}), &made[..0], Need::Generate("t")),
        (json!({}), &made[..], Need::Record("p-gpu-x")),
        (recorded(json!("p-gpu-x")), &made[..], Need::Nothing),
        (recorded(json!("p-gpu-x")), &made[..0], Need::Generate("t")),
        (recorded(json!("foreign")), &made[..], Need::Record("p-gpu-x")),
        (recorded(Value::Null), &made[..0], Need::Nothing),
    ];
    for (status, owned, expected) in table {
        let pod = pod("p", "", false, status.clone());
        assert_eq!(
            plan::need(&pod, &resource_claims::entries(&pod)[0], owned),
            expected,
            "{status}"
        );
    }
}

#[test]
fn only_bound_pods_get_a_reservation_on_allocated_claims() {
    let (external, generated) = (ClaimName::External("c"), ClaimName::Generated("c"));
    let mut unallocated = claim(json!({}), &[]);
    unallocated.status = None;
    let table = [
        ("node", external, claim(json!({}), &["other"]), true),
        (
            "node",
            generated,
            claim(json!({"ownerReferences": owner("p", "p")}), &[]),
            true,
        ),
        ("", external, claim(json!({}), &[]), false),
        ("node", generated, claim(json!({}), &[]), false),
        ("node", external, claim(json!({}), &["p"]), false),
        ("node", external, claim(json!({}), &["other"; 256]), false),
        ("node", external, claim(json!({"deletionTimestamp": THEN}), &[]), false),
        ("node", external, unallocated, false),
    ];
    for (row, (node, name, claim, expected)) in table.into_iter().enumerate() {
        let pod = pod("p", node, false, json!({}));
        assert_eq!(plan::needs_reservation(&pod, name, &claim), expected, "row {row}");
    }
}

#[test]
fn claim_is_released_when_its_last_pod_is_done() {
    let pod_named = |name: &str| {
        Some(Arc::new(match name {
            "running" => pod(name, "node", false, json!({"phase": "Running"})),
            "terminating" => pod(name, "node", true, json!({"phase": "Running"})),
            "done" => pod(name, "node", false, json!({"phase": "Succeeded"})),
            "unscheduled" => pod(name, "", true, json!({"phase": "Pending"})),
            _ => return None,
        }))
    };
    let protected = || json!({"finalizers": [FINALIZER]});
    let deleted = || json!({"finalizers": [FINALIZER], "deletionTimestamp": THEN});
    let owned = |name: &str, uid: &str| json!({"finalizers": [FINALIZER], "ownerReferences": owner(name, uid)});
    let mut foreign = claim(deleted(), &["gone"]);
    foreign.status.as_mut().unwrap().reserved_for.as_mut().unwrap()[0].resource = "jobs".to_owned();
    // The claim; then how many consumers remain if any is removed, deallocate, delete.
    let table = [
        (claim(protected(), &["running", "terminating"]), (None, false, false)),
        (
            claim(protected(), &["running", "done", "gone"]),
            (Some(1), false, false),
        ),
        (claim(protected(), &["done", "unscheduled"]), (Some(0), true, false)),
        (claim(json!({}), &["done"]), (Some(0), false, false)),
        (claim(protected(), &[]), (None, false, false)),
        (claim(deleted(), &[]), (None, true, false)),
        (claim(deleted(), &["running"]), (None, false, false)),
        (foreign, (None, false, false)),
        (claim(owned("done", "done"), &["done"]), (Some(0), true, true)),
        (
            claim(owned("done", "done"), &["done", "running"]),
            (Some(1), false, false),
        ),
        (claim(owned("running", "running"), &[]), (None, false, false)),
        (claim(owned("running", "predecessor"), &[]), (None, false, true)),
        (claim(owned("gone", "gone"), &["gone"]), (Some(0), true, false)),
    ];
    for (row, (claim, expected)) in table.into_iter().enumerate() {
        let plan = plan::release(&claim, pod_named);
        let remaining = plan.reserved_for.map(|consumers| consumers.len());
        assert_eq!((remaining, plan.deallocate, plan.delete), expected, "row {row}");
    }
}
