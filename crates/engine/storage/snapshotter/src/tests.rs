use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_apimachinery::json::text;
use engenho_apiserver::extension::Extensions;
use engenho_controller_testing::{Term, World, until};
use engenho_volume_api::{DRIVER, Volume};
use serde_json::{Value, json};

use crate::api::{API_VERSION, BEING_DELETED, CLAIM_FINALIZER, GROUP, IS_DEFAULT};

const SNAPSHOTS: &str = "/apis/snapshot.storage.k8s.io/v1/namespaces/shop/volumesnapshots";
const CONTENTS: &str = "/apis/snapshot.storage.k8s.io/v1/volumesnapshotcontents";
const CLASSES: &str = "/apis/snapshot.storage.k8s.io/v1/volumesnapshotclasses";
const CLAIMS: &str = "/api/v1/namespaces/shop/persistentvolumeclaims";
const VOLUMES: &str = engenho_volume_api::PATH;

/// The controllers, and the claim `data` with its Volume. Each write waits until the controllers are idle.
struct Cluster {
    world: World,
    term: Term,
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn crd(kind: &str, plural: &str, scope: &str) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    json!({
        "metadata": {"name": format!("{plural}.{GROUP}"), "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {
            "group": GROUP, "scope": scope, "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    })
}

fn claim_spec() -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})
}

#[track_caller]
fn assert_fails(object: &Value, part: &str) {
    assert!(text(&object["status"]["error"]["message"]).contains(part), "{object}");
    assert_eq!(object["status"]["readyToUse"], false);
}

impl Cluster {
    async fn new() -> Self {
        let kinds = vec![crate::KINDS, engenho_volume_api::KINDS];
        let world = World::with_extensions(
            Vec::new(),
            Extensions {
                kinds,
                ..Extensions::default()
            },
        );
        for name in ["default", "kube-system", "shop"] {
            world
                .create("/api/v1/namespaces", json!({"metadata": {"name": name}}))
                .await;
        }
        let cluster = Self {
            term: world.run(1, crate::add),
            world,
        };
        let spec = json!({"sizeBytes": 1 << 30, "replicas": 1, "firstNode": "n1", "claim": {"namespace": "shop", "name": "data"}});
        let mut volume = object("Volume", "data", spec);
        volume["apiVersion"] = "storage.engenho.io/v1alpha1".into();
        cluster.create(VOLUMES, volume).await;
        cluster
            .bound_claim("data", json!({"csi": {"driver": DRIVER, "volumeHandle": "data"}}))
            .await;
        cluster
    }

    async fn get(&self, path: &str, name: &str) -> Value {
        self.world.get(&format!("{path}/{name}")).await.unwrap_or_default()
    }

    async fn send(&self, method: &str, path: &str, body: Value) {
        let (code, response) = Box::pin(self.world.send(method, path, body)).await;
        assert!(code < 300, "{response}");
        self.world.settled(&self.term).await;
    }

    async fn create(&self, path: &str, object: Value) -> Value {
        self.send("POST", path, object.clone()).await;
        self.get(path, text(&object["metadata"]["name"])).await
    }

    async fn edit(&self, path: &str, name: &str, change: impl FnOnce(&mut Value)) {
        let mut object = self.get(path, name).await;
        change(&mut object);
        self.send("PUT", &format!("{path}/{name}"), object).await;
    }

    async fn delete(&self, path: &str, name: &str) {
        self.send("DELETE", &format!("{path}/{name}"), json!({})).await;
    }

    async fn bound_claim(&self, name: &str, mut volume: Value) {
        volume["accessModes"] = json!(["ReadWriteOnce"]);
        volume["capacity"] = json!({"storage": "1Gi"});
        volume["claimRef"] = json!({"namespace": "shop", "name": name});
        self.create(
            "/api/v1/persistentvolumes",
            json!({"metadata": {"name": name}, "spec": volume}),
        )
        .await;
        let mut spec = claim_spec();
        spec["volumeName"] = name.into();
        self.create(CLAIMS, json!({"metadata": {"name": name}, "spec": spec}))
            .await;
        self.edit(CLAIMS, &format!("{name}/status"), |claim| {
            claim["status"]["phase"] = "Bound".into()
        })
        .await;
    }

