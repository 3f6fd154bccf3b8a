//! Tests of the rules for moving a pod.

use serde::de::DeserializeOwned;

use super::*;

const DISK: Fault = Fault::Unhealthy(Cause::DiskStalled);
const NETWORK: Fault = Fault::Unhealthy(Cause::NetworkLossy);

/// A ready pod of a Deployment, with a ready sibling on a healthy node.
struct Case {
    pod: Value,
    template: Value,
    strategy: Value,
    job: Value,
    siblings: Siblings,
}

fn typed<T: DeserializeOwned>(json: Value) -> T {
    serde_json::from_value(json).expect("a valid object")
}

fn toleration(key: &str, seconds: Option<i64>) -> Value {
    json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds})
}

/// Returns the decision on a changed case, after the fault has lasted for a minute.
fn decide(fault: Fault, change: impl FnOnce(&mut Case)) -> Result<Move, Stay> {
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "1", "controller": true});
    let tolerations = [NOT_READY, UNREACHABLE].map(|key| toleration(key, Some(300)));
    let mut case = Case {
        pod: json!({
            "metadata": {"name": "p", "ownerReferences": [owner]},
            "spec": {"containers": [], "tolerations": tolerations},
            "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
        }),
        template: json!({"containers": []}),
        strategy: json!({"type": "RollingUpdate"}),
        job: Value::Null,
        siblings: Siblings {
            healthy: 1,
            ..Siblings::default()
        },
    };
    change(&mut case);
    let spec =
        json!({"selector": {"matchLabels": {replacement::TEMPLATE_HASH: "h"}}, "template": {"spec": case.template}});
    let owner = if case.job.is_null() {
        let mut deployment = json!({"metadata": {}, "spec": spec});
        deployment["spec"]["strategy"] = case.strategy;
        let set = typed(json!({"metadata": {}, "spec": spec}));
        Owner::ReplicaSet(Arc::new(set), Some(Arc::new(typed(deployment))))
    } else {
        case.job["spec"]["template"] = spec["template"].clone();
        Owner::Job(Arc::new(typed(case.job)))
    };
    let is_known = case.pod["metadata"]["ownerReferences"][0]["kind"] == "ReplicaSet";
    let candidate = Candidate {
        pod: &typed(case.pod),
        owner: is_known.then_some(&owner),
        siblings: case.siblings,
        fault,
        lasted_ms: 60_000,
        is_shared: &|claim| claim == "shared",
    };
    candidate.decide()
}

fn is_blocked(decision: Result<Move, Stay>) -> bool {
    matches!(decision, Err(Stay::Because(_)))
}

#[test]
fn only_a_pod_that_its_controller_replaces_elsewhere_moves() {
    assert_eq!(decide(Fault::Dead, |_| {}), Ok(Move::Delete));
    assert_eq!(decide(DISK, |_| {}), Ok(Move::Evict));
    let of_kind = |kind: &str| {
        decide(Fault::Dead, |it| {
            it.pod["metadata"]["ownerReferences"][0]["kind"] = kind.into()
        })
    };
    assert_eq!([of_kind("DaemonSet"), of_kind("Node")], [Err(Stay::Quietly); 2]);
    assert!(is_blocked(of_kind("StatefulSet")) && is_blocked(of_kind("Database")));
    assert!(is_blocked(
        decide(Fault::Dead, |it| it.strategy["type"] = "Recreate".into())
    ));
    assert!(is_blocked(
        decide(Fault::Dead, |it| it.template["nodeName"] = "n".into())
    ));
    let exempt = decide(Fault::Dead, |it| {
        it.pod["metadata"]["annotations"][SWITCH] = "false".into()
    });
    assert_eq!(exempt, Err(Stay::Quietly));
}

