//! Tests of the steps, on objects as the API server stores them.

use engenho_client::Status;
use serde_json::json;

use super::*;
use crate::kinds::Rights;

const ALL: Rights = Rights {
    read: true,
    create: true,
    update: true,
    delete: true,
};
/// 2027-01-09T12:00:00Z.
const TIME_MS: u64 = 1_799_496_000_000;

/// Returns an object of `shop` with the fields of `more`, which may add to its metadata.
fn object(api_version: &str, kind: &str, name: &str, more: Value) -> Value {
    let metadata = json!({"name": name, "namespace": "shop", "uid": format!("{name}-1"), "resourceVersion": "7"});
    let mut object = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
    manifest::rebase(&mut object, &Value::Null, &more);
    object
}

fn core(kind: &str, name: &str, more: Value) -> Value {
    object("v1", kind, name, more)
}

fn with(object: &Value, more: Value) -> Value {
    let mut object = object.clone();
    manifest::rebase(&mut object, &Value::Null, &more);
    object
}

fn owned_by(api_version: &str, kind: &str, name: &str) -> Value {
    let owner = json!({"apiVersion": api_version, "kind": kind, "name": name, "uid": "gone", "controller": true});
    json!({"metadata": {"ownerReferences": [owner]}})
}

fn typed(values: &[Value], may: Rights) -> Vec<Object> {
    let typed = |value: &Value| {
        let api_version = text(&value["apiVersion"]);
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let kind = text(&value["kind"]);
        let kind = Kind {
            group: group.to_owned(),
            version: version.to_owned(),
            plural: format!("{}s", kind.to_lowercase()),
            kind: kind.to_owned(),
            namespaced: true,
            has_status: true,
            is_custom: group == "example.org",
            may,
        };
        let (kind, value) = (Rc::new(kind), value.clone());
        Object { kind, value }
    };
    values.iter().map(typed).collect()
}

fn planned(old: &[Value], live: &[Value], target: &str, may: Rights) -> (Steps, Owners) {
    let live = typed(live, may);
    let mut owners = Owners::default();
    for object in &live {
        owners.insert(&object.kind, &object.value);
    }
    let steps = plan(Inputs {
        kubernetes_version: "1.36",
        user: "system:serviceaccount:shop:robot",
        source: "shop",
        target,
        time_ms: TIME_MS,
        old: typed(old, may),
        live,
        owners: &owners,
        is_whole: true,
        removes: true,
    });
    (steps, owners)
}

fn actions(old: &[Value], live: &[Value], may: Rights) -> Vec<String> {
    let steps = planned(old, live, "shop", may).0.steps.into_iter();
    steps.map(|step| format!("{:?} {}", step.action, step.name)).collect()
}

fn step(old: &Value, live: Option<&Value>, target: &str) -> Step {
    let live = Vec::from_iter(live.cloned());
    planned(std::slice::from_ref(old), &live, target, ALL).0.steps.remove(0)
}

fn creation(old: &Value, target: &str) -> Value {
    step(old, None, target).creation(&Owners::default())
}

fn update(old: &Value, live: &Value) -> Option<Value> {
    let update = step(old, Some(live), "shop").update(live, &Owners::default());
    update.map(|(object, _)| object)
}

#[test]
fn objects_are_created_replaced_and_removed() {
    let map = |name, value: &str| core("ConfigMap", name, json!({"data": {"key": value}}));
    let old = [map("deleted", "1"), map("edited", "1"), map("same", "1")];
    let same = with(&old[2], json!({"metadata": {"uid": "new", "resourceVersion": "9"}}));
    let live = [map("edited", "2"), map("newer", "1"), same];
    let expected = ["Create deleted", "Replace edited", "Remove newer", "Keep same"];
    assert_eq!(actions(&old, &live, ALL), expected);
    let reader = Rights {
        read: true,
        ..Rights::default()
    };
    let expected = ["Skip deleted", "Skip edited", "Skip newer", "Keep same"];
    assert_eq!(actions(&old, &live, reader), expected);
}