    async fn snapshot(&self, name: &str, claim: &str) -> Value {
        self.create(
            SNAPSHOTS,
            object(
                "VolumeSnapshot",
                name,
                json!({"source": {"persistentVolumeClaimName": claim}}),
            ),
        )
        .await
    }

    async fn requests(&self) -> Vec<String> {
        let volume = self.get(VOLUMES, "data").await;
        volume["spec"]["snapshots"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// Records the requested snapshots as finished, as the volume controller does.
    async fn finish(&self) {
        let ready = json!({"state": "Ready", "sizeBytes": 1 << 30, "holders": ["n1"]});
        let snapshots: Value = self
            .requests()
            .await
            .into_iter()
            .map(|id| (id, ready.clone()))
            .collect();
        self.edit(VOLUMES, "data", |volume| {
            volume["spec"]["record"] = json!({"phase": "Active", "snapshots": snapshots})
        })
        .await;
    }

    /// Takes a snapshot of `data`, and returns the name of its content.
    async fn ready_snapshot(&self, name: &str) -> String {
        let snapshot = self.snapshot(name, "data").await;
        self.finish().await;
        text(&snapshot["status"]["boundVolumeSnapshotContentName"]).to_owned()
    }

    async fn pass_time(&self) {
        self.world.clock.0.fetch_add(200_000, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(200)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn snapshot_protects_its_claim_until_ready_and_is_deleted_with_its_data() {
    let cluster = Cluster::new().await;
    let is_protected = async || {
        cluster.get(CLAIMS, "data").await["metadata"]["finalizers"]
            .to_string()
            .contains(CLAIM_FINALIZER)
    };
    let pending = cluster.snapshot("s", "data").await;
    let content = format!("snapcontent-{}", text(&pending["metadata"]["uid"]));
    assert_eq!(pending["spec"]["volumeSnapshotClassName"], "engenho");
    assert_eq!(
        pending["status"],
        json!({"boundVolumeSnapshotContentName": content, "readyToUse": false})
    );
    assert!(is_protected().await);
    cluster.finish().await;
    let status = &cluster.get(SNAPSHOTS, "s").await["status"];
    assert!(
        status["readyToUse"] == true && status["restoreSize"] == "1Gi",
        "{status}"
    );
    assert!(!is_protected().await);
    let revision = cluster.world.settled(&cluster.term).await;
    cluster.pass_time().await;
    assert_eq!(cluster.world.settled(&cluster.term).await, revision);
    cluster.delete(SNAPSHOTS, "s").await;
    assert!(cluster.get(SNAPSHOTS, "s").await.is_null() && cluster.get(CONTENTS, &content).await.is_null());
    assert!(cluster.requests().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn snapshot_with_an_unreadable_content_keeps_its_finalizers() {
    let cluster = Cluster::new().await;
    let name = cluster.ready_snapshot("s").await;
    let mut content = cluster.get(CONTENTS, &name).await;
    let Cluster { world, term } = cluster;
    term.stop().await;
    content["metadata"]["labels"] = 1.into();
    let encoded = engenho_apiserver::object::encode(&content, "VolumeSnapshotContent", API_VERSION);
    let key = engenho_apimachinery::storage_key::object(GROUP, "volumesnapshotcontents", None, &name);
    let catalog = engenho_catalog::Catalog::for_version(world.api.options().features.version());
    let unencrypted = catalog.resource("", "v1", "pods").unwrap();
    let storage = world.api.storage();
    let revision = storage.revision_of(&key).unwrap();
    storage
        .write(unencrypted, &key, &encoded, revision, Default::default())
        .await
        .unwrap();
    let path = format!("{SNAPSHOTS}/s");
    assert!(world.send("DELETE", &path, json!({})).await.0 < 300);
    let term = world.run(1, crate::add);
    until("the content to be reported", || async {
        let rows = term.controllers.health();
        let row = rows.into_iter().find(|row| row.name == "snapshot-controller")?;
        row.last_error.filter(|error| error.text.contains(&name))
    })
    .await;
    assert!(world.get(&path).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn retained_snapshot_binds_only_to_the_snapshot_that_its_new_content_names() {
    let cluster = Cluster::new().await;
    let content = cluster.ready_snapshot("s").await;
    cluster
        .edit(CONTENTS, &content, |content| {
            content["spec"]["deletionPolicy"] = "Retain".into()
        })
        .await;
    cluster.delete(SNAPSHOTS, "s").await;
    let handle = cluster.get(CONTENTS, &content).await["status"]["snapshotHandle"].take();
    cluster.delete(CONTENTS, &content).await;
    assert!(cluster.get(SNAPSHOTS, "s").await.is_null() && cluster.get(CONTENTS, &content).await.is_null());
    let spec = json!({
        "driver": "engenho.io/volume", "deletionPolicy": "Delete", "source": {"snapshotHandle": handle},
        "volumeSnapshotRef": {"namespace": "shop", "name": "right"},
    });
    cluster
        .create(CONTENTS, object("VolumeSnapshotContent", "c", spec))
        .await;
    let named = |name| {
        object(
            "VolumeSnapshot",
            name,
            json!({"source": {"volumeSnapshotContentName": "c"}}),
        )
    };
    assert_fails(&cluster.create(SNAPSHOTS, named("wrong")).await, "belongs to another");
    cluster.delete(SNAPSHOTS, "wrong").await;
    assert_eq!(
        cluster.create(SNAPSHOTS, named("right")).await["status"]["readyToUse"],
        true
    );
    cluster.delete(SNAPSHOTS, "right").await;
    assert!(cluster.requests().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn data_stays_while_a_snapshot_or_a_restore_needs_it() {
    let cluster = Cluster::new().await;
    let content = cluster.ready_snapshot("s").await;
    let mut spec = claim_spec();
    spec["dataSource"] = json!({"apiGroup": GROUP, "kind": "VolumeSnapshot", "name": "s"});
    cluster
        .create(CLAIMS, json!({"metadata": {"name": "copy"}, "spec": spec}))
        .await;
    cluster.delete(CONTENTS, &content).await;
    cluster.delete(SNAPSHOTS, "s").await;
    assert_eq!(cluster.requests().await.len(), 1);
    cluster
        .edit(CLAIMS, "copy/status", |claim| claim["status"]["phase"] = "Bound".into())
        .await;
    assert!(cluster.requests().await.is_empty() && cluster.get(SNAPSHOTS, "s").await.is_null());
}

#[tokio::test(start_paused = true)]
async fn lost_snapshot_is_reported_and_never_taken_again() {
    let cluster = Cluster::new().await;
    cluster.ready_snapshot("s").await;
    cluster
        .edit(VOLUMES, "data", |volume| volume["spec"]["snapshots"] = json!({}))
        .await;
    cluster.finish().await;
    assert_fails(&cluster.get(SNAPSHOTS, "s").await, "does not exist");
    assert!(cluster.requests().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn unusable_source_is_explained_and_other_drivers_are_left_alone() {
    let cluster = Cluster::new().await;
    assert_fails(&cluster.snapshot("s", "plain").await, "does not exist");
    cluster
        .bound_claim("plain", json!({"hostPath": {"path": "/data"}}))
        .await;
    assert_fails(&cluster.get(SNAPSHOTS, "s").await, "sized or replicated");
    assert!(
        cluster
            .get("/api/v1/namespaces/shop", "events")
            .await
            .to_string()
            .contains("SnapshotContentCreationFailed")
    );
    cluster
        .bound_claim(
            "other",
            json!({"csi": {"driver": "example.org", "volumeHandle": "data"}}),
        )
        .await;
    let mut other = cluster.snapshot("other", "other").await;
    assert!(other["status"].is_null() && other["metadata"]["finalizers"].is_null());
    other["spec"]["source"]["persistentVolumeClaimName"] = "data".into();
    assert_eq!(
        cluster.world.send("PUT", &format!("{SNAPSHOTS}/other"), other).await.0,
        422
    );
    assert_eq!(
        cluster
            .world
            .send(
                "POST",
                SNAPSHOTS,
                object("VolumeSnapshot", "none", json!({"source": {}}))
            )
            .await
            .0,
        422
    );
}

#[tokio::test(start_paused = true)]
async fn users_default_class_wins_and_two_are_an_error() {
    let cluster = Cluster::new().await;
    let class = |name| {
        json!({
            "apiVersion": API_VERSION, "kind": "VolumeSnapshotClass", "driver": DRIVER, "deletionPolicy": "Retain",
            "metadata": {"name": name, "annotations": {IS_DEFAULT: "true"}},
        })
    };
    cluster.create(CLASSES, class("a")).await;
    assert_eq!(
        cluster.snapshot("s", "data").await["spec"]["volumeSnapshotClassName"],
        "a"
    );
    cluster.create(CLASSES, class("b")).await;
    assert_fails(&cluster.snapshot("t", "data").await, "2 default");
}

#[tokio::test(start_paused = true)]
async fn snapshot_over_the_namespace_limit_waits_for_a_deletion() {
    let cluster = Cluster::new().await;
    let limit = json!({"storage.engenho.io/snapshots-max": "1"});
    cluster
        .edit("/api/v1/namespaces", "shop", |namespace| {
            namespace["metadata"]["annotations"] = limit
        })
        .await;
    cluster.ready_snapshot("s").await;
    assert_fails(&cluster.snapshot("t", "data").await, "limit of 1");
    cluster.delete(SNAPSHOTS, "s").await;
    cluster.finish().await;
    let status = &cluster.get(SNAPSHOTS, "t").await["status"];
    assert!(status["readyToUse"] == true && status["error"].is_null(), "{status}");
}

#[tokio::test(start_paused = true)]
async fn snapshot_that_is_refused_or_given_up_says_why() {
    let cluster = Cluster::new().await;
    let layers = json!({Volume::LAYERS_ANNOTATION: "true"});
    cluster
        .edit(VOLUMES, "data", |volume| volume["metadata"]["annotations"] = layers)
        .await;
    assert!(cluster.snapshot("s", "data").await["status"]["error"].is_null());
    cluster.pass_time().await;
    assert_fails(&cluster.get(SNAPSHOTS, "s").await, "not taken yet");
    cluster.finish().await;
    let status = &cluster.get(SNAPSHOTS, "s").await["status"];
    assert!(status["readyToUse"] == true && status["error"].is_null(), "{status}");
    let id = cluster.requests().await.remove(0);
    cluster
        .edit(VOLUMES, "data", |volume| {
            volume["spec"]["record"]["snapshots"][id]["holders"] = json!([])
        })
        .await;
    assert_fails(&cluster.get(SNAPSHOTS, "s").await, "nearly full");
}

#[tokio::test(start_paused = true)]
async fn only_the_sidecar_acts_while_an_administrators_controller_runs() {
    let cluster = Cluster::new().await;
    let lease = json!({"metadata": {"name": "snapshot-controller-leader"}, "spec": {"renewTime": "2023-11-14T22:13:20.000000Z"}});
    cluster
        .create("/apis/coordination.k8s.io/v1/namespaces/shop/leases", lease.clone())
        .await;
    let content = cluster.ready_snapshot("s").await;
    cluster
        .create("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases", lease)
        .await;
    assert!(cluster.snapshot("t", "data").await["status"].is_null());
    cluster.delete(SNAPSHOTS, "s").await;
    assert_eq!(cluster.requests().await.len(), 1);
    cluster
        .edit(CONTENTS, &content, |content| {
            content["metadata"]["annotations"] = json!({BEING_DELETED: "yes"})
        })
        .await;
    cluster.delete(CONTENTS, &content).await;
    assert!(cluster.requests().await.is_empty() && cluster.get(SNAPSHOTS, "s").await.is_object());
    cluster.pass_time().await;
    assert!(cluster.requests().await.len() == 1 && cluster.get(SNAPSHOTS, "s").await.is_null());
}

#[tokio::test(start_paused = true)]
async fn cluster_with_its_own_crds_gets_the_class_but_no_roles() {
    let cluster = Cluster::new().await;
    let (roles, edit) = (
        "/apis/rbac.authorization.k8s.io/v1/clusterroles",
        "system:engenho:volume-snapshots-edit",
    );
    cluster.delete(roles, edit).await;
    cluster.delete(CLASSES, "engenho").await;
    let crd = crd("VolumeSnapshot", "volumesnapshots", "Namespaced");
    cluster
        .create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd)
        .await;
    let next = cluster.world.run(1, crate::add);
    cluster.world.settled(&next).await;
    assert_eq!(cluster.get(CLASSES, "engenho").await["driver"], DRIVER);
    assert_eq!(cluster.get(roles, edit).await, Value::Null);
}

#[tokio::test(start_paused = true)]
async fn users_crd_replaces_the_bundled_kind_and_keeps_its_objects() {
    let cluster = Cluster::new().await;
    let (crds, name) = (
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        format!("volumesnapshotclasses.{GROUP}"),
    );
    let crd = crd("VolumeSnapshotClass", "volumesnapshotclasses", "Cluster");
    cluster.create(crds, crd).await;
    assert_eq!(cluster.get(CLASSES, "engenho").await["driver"], DRIVER);
    cluster
        .edit(crds, &format!("{name}/status"), |crd| {
            crd["status"]["acceptedNames"] = crd["spec"]["names"].clone();
            crd["status"]["conditions"] = json!([{"type": "Established", "status": "True"}]);
        })
        .await;
    cluster
        .edit(CLASSES, "engenho", |class| class["newer"] = true.into())
        .await;
    assert_eq!(cluster.get(CLASSES, "engenho").await["newer"], true);
    assert_eq!(
        cluster.snapshot("s", "data").await["spec"]["volumeSnapshotClassName"],
        "engenho"
    );
}

#[tokio::test(start_paused = true)]
async fn default_class_returns_after_the_users_crd_is_deleted() {
    let cluster = Cluster::new().await;
    let crds = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let name = format!("volumesnapshotclasses.{GROUP}");
    cluster
        .create(crds, crd("VolumeSnapshotClass", "volumesnapshotclasses", "Cluster"))
        .await;
    cluster.delete(crds, &name).await;
    // Act as the CRD's finalizer.
    cluster.delete(CLASSES, "engenho").await;
    assert_eq!(cluster.get(CLASSES, "engenho").await, Value::Null);
    cluster
        .edit(crds, &name, |crd| crd["metadata"]["finalizers"] = json!([]))
        .await;
    assert_eq!(cluster.get(CLASSES, "engenho").await["driver"], DRIVER);
}

#[tokio::test(start_paused = true)]
async fn refused_snapshot_does_not_hold_its_claim() {
    let cluster = Cluster::new().await;
    let spec = json!({"source": {"persistentVolumeClaimName": "data"}, "volumeSnapshotClassName": "mistyped"});
    assert_fails(
        &cluster.create(SNAPSHOTS, object("VolumeSnapshot", "wrong", spec)).await,
        "mistyped",
    );
    cluster.ready_snapshot("s").await;
    let claim = cluster.get(CLAIMS, "data").await;
    assert!(!claim["metadata"]["finalizers"].to_string().contains(CLAIM_FINALIZER));
}

const SCHEDULES: &str = "/apis/storage.engenho.io/v1alpha1/namespaces/shop/snapshotschedules";

impl Cluster {
    async fn schedule(&self, times: &str) {
        let spec = json!({"claimName": "data", "schedule": times, "keep": 2});
        let mut schedule = object("SnapshotSchedule", "often", spec);
        schedule["apiVersion"] = "storage.engenho.io/v1alpha1".into();
        self.create(SCHEDULES, schedule).await;
    }
}

#[tokio::test(start_paused = true)]
async fn schedule_keeps_its_newest_snapshots_and_reports_a_limit() {
    let cluster = Cluster::new().await;
    cluster.schedule("@every 3m").await;
    let round = async || {
        cluster.pass_time().await;
        cluster.finish().await;
        let ready = cluster.get(SCHEDULES, "often").await["status"]["conditions"][0].take();
        (cluster.requests().await.len(), ready)
    };
    for expected in [1, 2, 2] {
        let (count, ready) = round().await;
        assert_eq!((count, text(&ready["status"])), (expected, "True"), "{ready}");
    }
    let limit =
        |namespace: &mut Value| namespace["metadata"]["annotations"] = json!({"storage.engenho.io/snapshots-max": "2"});
    cluster.edit("/api/v1/namespaces", "shop", limit).await;
    for _ in 0..2 {
        let (count, ready) = round().await;
        assert!(count == 2 && text(&ready["message"]).contains("limit of 2"), "{ready}");
    }
    assert_eq!(
        cluster.world.get(SNAPSHOTS).await.unwrap()["items"]
            .as_array()
            .unwrap()
            .len(),
        3
    );
}

#[tokio::test(start_paused = true)]
async fn schedule_keeps_its_latest_snapshots_whatever_the_clock_does() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let cluster = Cluster::new().await;
    cluster.schedule("@every 3m").await;
    let start_ms = cluster.world.clock.0.load(Ordering::SeqCst);
    let mut latest = 0;
    for now_ms in [start_ms + YEAR_MS, start_ms, start_ms - YEAR_MS, start_ms] {
        cluster.world.clock.0.store(now_ms, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(61)).await;
        for _ in 0..2 {
            cluster.pass_time().await;
            cluster.finish().await;
        }
        let all = cluster.world.get(SNAPSHOTS).await.unwrap()["items"].take();
        let kept = all.as_array().unwrap().iter().map(|snapshot| &snapshot["metadata"]);
        let kept = kept.filter(|metadata| metadata["deletionTimestamp"].is_null());
        let numbers = kept.map(|metadata| text(&metadata["annotations"]["storage.engenho.io/schedule-sequence"]));
        let numbers = Vec::from_iter(numbers.map(|number| number.parse::<u64>().unwrap()));
        assert!(
            numbers.len() == 2 && numbers.iter().all(|number| *number > latest),
            "{all}"
        );
        latest = numbers[0].max(numbers[1]);
    }
}

#[tokio::test(start_paused = true)]
async fn time_that_a_jump_ahead_has_passed_gets_a_snapshot_when_it_comes() {
    let cluster = Cluster::new().await;
    cluster.schedule("0 * * * *").await;
    let next = cluster.get(SCHEDULES, "often").await["status"]["nextScheduleTime"].take();
    let due_ms = engenho_controller_runtime::times::parse(text(&next)).unwrap();
    for (now_ms, expected) in [(due_ms + 86_400_000, 1), (due_ms - 1_000, 1), (due_ms, 2)] {
        cluster.world.clock.0.store(now_ms, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(61)).await;
        cluster.finish().await;
        assert_eq!(cluster.requests().await.len(), expected, "{now_ms}");
    }
}

#[tokio::test(start_paused = true)]
async fn frequent_schedule_whose_snapshots_are_never_taken_is_not_ready() {
    let cluster = Cluster::new().await;
    cluster.schedule("@every 1m").await;
    for _ in 0..3 {
        cluster.world.clock.0.fetch_add(61_000, Ordering::SeqCst);
        tokio::time::sleep(Duration::from_secs(61)).await;
    }
    let ready = cluster.get(SCHEDULES, "often").await["status"]["conditions"][0].take();
    assert_eq!(ready["reason"], "SnapshotFailed", "{ready}");
}

#[tokio::test(start_paused = true)]
async fn content_takes_over_only_a_forgotten_snapshot_that_a_node_has() {
    let cluster = Cluster::new().await;
    cluster
        .edit(VOLUMES, "data", |volume| {
            volume["metadata"]["annotations"] = json!({Volume::LAYERS_ANNOTATION: "true"});
            volume["spec"]["record"] = json!({"phase": "Active", "nodes": {"n1": {}}});
        })
        .await;
    let held = json!([{"id": "found", "finished": true}, {"id": "partial"}]);
    cluster
        .edit(VOLUMES, "data/status", |volume| {
            volume["status"] = json!({"nodes": {"n1": {"report": {"snapshots": held}}}});
        })
        .await;
    for id in ["found", "partial", "absent"] {
        let spec = json!({
            "driver": DRIVER, "deletionPolicy": "Delete", "source": {"snapshotHandle": format!("data/{id}")},
            "volumeSnapshotRef": {"namespace": "shop", "name": id},
        });
        cluster
            .create(CONTENTS, object("VolumeSnapshotContent", id, spec))
            .await;
    }
    assert_eq!(cluster.requests().await, ["found"]);
    assert_fails(&cluster.get(CONTENTS, "partial").await, "does not exist");
    cluster.finish().await;
    assert_eq!(cluster.get(CONTENTS, "found").await["status"]["readyToUse"], true);
}
