//! Storing, updating and removing objects.

use engenho_apiserver::encryption::MAGIC;
use engenho_store::KeyRange;

use super::*;

fn service(name: &str, host: u8, node_port: u16) -> Value {
    let (ip, ports) = (format!("10.96.7.{host}"), json!([{"port": 80, "nodePort": node_port}]));
    let spec = json!({"type": "NodePort", "clusterIP": ip, "clusterIPs": [ip], "ports": ports});
    object("v1", "Service", &format!("default/{name}"), json!({"spec": spec}))
}

/// Returns a CRD that stores v1, prefers v2, and converts through a webhook that does not exist.
fn crd() -> Value {
    let names = json!({"kind": "Db", "listKind": "DbList", "plural": "dbs", "singular": "db"});
    let schema =
        json!({"openAPIV3Schema": {"type": "object", "properties": {"size": {"type": "integer", "maximum": 5}}}});
    let versions =
        ["v1", "v2"].map(|name| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema}));
    let webhook =
        json!({"conversionReviewVersions": ["v1"], "clientConfig": {"service": {"namespace": "x", "name": "x"}}});
    let conditions = ["NamesAccepted", "Established"].map(|name| json!({"type": name, "status": "True"}));
    let fields = json!({
        "spec": {"group": "x.test", "scope": "Namespaced", "names": names, "versions": versions,
                 "conversion": {"strategy": "Webhook", "webhook": webhook}},
        "status": {"acceptedNames": names, "storedVersions": ["v1"], "conditions": conditions},
    });
    object(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        "dbs.x.test",
        fields,
    )
}

fn db(name: &str) -> Value {
    object("x.test/v1", "Db", name, json!({"size": 3}))
}

fn owned_by(mut dependent: Value, db: &str) -> Value {
    let owner = json!({"apiVersion": "x.test/v2", "kind": "Db", "name": db, "uid": format!("Db-default/{db}")});
    dependent["metadata"]["ownerReferences"] = json!([owner]);
    dependent
}

fn volume(phase: &str) -> Value {
    let spec = json!({
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/data"},
        "persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "default", "name": "data", "uid": "u"},
    });
    object(
        "v1",
        "PersistentVolume",
        "pv",
        json!({"spec": spec, "status": {"phase": phase}}),
    )
}