#[test]
fn pod_with_state_stays() {
    for (mut volume, moves) in [
        (json!({"emptyDir": {}}), true),
        (json!({"configMap": {"name": "c"}}), true),
        (json!({"nfs": {"server": "s", "path": "/", "readOnly": true}}), true),
        (
            json!({"persistentVolumeClaim": {"claimName": "shared", "readOnly": true}}),
            true,
        ),
        (json!({"persistentVolumeClaim": {"claimName": "shared"}}), false),
        (
            json!({"persistentVolumeClaim": {"claimName": "own", "readOnly": true}}),
            false,
        ),
        (json!({"nfs": {"server": "s", "path": "/"}}), false),
        (json!({"hostPath": {"path": "/"}}), false),
        (json!({"ephemeral": {}}), false),
    ] {
        volume["name"] = "v".into();
        let decision = decide(Fault::Dead, |it| it.pod["spec"]["volumes"] = json!([volume]));
        assert_eq!(decision.is_ok(), moves, "{volume}");
    }
    let with_device = decide(Fault::Dead, |it| {
        it.pod["spec"]["resourceClaims"] = json!([{"name": "gpu"}])
    });
    assert!(is_blocked(with_device));
}

#[test]
fn pod_with_a_claim_is_reported_only_after_a_network_fault() {
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "own"}}]);
    let with_claim = |fault| decide(fault, |it| it.pod["spec"]["volumes"] = volumes.clone());
    assert!(is_blocked(with_claim(NETWORK)));
    assert_eq!(with_claim(DISK), Err(Stay::Quietly));
    assert_eq!(with_claim(Fault::Dead), Err(Stay::Quietly));
}

#[test]
fn tolerations_of_the_user_are_honoured() {
    let written = |fault, toleration: Value| {
        decide(fault, |it| {
            it.template["tolerations"] = json!([toleration]);
            it.pod["spec"]["tolerations"] = json!([toleration]);
        })
    };
    for fault in [Fault::Dead, DISK, NETWORK] {
        assert_eq!(written(fault, toleration(UNREACHABLE, Some(300))), Err(Stay::Quietly));
        assert!(is_blocked(written(fault, json!({"operator": "Exists"}))));
        assert!(written(fault, toleration("dedicated", None)).is_ok());
    }
    assert_eq!(written(NETWORK, toleration(UNREACHABLE, Some(60))), Ok(Move::Evict));
    assert_eq!(written(NETWORK, toleration(UNREACHABLE, Some(61))), Err(Stay::Quietly));
    let by_webhook = decide(Fault::Dead, |it| {
        it.pod["spec"]["tolerations"][1]["tolerationSeconds"] = 900.into()
    });
    assert_eq!(by_webhook, Err(Stay::Quietly));
}

#[test]
fn last_ready_pod_of_a_live_member_keeps_serving() {
    let last = |fault, max_surge: Value, degraded| {
        decide(fault, |it| {
            it.strategy["rollingUpdate"]["maxSurge"] = max_surge;
            (it.siblings.healthy, it.siblings.degraded) = (0, degraded);
        })
    };
    assert_eq!(last(DISK, json!("25%"), 0), Ok(Move::Release));
    assert!(is_blocked(last(DISK, json!(0), 0)) && is_blocked(last(NETWORK, json!("0%"), 0)));
    assert_eq!(last(DISK, json!(0), 1), Ok(Move::Evict));
    assert_eq!(last(Fault::Dead, json!(0), 0), Ok(Move::Delete));
    let pending = decide(DISK, |it| {
        (it.siblings.healthy, it.pod["status"]) = (0, json!({"phase": "Pending"}))
    });
    assert_eq!(pending, Ok(Move::Evict));
}

#[test]
fn move_never_fails_a_job() {
    let of_job = |fault, spec: Value, moving| {
        decide(fault, |it| {
            it.job = json!({"metadata": {}, "spec": spec, "status": {"failed": 1}});
            it.siblings.moving = moving;
        })
    };
    assert_eq!(of_job(Fault::Dead, json!({"backoffLimit": 2}), 0), Ok(Move::Delete));
    assert_eq!(of_job(DISK, json!({"backoffLimitPerIndex": 1}), 0), Ok(Move::Evict));
    assert!(is_blocked(of_job(Fault::Dead, json!({"backoffLimit": 2}), 1)));
    assert!(is_blocked(of_job(NETWORK, json!({"backoffLimit": 6}), 0)));
    for spec in [
        json!({"backoffLimit": 1}),
        json!({"backoffLimitPerIndex": 0}),
        json!({"podReplacementPolicy": "Failed"}),
        json!({"podFailurePolicy": {"rules": []}}),
    ] {
        assert!(is_blocked(of_job(Fault::Dead, spec.clone(), 0)), "{spec}");
    }
}