#[test]
fn generated_objects_are_neither_created_nor_removed() {
    let generated = [
        core("Pod", "web-1", owned_by("apps/v1", "ReplicaSet", "web")),
        object("apps/v1", "ReplicaSet", "web", owned_by("apps/v1", "Deployment", "web")),
        object(
            "batch/v1",
            "Job",
            "nightly-1",
            owned_by("batch/v1", "CronJob", "nightly"),
        ),
        core("PersistentVolumeClaim", "scratch", owned_by("v1", "Pod", "web-1")),
        core("ConfigMap", "kube-root-ca.crt", json!({})),
        core("ConfigMap", "engenho-restore", json!({})),
    ];
    assert_eq!(actions(&generated, &[], ALL), [""; 0]);
    assert_eq!(actions(&[], &generated, ALL), [""; 0]);
}

#[test]
fn newer_claims_snapshots_and_hidden_tokens_stay() {
    let token = |name, created: &str| {
        let more = json!({"type": "kubernetes.io/service-account-token", "metadata": {"creationTimestamp": created}});
        core("Secret", name, more)
    };
    let live = [
        core("ServiceAccount", "default", json!({})),
        core("PersistentVolumeClaim", "data", json!({})),
        token("earlier", "2027-01-09T11:00:00Z"),
        token("later", "2027-01-09T13:00:00Z"),
        object("snapshot.storage.k8s.io/v1", "VolumeSnapshot", "monday", json!({})),
    ];
    let expected = [
        "Keep default",
        "Skip data",
        "Keep earlier",
        "Remove later",
        "Skip monday",
    ];
    assert_eq!(actions(&[], &live, ALL), expected);
    assert_eq!(actions(&live[4..], &[], ALL), ["Skip monday"]);
}

#[test]
fn restoring_account_is_not_removed() {
    let live = ["other", "robot"].map(|name| core("ServiceAccount", name, json!({})));
    assert_eq!(actions(&[], &live, ALL), ["Remove other", "Skip robot"]);
}

#[test]
fn terminating_object_counts_as_absent_except_an_earlier_claim() {
    let deleted = json!({"metadata": {"deletionTimestamp": "2027-01-09T11:00:00Z"}});
    let map = [core("ConfigMap", "a", json!({}))];
    let going = [with(&map[0], deleted.clone())];
    assert_eq!(actions(&map, &going, ALL), ["Create a"]);
    assert_eq!(actions(&going, &map, ALL), ["Remove a"]);
    let claim = core("PersistentVolumeClaim", "data", deleted);
    assert_eq!(planned(&[claim], &[], "shop", ALL).0.claims.len(), 1);
}

#[test]
fn owner_reference_follows_the_name_and_is_dropped_without_an_owner() {
    let secret = core("Secret", "password", owned_by("example.org/v1", "Database", "db"));
    let database = object("example.org/v1", "Database", "db", json!({}));
    let old = [secret, database];
    let (plan, owners) = planned(&old, &old[1..], "shop", ALL);
    assert_eq!(manifest::owners(&plan.steps[0].creation(&owners))[0]["uid"], "db-1");

    let (plan, owners) = planned(&old, &[], "shop", ALL);
    assert!(manifest::owners(&plan.steps[0].creation(&owners)).is_empty());
    assert_eq!(
        (plan.steps[0].name.as_str(), plan.steps[0].notes.len()),
        ("password", 0)
    );
    assert_eq!(step(&old[0], None, "shop").notes, ["without its owner Database db"]);
}

