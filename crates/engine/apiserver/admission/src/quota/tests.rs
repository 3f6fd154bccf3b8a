//! Tests of quota admission for each kind of object.

use engenho_features::Features;
use serde_json::json;

use super::*;
use crate::lookup::tests::{FakeStore, pods, rejection, request};

fn quota(spec: Value, hard: Value, used: Value) -> FakeStore {
    let metadata = json!({"name": "q", "namespace": "n", "resourceVersion": "7"});
    let object = json!({"metadata": metadata, "spec": spec, "status": {"hard": hard, "used": used}});
    FakeStore::of(&[("", "resourcequotas", object)])
}

/// Returns the new usage, or the rejection message.
fn planned(request: &Request<'_>, object: &Value, old: Option<&Value>, stored: &FakeStore) -> Result<Value, String> {
    match plan(request, object, old, stored) {
        Ok(updates) => Ok(match updates.as_slice() {
            [] => Value::Null,
            [one] => {
                assert_eq!((&*one.name, &*one.resource_version), ("q", "7"));
                one.new_status["used"].clone()
            }
            _ => unreachable!("there is one quota"),
        }),
        refusal => Err(rejection(refusal)),
    }
}

fn pod(requests: Value, limits: Value) -> Value {
    json!({"spec": {"containers": [{"name": "c", "resources": {"requests": requests, "limits": limits}}]}})
}

fn create(group: &'static str, plural: &'static str) -> Request<'static> {
    Request {
        namespace: "n",
        ..request(Operation::Create, group, plural)
    }
}

#[test]
fn pod_is_charged_for_requests_and_limits() {
    let stored = quota(
        json!({}),
        json!({"requests.cpu": "1", "limits.memory": "1Gi", "pods": "5"}),
        json!({"requests.cpu": "400m", "limits.memory": "512Mi", "pods": "1"}),
    );
    let of =
        |requests: Value, limits: Value| planned(&pods(Operation::Create, ""), &pod(requests, limits), None, &stored);
    assert_eq!(
        of(json!({"cpu": "600m"}), json!({"memory": "512Mi"})),
        Ok(json!({"requests.cpu": "1", "limits.memory": "1Gi", "pods": "2"}))
    );
    assert_eq!(
        of(json!({"cpu": "700m"}), json!({"memory": "10Mi"})).unwrap_err(),
        "exceeded quota: q, requested: requests.cpu=700m, used: requests.cpu=400m, limited: requests.cpu=1"
    );
    assert_eq!(
        of(json!({"cpu": "5"}), json!({"memory": "5Gi"})).unwrap_err(),
        "exceeded quota: q, requested: limits.memory=5Gi,requests.cpu=5, used: limits.memory=512Mi,requests.cpu=400m, \
         limited: limits.memory=1Gi,requests.cpu=1"
    );
    assert_eq!(
        of(json!({}), json!({})).unwrap_err(),
        "failed quota: q: must specify limits.memory for: c; requests.cpu for: c"
    );
}

#[test]
fn dry_run_returns_no_updates() {
    let stored = quota(json!({}), json!({"pods": "1"}), json!({"pods": "0"}));
    let mut request = pods(Operation::Create, "");
    assert_eq!(planned(&request, &json!({}), None, &stored), Ok(json!({"pods": "1"})));
    request.dry_run = true;
    assert_eq!(planned(&request, &json!({}), None, &stored), Ok(Value::Null));
}

#[test]
fn scoped_quota_ignores_other_pods() {
    let stored = quota(
        json!({"scopes": ["BestEffort"]}),
        json!({"pods": "0"}),
        json!({"pods": "0"}),
    );
    let of = |requests: Value| planned(&pods(Operation::Create, ""), &pod(requests, json!({})), None, &stored);
    assert_eq!(of(json!({"cpu": "1m"})), Ok(Value::Null));
    assert_eq!(
        of(json!({})).unwrap_err(),
        "exceeded quota: q, requested: pods=1, used: pods=0, limited: pods=0"
    );
}

#[test]
fn uncalculated_usage_rejects_request() {
    let stored = quota(json!({}), json!({"pods": "1", "count/pods": "1"}), json!({"pods": "0"}));
    assert_eq!(
        planned(&pods(Operation::Create, ""), &json!({}), None, &stored).unwrap_err(),
        "status unknown for quota: q, resources: count/pods,pods"
    );
    let fresh = quota(json!({"hard": {"pods": "0"}}), Value::Null, Value::Null);
    assert_eq!(
        planned(&pods(Operation::Create, ""), &json!({}), None, &fresh),
        Ok(Value::Null)
    );
}