#[tokio::test(start_paused = true)]
async fn objects_keep_their_identity_and_a_repeated_batch_writes_nothing() {
    let target = Target::begun().await;
    let own = json!({"engenho.io/first-storage-class": "x", "engenho.io/pod-failover": "true",
                     "storage.engenho.io/keep-deleted-claims": "7d", "engenho.io/grants": "recorded"});
    let note = json!({"metadata": {"annotations": own}});
    target
        .world
        .send("PATCH", "/api/v1/namespaces/kube-system", note.clone())
        .await;
    let managed = json!({"manager": "helm", "operation": "Update", "apiVersion": "v1", "time": "2020-01-02T03:04:05Z",
                         "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {}}});
    let quota = json!({"metadata": {"generation": 7, "managedFields": [managed], "finalizers": ["x.test/keep"]},
                       "spec": {"hard": {"pods": "3"}}, "status": {"used": {"pods": "2"}}});
    let objects = [
        owned_by(object("v1", "ResourceQuota", "default/q", quota), "main"),
        object(
            "v1",
            "Secret",
            "default/s",
            json!({"type": "Opaque", "data": {"k": "dg=="}}),
        ),
        core("Namespace", "kube-system"),
    ];
    let written = target.client.write(1, &objects).await.unwrap();
    assert_eq!((written.created, written.updated, written.warnings), (2, 1, vec![]));
    for (path, sent) in ["resourcequotas/q", "secrets/s"].iter().zip(&objects) {
        let mut read = target
            .world
            .get(&format!("/api/v1/namespaces/default/{path}"))
            .await
            .unwrap();
        engenho_apiserver::object::remove_meta(&mut read, "resourceVersion");
        assert_eq!(read, *sent);
    }
    let system = &target.stored("core/namespaces/kube-system")["metadata"];
    assert_eq!(system["uid"], "Namespace-kube-system");
    assert_eq!(system["annotations"], note["metadata"]["annotations"]);
    let secret = "/registry/core/secrets/default/s";
    for key in [secret, &marks::key_of(secret)] {
        assert!(
            target
                .world
                .store
                .store
                .get(key.as_bytes())
                .unwrap()
                .value
                .starts_with(MAGIC)
        );
    }
    let revision = target.revision();
    assert_eq!(target.client.write(1, &objects).await.unwrap().unchanged, 3);
    assert_eq!(target.revision(), revision);
}

#[tokio::test(start_paused = true)]
async fn bad_objects_are_named_and_do_not_stop_the_batch() {
    let target = Target::begun().await;
    let bad = [
        (
            service("same-ip", 1, 30_002),
            "cluster IP 10.96.7.1 belongs to the Service default/web",
        ),
        (
            service("same-port", 2, 30_001),
            "node port 30001 belongs to the Service default/web",
        ),
        (service("bad_name", 3, 30_003), "metadata.name"),
        (service("kubernetes", 4, 30_004), "manages the object itself"),
        (core("Node", "n1"), "manages the object itself"),
        (core("Pod", "default/empty"), "spec.containers: Required"),
        (core("Secret", "default/Not Valid"), "metadata.name"),
        (core("Secret", "nowhere/s"), "was not imported"),
        (
            object("v1", "Secret", "default/s", json!({"data": 7})),
            "cannot be handled",
        ),
        (db("default/early"), "does not serve Db in x.test/v1"),
    ];
    let mut objects = vec![service("web", 1, 30_001)];
    objects.extend(bad.iter().map(|(object, _)| object.clone()));
    objects.extend([
        crd(),
        object("x.test/v1", "Db", "default/old", json!({"size": 9, "gone": 1})),
    ]);
    let (written, progress) = target.pass(&objects).await;
    for (problem, (_, part)) in written.rejected.iter().zip(bad) {
        assert_contains(&problem.message, part);
    }
    assert_eq!((progress.objects, progress.rejected.count), (3, 10), "{written:?}");
    assert_contains(
        &written.warnings[0].message,
        "unknown field \"gone\"; imported, although",
    );
    assert_eq!(target.stored("networking.k8s.io/ipaddresses/10.96.7.3"), Value::Null);

    let progress = target.copy(&objects[..1]).await;
    assert_eq!((progress.removed.count, progress.rejected.count), (2, 0));
    assert!(target.stored("core/services/default/kubernetes").is_object());
}

#[tokio::test(start_paused = true)]
async fn node_port_outside_the_range_stays_with_its_service() {
    let mut target = Target::begun().await;
    let (web, path) = (service("web", 1, 8080), "/api/v1/namespaces/default/services");
    let (written, _) = target.pass(&[web.clone(), service("same-port", 2, 8080)]).await;
    assert_contains(&written.rejected[0].message, "node port 8080 belongs to");
    target.copy(std::slice::from_ref(&web)).await;
    target.finish().await;
    let (status, updated) = target.world.send("PATCH", &format!("{path}/web"), web).await;
    assert_eq!((status, &updated["spec"]["ports"][0]["nodePort"]), (200, &json!(8080)));
    let (_, refusal) = target.world.send("POST", path, service("new", 3, 8081)).await;
    assert_contains(&refusal.to_string(), "range of valid ports");
}

#[tokio::test(start_paused = true)]
async fn control_plane_label_keeps_the_value_of_k3s() {
    let (mut target, key) = (Target::begun().await, "node-role.kubernetes.io/control-plane");
    let voter = engenho_controller_testing::member(1, revoada_core::Role::Voter);
    target.world.members.change(|members| members.push(voter));
    target.restart_controllers().await;
    for (value, expected) in [("true", "true"), ("other", "")] {
        let patch = json!({"metadata": {"labels": {key: value}}});
        assert_eq!(target.world.send("PATCH", "/api/v1/nodes/n1", patch).await.0, 200);
        target.restart_controllers().await;
        assert_eq!(target.stored("core/nodes/n1")["metadata"]["labels"][key], expected);
    }
    let manual = json!({"engenho.io/manual-control-plane-label": "true"});
    let patch = json!({"metadata": {"labels": {key: null}, "annotations": manual}});
    assert_eq!(target.world.send("PATCH", "/api/v1/nodes/n1", patch).await.0, 200);
    target.restart_controllers().await;
    assert!(target.stored("core/nodes/n1")["metadata"]["labels"][key].is_null());
}

#[tokio::test(start_paused = true)]
async fn allocations_follow_their_services_between_passes() {
    let target = Target::begun().await;
    let first = [
        service("a", 1, 30_001),
        service("b", 2, 30_002),
        service("c", 3, 30_003),
        service("d", 4, 30_004),
    ];
    target.copy(&first).await;
    target.copy(&[service("a", 2, 30_003), service("b", 1, 30_002)]).await;
    assert_eq!(
        target.stored("core/services/default/a")["spec"]["clusterIP"],
        "10.96.7.2"
    );
    for (host, port, code) in [(1, 30_009, 422), (9, 30_003, 422), (3, 30_001, 201), (4, 30_004, 201)] {
        let new = service(&format!("new{host}"), host, port);
        assert_eq!(
            target
                .world
                .send("POST", "/api/v1/namespaces/default/services", new)
                .await
                .0,
            code
        );
    }
}

#[tokio::test(start_paused = true)]
async fn later_pass_follows_the_source_and_keeps_local_work() {
    let target = Target::begun().await;
    let (world, client) = (&target.world, &target.client);
    let mut objects = Vec::from(["default", "gone", "used"].map(|name| core("Namespace", name)));
    objects.extend([crd(), db("default/unread"), volume("Released")]);
    objects.extend(["edited", "changed", "broken"].map(|name| core("ConfigMap", &format!("default/{name}"))));
    objects.extend((0..1_100).map(|number| core("ConfigMap", &format!("gone/c{number}"))));
    assert_eq!(target.copy(&objects).await.objects, 1_109);
    world
        .create("/api/v1/namespaces/used/secrets", core("Secret", "mine"))
        .await;
    world
        .send(
            "PATCH",
            "/api/v1/namespaces/default/configmaps/edited",
            json!({"data": {"by": "user"}}),
        )
        .await;
    let mut volumes = world
        .store
        .store
        .watch(KeyRange::prefix("/registry/core/persistentvolumes/"), target.revision())
        .unwrap();

    (objects[7]["data"], objects[8]["data"]) = (json!({"by": "source"}), json!(7));
    let pass = client.begin(&source("old")).await.unwrap().pass;
    let written = client.write(pass, &objects[6..9]).await.unwrap();
    assert_eq!((written.unchanged, written.updated, written.rejected.len()), (1, 1, 1));
    let progress = client.end_pass(pass, &["dbs.x.test".into()]).await.unwrap();
    assert_eq!((progress.objects, progress.removed.count), (7, 1_102));
    assert_eq!(target.stored("core/configmaps/default/edited")["data"]["by"], "user");
    assert_eq!(target.stored("core/configmaps/default/changed")["data"]["by"], "source");
    for key in [
        "core/configmaps/default/broken",
        "core/namespaces/used",
        "x.test/dbs/default/unread",
    ] {
        assert!(target.stored(key).is_object(), "{key}");
    }
    for key in [
        "core/configmaps/gone/c999",
        "core/namespaces/gone",
        "core/persistentvolumes/pv",
    ] {
        assert!(target.stored(key).is_null(), "{key}");
    }
    assert_contains(&format!("{:?}", volumes.next().await.unwrap()), "Retain");
}

#[tokio::test(start_paused = true)]
async fn finish_starts_pods_and_loses_nothing_to_an_unreadable_or_missing_owner() {
    let mut target = Target::begun().await;
    let mut pod = object("v1", "Pod", "default/bare", json!({"spec": pod_spec()}));
    pod["spec"]["nodeName"] = "n7".into();
    let [owned, orphan] = ["main", "lost"].map(|db| owned_by(core("Secret", &format!("default/of-{db}")), db));
    let progress = target
        .copy(&[owned, orphan, pod, volume("Bound"), crd(), db("default/main")])
        .await;
    assert_eq!(
        progress.orphans.names,
        ["persistentvolumes pv", "secrets default/of-lost"]
    );
    assert_eq!(
        target
            .world
            .get("/apis/x.test/v1/namespaces/default/dbs/main")
            .await
            .unwrap()["size"],
        3
    );
    assert_eq!(
        target
            .world
            .send("GET", "/apis/x.test/v2/namespaces/default/dbs/main", Value::Null)
            .await
            .0,
        500
    );
    target.restart_controllers().await;
    assert_eq!(target.stored("core/persistentvolumes/pv")["status"]["phase"], "Bound");
    assert_eq!(target.stored("core/pods/default/bare")["spec"]["nodeName"], Value::Null);
    assert_contains(&target.warning(), "an import from https://old.test is waiting");

    target.client.finish(false, &[]).await.unwrap();
    assert_eq!(target.stored("core/pods/default/bare")["spec"]["nodeName"], "n7");
    target.restart_controllers().await;
    assert_eq!(
        target.stored("core/secrets/default/of-main")["metadata"]["ownerReferences"][0]["name"],
        "main"
    );
    assert!(target.stored("core/secrets/default/of-lost").is_object());
    assert_eq!(
        target.stored("core/persistentvolumes/pv")["spec"]["persistentVolumeReclaimPolicy"],
        "Retain"
    );
    assert_eq!(target.world.api.storage().list(marks::PREFIX).unwrap().kvs, []);
    assert_eq!(target.warning(), "");
}

#[tokio::test(start_paused = true)]
async fn owner_that_a_user_deletes_before_the_finish_takes_its_dependents_along() {
    let mut target = Target::begun().await;
    target
        .copy(&[crd(), db("default/main"), owned_by(core("Secret", "default/s"), "main")])
        .await;
    let path = "/apis/x.test/v1/namespaces/default/dbs/main";
    assert_eq!(target.world.send("DELETE", path, Value::Null).await.0, 200);
    target.finish().await;
    assert_eq!(target.stored("core/secrets/default/s"), Value::Null);
}

#[tokio::test(start_paused = true)]
async fn cron_job_makes_only_the_runs_after_the_finish() {
    let mut target = Target::begun().await;
    let mut pod = pod_spec();
    pod["restartPolicy"] = "Never".into();
    let spec = json!({"schedule": "@yearly", "jobTemplate": {"spec": {"template": {"spec": pod}}}});
    target
        .copy(&[object("batch/v1", "CronJob", "default/bill", json!({"spec": spec}))])
        .await;
    for jobs in [0, 1] {
        target.finish().await;
        assert_eq!(
            target
                .world
                .api
                .storage()
                .list("/registry/batch/jobs/")
                .unwrap()
                .kvs
                .len(),
            jobs
        );
        target.world.clock.0.fetch_add(365 * 86_400_000, Ordering::SeqCst);
    }
}

#[tokio::test(start_paused = true)]
async fn local_volume_is_pending_until_the_finish() {
    let mut target = Target::begun().await;
    let spec = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/v"}});
    target
        .copy(&[object("v1", "PersistentVolume", "v", json!({"spec": spec}))])
        .await;
    for expected in [json!("true"), Value::Null] {
        let volume = target.stored("core/persistentvolumes/v");
        assert_eq!(volume["metadata"]["annotations"]["engenho.io/import-pending"], expected);
        target.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn finish_grants_what_tenants_use_before_it_releases_the_controllers() {
    let mut target = Target::begun().await;
    let rbac = "rbac.authorization.k8s.io";
    let binding = json!({
        "roleRef": {"apiGroup": rbac, "kind": "ClusterRole", "name": "edit"},
        "subjects": [{"apiGroup": rbac, "kind": "User", "name": "ann"}],
    });
    let mut spec = pod_spec();
    spec["hostPID"] = true.into();
    let mut objects = Vec::new();
    for name in ["team", "system"] {
        objects.push(core("Namespace", name));
        objects.push(object("v1", "Pod", &format!("{name}/agent"), json!({"spec": spec})));
    }
    objects.push(object(&format!("{rbac}/v1"), "RoleBinding", "team/ann", binding));
    target.copy(&objects).await;
    target.finish().await;
    let progress = state::State::require(&target.world.store.store).unwrap().progress;
    let label = "pod-security.kubernetes.io/enforce";
    let line = format!("granted to namespace team: {label}=privileged, for pods/agent");
    assert_eq!(progress.grants[0], line);
    assert_contains(&progress.grants[1], "(1 in all)");
    let labels = |name: &str| target.stored(&format!("core/namespaces/{name}"))["metadata"]["labels"].take();
    assert_eq!(labels("team")[label], "privileged");
    assert_eq!(labels("system")[label], Value::Null);
}