#[test]
fn written_jobs_are_suspended_once_and_untouched_ones_keep_running() {
    let labels = json!({"controller-uid": "x", "batch.kubernetes.io/controller-uid": "x"});
    let done = json!({"conditions": [{"type": "Complete", "status": "True"}]});
    let spec =
        json!({"suspend": false, "selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}}});
    let job = object("batch/v1", "Job", "migrate", json!({"spec": spec, "status": done}));
    let created = creation(&job, "shop");
    assert_eq!(
        created["spec"],
        json!({"suspend": true, "template": {"metadata": {"labels": {}}}})
    );

    let cron = object(
        "batch/v1",
        "CronJob",
        "nightly",
        json!({"spec": {"schedule": "@daily", "suspend": false}}),
    );
    let edited = with(&cron, json!({"spec": {"schedule": "@yearly"}}));
    let restored = update(&cron, &edited).unwrap();
    assert_eq!(restored["spec"], json!({"schedule": "@daily", "suspend": true}));
    assert_eq!((update(&cron, &restored), update(&cron, &cron)), (None, None));

    let pod = core("Pod", "once", json!({"status": {"phase": "Succeeded"}}));
    assert_eq!(actions(&[pod], &[], ALL), ["Skip once"]);
}

#[test]
fn replacement_keeps_present_finalizers_and_assigned_values() {
    let revision = |number: &str| json!({"deployment.kubernetes.io/revision": number});
    let old =
        json!({"metadata": {"annotations": revision("1"), "finalizers": ["a/b", "orphan"]}, "spec": {"replicas": 1}});
    let old = object("apps/v1", "Deployment", "web", old);
    let metadata = json!({"annotations": with(&revision("2"), json!({"x": "y"})), "finalizers": ["c/d"], "uid": "new"});
    let live = with(
        &old,
        json!({"metadata": metadata, "spec": {"replicas": 0, "paused": true}}),
    );
    let updated = update(&old, &live).unwrap();
    assert_eq!(updated["spec"], old["spec"]);
    assert_eq!(updated["metadata"]["annotations"], revision("2"));
    assert_eq!(updated["metadata"]["finalizers"], json!(["c/d", "a/b"]));
    assert_eq!(updated["metadata"]["uid"], "new");
    assert_eq!(update(&old, &updated), None);
}

#[test]
fn namespace_keeps_its_mark_of_tenants_and_its_status_annotations() {
    let old = core("Namespace", "shop", json!({}));
    let annotations = json!({"engenho.io/had-tenants": "true", "engenho.io/backup-summary": "x"});
    assert_eq!(
        update(&old, &with(&old, json!({"metadata": {"annotations": annotations}}))),
        None
    );
}

#[test]
fn token_secret_gets_a_new_token_and_no_step_shows_a_value() {
    let annotations = json!({"kubernetes.io/service-account.name": "a", "kubernetes.io/service-account.uid": "old"});
    let data = json!({"token": "c2VjcmV0", "ca.crt": "Y2E=", "namespace": "c2hvcA=="});
    let more =
        json!({"type": "kubernetes.io/service-account-token", "metadata": {"annotations": annotations}, "data": data});
    let token = core("Secret", "a", more);
    let created = creation(&token, "shop");
    assert!(created["data"].is_null() && !created.to_string().contains("\"old\""));
    assert_eq!(update(&token, &with(&token, json!({"data": {"token": "bmV3"}}))), None);

    let secret = core("Secret", "b", json!({"data": {"password": "c2VjcmV0"}}));
    let live = with(&secret, json!({"data": {"password": "bmV3"}}));
    let shown = json!(step(&secret, Some(&live), "shop"));
    assert_eq!(
        shown,
        json!({"object": "secret/b", "action": "replace", "fields": ["data.password"]})
    );
}

fn service() -> Value {
    let spec = json!({
        "type": "LoadBalancer", "clusterIP": "10.43.0.9", "clusterIPs": ["10.43.0.9"], "externalIPs": ["192.0.2.7"],
        "ports": [{"name": "a", "nodePort": 30001}, {"name": "b", "nodePort": 30002}],
    });
    let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.10"}]}});
    let metadata = json!({"annotations": {"metallb.io/loadBalancerIPs": "192.0.2.10"}});
    core(
        "Service",
        "web",
        json!({"metadata": metadata, "spec": spec, "status": status}),
    )
}

#[test]
fn service_gives_up_only_the_address_that_is_taken() {
    let old = service();
    let created = creation(&old, "shop");
    assert_eq!(created["spec"], old["spec"]);
    assert_eq!(
        created["metadata"]["annotations"][service::PREFERRED_ADDRESSES],
        "192.0.2.10"
    );

    let refusal = |field: &str| {
        let status = json!({"details": {"causes": [{"field": field}]}});
        Status::from_response(422, status.to_string().as_bytes())
    };
    let mut step = step(&old, None, "shop");
    assert!(!step.release_taken(&refusal("spec.type")));
    for field in ["spec.ports[1].nodePort", "spec.clusterIPs"] {
        assert!(step.release_taken(&refusal(field)) && !step.release_taken(&refusal(field)));
    }
    assert_eq!(
        step.desired["spec"]["ports"],
        json!([{"name": "a", "nodePort": 30001}, {"name": "b"}])
    );
    let ports = json!([{"name": "a", "nodePort": 30001}, {"name": "b", "nodePort": 31000}]);
    let live = with(
        &old,
        json!({"spec": {"clusterIP": "10.43.0.8", "clusterIPs": ["10.43.0.8"], "ports": ports}}),
    );
    assert_eq!(step.update(&live, &Owners::default()), None);
}

#[test]
fn copy_takes_no_address_or_host_and_its_subjects_follow() {
    let copied = creation(&service(), "copy");
    assert_eq!(copied["metadata"], json!({"name": "web", "namespace": "copy"}));
    assert_eq!(
        copied["spec"],
        json!({"type": "LoadBalancer", "ports": [{"name": "a"}, {"name": "b"}]})
    );
    let headless = core("Service", "db", json!({"spec": {"clusterIP": "None"}}));
    assert_eq!(creation(&headless, "copy")["spec"], headless["spec"]);
    for (group, kind) in [
        ("networking.k8s.io/v1", "Ingress"),
        ("gateway.networking.k8s.io/v1", "HTTPRoute"),
    ] {
        let route = object(group, kind, "web", json!({}));
        assert_eq!(step(&route, None, "copy").action, Action::Skip);
        assert_eq!(step(&route, None, "shop").action, Action::Create);
    }

    let subjects = |namespace: &str| {
        json!({"subjects": [
            {"kind": "ServiceAccount", "name": "app", "namespace": namespace},
            {"kind": "ServiceAccount", "name": "app", "namespace": "other"},
            {"kind": "User", "name": format!("system:serviceaccount:{namespace}:app")},
            {"kind": "Group", "name": format!("system:serviceaccounts:{namespace}")},
            {"kind": "User", "name": "shop"},
        ]})
    };
    let binding = object("rbac.authorization.k8s.io/v1", "RoleBinding", "app", subjects("shop"));
    assert_eq!(creation(&binding, "copy")["subjects"], subjects("copy")["subjects"]);
}

#[test]
fn volume_is_never_bound_to_a_deleted_claim() {
    let reference = |uid: &str| json!({"spec": {"claimRef": {"name": "data", "uid": uid}}});
    let old = core("PersistentVolume", "nfs", reference("gone"));
    assert_eq!(creation(&old, "shop")["spec"]["claimRef"], json!({"name": "data"}));
    let live = with(
        &with(&old, reference("new")),
        json!({"metadata": {"labels": {"a": "b"}}}),
    );
    assert_eq!(update(&old, &live).unwrap()["spec"], live["spec"]);
    assert!(step(&old, Some(&live), "shop").recreation_obstacle().is_some());
}

#[test]
fn differences_that_defaults_undo_are_not_planned() {
    let spec = json!({"replicas": 1, "updateStrategy": {"rollingUpdate": {"partition": 0}}});
    let old = object("apps/v1", "StatefulSet", "db", json!({"spec": spec}));
    let defaulted = with(
        &old,
        json!({"spec": {"updateStrategy": {"rollingUpdate": {"maxUnavailable": 1}}}}),
    );
    let tried = |live: &Value| {
        let mut step = step(&old, Some(live), "shop");
        assert!(step.fields.contains(&"spec.updateStrategy".to_owned()));
        step.limit_to(&defaulted);
        (step.action, step.fields.join(","))
    };
    assert_eq!(tried(&defaulted), (Action::Keep, String::new()));
    let scaled = with(&defaulted, json!({"spec": {"replicas": 3}}));
    assert_eq!(tried(&scaled), (Action::Replace, "spec.replicas".to_owned()));
    let edited = with(
        &old,
        json!({"spec": {"updateStrategy": {"rollingUpdate": {"maxUnavailable": 2}}}}),
    );
    assert_eq!(tried(&edited), (Action::Replace, "spec.updateStrategy".to_owned()));
}