#[test]
fn resize_is_charged_for_the_increase() {
    let stored = quota(
        json!({}),
        json!({"cpu": "2", "pods": "9"}),
        json!({"cpu": "1", "pods": "1"}),
    );
    let of = |from: &str, to: &str| {
        let mut old = pod(json!({"cpu": from}), json!({}));
        old["metadata"] = json!({"resourceVersion": "1"});
        let new = pod(json!({"cpu": to}), json!({}));
        planned(&pods(Operation::Update, "resize"), &new, Some(&old), &stored)
    };
    assert_eq!(of("1", "1500m"), Ok(json!({"cpu": "1500m", "pods": "1"})));
    assert_eq!(of("1", "500m"), Ok(Value::Null));
    assert_eq!(
        of("1", "3").unwrap_err(),
        "exceeded quota: q, requested: cpu=2, used: cpu=1, limited: cpu=2"
    );
    let stored = quota(json!({}), json!({"cpu": "2"}), json!({"cpu": "1"}));
    let update = pods(Operation::Update, "");
    assert_eq!(
        planned(&update, &pod(json!({"cpu": "9"}), json!({})), None, &stored),
        Ok(Value::Null)
    );
}

#[test]
fn claim_is_charged_by_size_and_class() {
    let stored = quota(
        json!({}),
        json!({"requests.storage": "10Gi", "gold.storageclass.storage.k8s.io/requests.storage": "2Gi"}),
        json!({"requests.storage": "1Gi", "gold.storageclass.storage.k8s.io/requests.storage": "0"}),
    );
    let of = |class: &str, size: &str| {
        let claim = json!({"spec": {"storageClassName": class, "resources": {"requests": {"storage": size}}}});
        planned(&create("", "persistentvolumeclaims"), &claim, None, &stored)
    };
    let gold = "gold.storageclass.storage.k8s.io/requests.storage";
    assert_eq!(of("gold", "1Gi"), Ok(json!({"requests.storage": "2Gi", gold: "1Gi"})));
    assert_eq!(
        of("tin", "0.5"),
        Ok(json!({"requests.storage": "1073741825", gold: "0"}))
    );
    assert_eq!(
        of("gold", "3Gi").unwrap_err(),
        format!("exceeded quota: q, requested: {gold}=3Gi, used: {gold}=0, limited: {gold}=2Gi")
    );
}

#[test]
fn service_is_charged_by_type() {
    let stored = quota(
        json!({}),
        json!({"services": "5", "services.nodeports": "1", "services.loadbalancers": "1"}),
        json!({"services": "0", "services.nodeports": "0", "services.loadbalancers": "0"}),
    );
    let of = |spec: Value| planned(&create("", "services"), &json!({"spec": spec}), None, &stored);
    let used = |ports: &str, balanced: &str| {
        Ok(json!({"services": "1", "services.nodeports": ports, "services.loadbalancers": balanced}))
    };
    assert_eq!(of(json!({"type": "ClusterIP", "ports": [{}]})), used("0", "0"));
    assert_eq!(of(json!({"type": "NodePort", "ports": [{}]})), used("1", "0"));
    assert_eq!(of(json!({"type": "LoadBalancer", "ports": [{}]})), used("1", "1"));
    let given = json!({
        "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{}, {}, {"nodePort": 30000}],
    });
    assert_eq!(of(given), used("1", "1"));
    assert_eq!(
        of(json!({"type": "NodePort", "ports": [{}, {}]})).unwrap_err(),
        "exceeded quota: q, requested: services.nodeports=2, used: services.nodeports=0, limited: services.nodeports=1"
    );
}

#[test]
fn resource_claim_is_charged_for_maximum_devices() {
    let gpu = "gpu.deviceclass.resource.k8s.io/devices";
    let stored = quota(json!({}), json!({gpu: "40"}), json!({gpu: "0"}));
    let of = |requests: Value| {
        let claim = json!({"spec": {"devices": {"requests": requests}}});
        planned(&create("resource.k8s.io", "resourceclaims"), &claim, None, &stored)
    };
    let exactly = |count: i64| json!({"exactly": {"deviceClassName": "gpu", "count": count}});
    assert_eq!(of(json!([exactly(2), exactly(3)])), Ok(json!({gpu: "5"})));
    assert_eq!(
        of(json!([{"exactly": {"deviceClassName": "gpu", "allocationMode": "All"}}])),
        Ok(json!({gpu: "32"}))
    );
    let either = json!({"firstAvailable": [
        {"deviceClassName": "gpu", "count": 1}, {"deviceClassName": "gpu", "count": 4}, {"deviceClassName": "x", "count": 9},
    ]});
    assert_eq!(of(json!([either])), Ok(json!({gpu: "4"})));
    let admin = json!({"exactly": {"deviceClassName": "gpu", "count": 1, "adminAccess": true}});
    assert_eq!(of(json!([admin])), Ok(json!({gpu: "1"})));
}

#[test]
fn object_count_applies_to_all_resources_but_events() {
    let stored = quota(
        json!({}),
        json!({"count/deployments.apps": "1", "configmaps": "1", "count/configmaps": "2"}),
        json!({"count/deployments.apps": "1", "configmaps": "0", "count/configmaps": "0"}),
    );
    assert_eq!(
        planned(&create("apps", "deployments"), &json!({}), None, &stored).unwrap_err(),
        "exceeded quota: q, requested: count/deployments.apps=1, used: count/deployments.apps=1, \
         limited: count/deployments.apps=1"
    );
    assert_eq!(
        planned(&create("", "configmaps"), &json!({}), None, &stored),
        Ok(json!({"count/deployments.apps": "1", "configmaps": "1", "count/configmaps": "1"}))
    );
    let events = quota(json!({}), json!({"count/events": "0"}), json!({"count/events": "0"}));
    assert_eq!(
        planned(&create("", "events"), &json!({}), None, &events),
        Ok(Value::Null)
    );
}

#[test]
fn extended_resource_is_charged_by_request() {
    let stored = quota(
        json!({}),
        json!({"requests.a.b/gpu": "1"}),
        json!({"requests.a.b/gpu": "0"}),
    );
    let of = |count: &str| {
        planned(
            &pods(Operation::Create, ""),
            &pod(json!({"a.b/gpu": count}), json!({})),
            None,
            &stored,
        )
    };
    assert_eq!(of("1"), Ok(json!({"requests.a.b/gpu": "1"})));
    assert_eq!(
        of("2").unwrap_err(),
        "exceeded quota: q, requested: requests.a.b/gpu=2, used: requests.a.b/gpu=0, limited: requests.a.b/gpu=1"
    );
    assert_eq!(
        of("-1").unwrap_err(),
        "quota usage is negative for resource(s): requests.a.b/gpu"
    );
}

#[test]
fn used_sums_objects_in_scope() {
    let quota = json!({"spec": {"hard": {"pods": "9", "cpu": "9", "services": "1"}, "scopes": ["NotTerminating"]}});
    let running = pod(json!({"cpu": "1"}), json!({}));
    let mut done = running.clone();
    done["status"] = json!({"phase": "Succeeded"});
    let mut ending = running.clone();
    ending["spec"]["activeDeadlineSeconds"] = json!(1);
    let all = [running.clone(), done, ending, running];
    assert_eq!(
        Value::Object(used(
            &quota,
            "",
            "pods",
            all.iter(),
            &ExtendedResources::new(Features::V1_34)
        )),
        json!({"pods": "2", "cpu": "2"})
    );
    assert_eq!(
        Value::Object(used(
            &quota,
            "",
            "pods",
            [].iter(),
            &ExtendedResources::new(Features::V1_34)
        )),
        json!({"pods": "0", "cpu": "0"})
    );
}

#[test]
fn pod_that_enters_a_scope_is_charged() {
    let old = json!({"metadata": {"resourceVersion": "3"}, "spec": {"containers": []}});
    let mut new = old.clone();
    new["spec"]["activeDeadlineSeconds"] = 5.into();
    let of = |used: &str, new: &Value| {
        let stored = quota(
            json!({"scopes": ["Terminating"]}),
            json!({"pods": "1"}),
            json!({"pods": used}),
        );
        planned(&pods(Operation::Update, ""), new, Some(&old), &stored)
    };
    assert_eq!(of("0", &new), Ok(json!({"pods": "1"})));
    assert!(
        of("1", &new)
            .unwrap_err()
            .starts_with("exceeded quota: q, requested: pods=1")
    );
    assert_eq!(of("1", &old), Ok(Value::Null));
}

#[test]
fn devices_are_charged_once_under_each_extended_resource_name() {
    use engenho_features::{Features, KubernetesVersion};

    let amounts = |explicit: &str, implicit: &str| json!({"requests.a.b/gpu": explicit, "requests.deviceclass.resource.kubernetes.io/gpu": implicit});
    let mut stored = quota(json!({}), amounts("9", "9"), amounts("0", "0"));
    let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "a.b/gpu"}});
    let mut owner = pod(json!({"deviceclass.resource.kubernetes.io/gpu": "2"}), json!({}));
    owner["metadata"] = json!({"name": "p", "namespace": "n", "uid": "u"});
    stored
        .0
        .extend([("resource.k8s.io", "deviceclasses", class), ("", "pods", owner.clone())]);
    let mut claim = json!({"spec": {"devices": {"requests": [{"exactly": {"deviceClassName": "gpu", "count": 2}}]}}});
    let (mut of_pod, mut of_claim) = (create("", "pods"), create("resource.k8s.io", "resourceclaims"));
    assert_eq!(planned(&of_pod, &owner, None, &stored), Ok(Value::Null));
    assert_eq!(planned(&of_claim, &claim, None, &stored), Ok(Value::Null));

    of_pod.gates = Features::for_version(KubernetesVersion::V1_36).into();
    of_claim.gates = of_pod.gates;
    assert_eq!(planned(&of_pod, &owner, None, &stored), Ok(amounts("0", "2")));
    assert_eq!(planned(&of_claim, &claim, None, &stored), Ok(amounts("2", "2")));
    claim["metadata"] = json!({
        "name": "first", "namespace": "n", "annotations": {"resource.kubernetes.io/extended-resource-claim": "true"},
        "ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true}],
    });
    assert_eq!(planned(&of_claim, &claim, None, &stored), Ok(amounts("2", "0")));
    stored.0.push(("resource.k8s.io", "resourceclaims", claim.clone()));
    claim["metadata"]["name"] = json!("second");
    assert_eq!(planned(&of_claim, &claim, None, &stored), Ok(amounts("2", "2")));
}
