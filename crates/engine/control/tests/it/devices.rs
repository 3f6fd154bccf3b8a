//! Dynamic resource allocation over the API: the claim controller, the scheduler, quota and garbage collection.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_control::{Controllers, Settings};
use engenho_features::{Feature, Features, KubernetesVersion};
use futures_util::future::join_all;
use revoada_core::Role;
use serde_json::{Value, json};

use crate::it::world::{Term, World, condition, member, until};

const GROUP: &str = "/apis/resource.k8s.io/v1";
const CLAIMS: &str = "/apis/resource.k8s.io/v1/namespaces/dra/resourceclaims";
const PODS: &str = "/api/v1/namespaces/dra/pods";

fn start(world: &World, term: u64) -> Term {
    let settings = Settings::default();
    world.run(term, |manager| drop(Controllers::add(manager, &settings)))
}

/// Nodes `n1` and `n2`, the namespace `dra` and the class `gpu`.
async fn cluster() -> (World, Term) {
    cluster_with(Features::V1_34).await
}

async fn cluster_with(features: Features) -> (World, Term) {
    cluster_in(World::with_features(
        vec![member(1, Role::Voter), member(2, Role::Worker)],
        features,
    ))
    .await
}

async fn cluster_in(world: World) -> (World, Term) {
    let running = start(&world, 1);
    world.settled(&running).await;
    world
        .create(
            "/api/v1/namespaces",
            json!({"kind": "Namespace", "apiVersion": "v1", "metadata": {"name": "dra"}}),
        )
        .await;
    until("the service account", || {
        world.get("/api/v1/namespaces/dra/serviceaccounts/default")
    })
    .await;
    let class = object(
        "DeviceClass",
        "gpu",
        json!({"selectors": [{"cel": {"expression": "device.driver == 'gpu.test'"}}]}),
    );
    world.create(&format!("{GROUP}/deviceclasses"), class).await;
    (world, running)
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "resource.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn one_gpu() -> Value {
    json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu"}}]}})
}

/// Publishes one device on a node, as a driver does.
async fn publish(world: &World, node: &str) {
    let pool = json!({"name": node, "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": "gpu.test", "nodeName": node, "pool": pool, "devices": [{"name": "d"}]});
    let mut slice = object("ResourceSlice", node, spec);
    let uid = &world.node(node).await.unwrap()["metadata"]["uid"];
    slice["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Node", "name": node, "uid": uid, "controller": true}]);
    world.create(&format!("{GROUP}/resourceslices"), slice).await;
}

/// A pod whose one entry has `field` set to `source`.
fn pod(name: &str, field: &str, source: &str) -> Value {
    json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": name}, "spec": {
        "containers": [{"name": "c", "image": "i"}], "terminationGracePeriodSeconds": 0,
        "tolerations": [{"operator": "Exists"}], "resourceClaims": [{"name": "gpu", field: source}]}})
}

async fn scheduled(world: &World, name: &str) -> Value {
    world
        .wait_for(&format!("{PODS}/{name}"), "the binding", |pod| {
            pod["spec"]["nodeName"].is_string()
        })
        .await
}

async fn pending(world: &World, name: &str, reason: &str, message: &str) {
    world
        .wait_for(&format!("{PODS}/{name}"), message, |pod| {
            let condition = condition(pod, "PodScheduled");
            condition["reason"] == reason && condition["message"].as_str().is_some_and(|text| text.contains(message))
        })
        .await;
}

async fn delete(world: &World, path: &str) {
    let (code, answer) = world.send("DELETE", path, Value::Null).await;
    assert_eq!(code, 200, "{answer}");
}

fn generated_claim(pod: &Value) -> String {
    format!(
        "{CLAIMS}/{}",
        pod["status"]["resourceClaimStatuses"][0]["resourceClaimName"]
            .as_str()
            .unwrap()
    )
}

#[tokio::test]
async fn generated_claims_reuse_a_device_across_a_leader_change() {
    let (world, running) = cluster().await;
    let hard = json!({"count/resourceclaims.resource.k8s.io": "9", "gpu.deviceclass.resource.k8s.io/devices": "9"});
    let quota = json!({"kind": "ResourceQuota", "apiVersion": "v1", "metadata": {"name": "q"}, "spec": {"hard": hard}});
    world.create("/api/v1/namespaces/dra/resourcequotas", quota).await;
    let used = |count: &'static str| {
        let expected =
            json!({"count/resourceclaims.resource.k8s.io": count, "gpu.deviceclass.resource.k8s.io/devices": count});
        world.wait_for(
            "/api/v1/namespaces/dra/resourcequotas/q",
            "the quota's usage",
            move |quota| quota["status"]["used"] == expected,
        )
    };
    used("0").await;

    // Create the pod first, then its template, then the device.
    world.create(PODS, pod("first", "resourceClaimTemplateName", "t")).await;
    let template = object("ResourceClaimTemplate", "t", json!({"spec": one_gpu()}));
    world
        .create(&format!("{GROUP}/namespaces/dra/resourceclaimtemplates"), template)
        .await;
    pending(
        &world,
        "first",
        "Unschedulable",
        "2 cannot allocate all claims. still not schedulable",
    )
    .await;
    publish(&world, "n2").await;
    let first = scheduled(&world, "first").await;
    assert_eq!(first["spec"]["nodeName"], "n2");
    let claim = world.get(&generated_claim(&first)).await.unwrap();
    assert_eq!(
        claim["metadata"]["finalizers"],
        json!(["resource.kubernetes.io/delete-protection"])
    );
    assert_eq!(
        claim["status"]["reservedFor"],
        json!([{"resource": "pods", "name": "first", "uid": first["metadata"]["uid"]}])
    );
    assert_eq!(
        claim["status"]["allocation"]["devices"]["results"],
        json!([{"request": "r", "driver": "gpu.test", "pool": "n2", "device": "d"}])
    );

    running.stop().await;
    world.consensus.set_term(2);
    world
        .create(PODS, pod("second", "resourceClaimTemplateName", "t"))
        .await;
    let running = start(&world, 2);
    pending(&world, "second", "Unschedulable", "2 cannot allocate all claims").await;
    used("2").await;
    let done = json!({"status": {"phase": "Succeeded"}});
    assert_eq!(world.send("PATCH", &format!("{PODS}/first/status"), done).await.0, 200);
    world.gone(&generated_claim(&first)).await;
    let second = scheduled(&world, "second").await;
    used("1").await;

    delete(&world, &format!("{PODS}/second")).await;
    world.gone(&generated_claim(&second)).await;
    world.create(PODS, pod("third", "resourceClaimTemplateName", "t")).await;
    scheduled(&world, "third").await;
    delete(&world, "/api/v1/namespaces/dra").await;
    world.gone("/api/v1/namespaces/dra").await;
    assert_eq!(
        world.get(&format!("{GROUP}/resourceclaims")).await.unwrap()["items"],
        json!([])
    );

    world.members.change(|nodes| drop(nodes.remove(1)));
    world.gone(&format!("{GROUP}/resourceslices/n2")).await;
    running.stop().await;
}

#[tokio::test]
async fn shared_claim_is_allocated_once_and_released_with_its_last_pod() {
    let (world, running) = cluster().await;
    publish(&world, "n1").await;
    publish(&world, "n2").await;
    let names: Vec<String> = (0..6).map(|at| format!("p{at}")).collect();
    join_all(
        names
            .iter()
            .map(|name| world.create(PODS, pod(name, "resourceClaimName", "c"))),
    )
    .await;
    world.create(CLAIMS, object("ResourceClaim", "c", one_gpu())).await;
    let pods = join_all(names.iter().map(|name| scheduled(&world, name))).await;
    let nodes: BTreeSet<_> = pods.iter().map(|pod| pod["spec"]["nodeName"].as_str()).collect();
    assert_eq!(nodes.len(), 1);

    let mut bound = pod("bound", "resourceClaimName", "c");
    bound["spec"]["nodeName"] = pods[0]["spec"]["nodeName"].clone();
    world.create(PODS, bound).await;
    let path = format!("{CLAIMS}/c");
    let has_consumers =
        |count: usize| move |claim: &Value| claim["status"]["reservedFor"].as_array().map_or(0, Vec::len) == count;
    world.wait_for(&path, "all reservations", has_consumers(7)).await;
    for name in &names {
        delete(&world, &format!("{PODS}/{name}")).await;
    }
    let claim = world.wait_for(&path, "the last reservation", has_consumers(1)).await;
    assert!(claim["status"]["allocation"].is_object());
    delete(&world, &format!("{PODS}/bound")).await;
    let free = world
        .wait_for(&path, "the finalizer to go", |claim| {
            claim["metadata"]["finalizers"].is_null()
        })
        .await;
    assert_eq!(free["status"], json!({}));

    // An unused allocation on the wrong node is deallocated.
    let stale = json!({"status": {"allocation": claim["status"]["allocation"]}});
    assert_eq!(world.send("PATCH", &format!("{path}/status"), stale).await.0, 200);
    let other = if pods[0]["spec"]["nodeName"] == "n1" {
        "n2"
    } else {
        "n1"
    };
    let mut elsewhere = pod("elsewhere", "resourceClaimName", "c");
    elsewhere["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": world.node(other).await.unwrap()["metadata"]["labels"]["kubernetes.io/hostname"]});
    world.create(PODS, elsewhere).await;
    assert_eq!(scheduled(&world, "elsewhere").await["spec"]["nodeName"], other);

    let mut broken = one_gpu();
    broken["devices"]["requests"][0]["exactly"]["selectors"] =
        json!([{"cel": {"expression": "device.attributes['gpu.test'].absent"}}]);
    world.create(CLAIMS, object("ResourceClaim", "broken", broken)).await;
    world.create(PODS, pod("broken", "resourceClaimName", "broken")).await;
    pending(&world, "broken", "SchedulerError", "CEL runtime error").await;
    running.stop().await;
}

#[tokio::test]
async fn no_execute_taint_evicts_the_pod_that_uses_the_device() {
    let (world, running) = cluster_with(Features::for_version(KubernetesVersion::V1_36)).await;
    publish(&world, "n1").await;
    world.create(CLAIMS, object("ResourceClaim", "c", one_gpu())).await;
    let mut user = pod("user", "resourceClaimName", "c");
    user["spec"]["terminationGracePeriodSeconds"] = json!(30);
    world.create(PODS, user).await;
    scheduled(&world, "user").await;

    let taint = json!({"key": "gpu.test/broken", "effect": "NoExecute", "timeAdded": "2023-01-01T00:00:00Z"});
    let tainted = json!({"spec": {"devices": [{"name": "d", "taints": [taint]}]}});
    let (code, answer) = world
        .send("PATCH", &format!("{GROUP}/resourceslices/n1"), tainted)
        .await;
    assert_eq!(code, 200, "{answer}");
    let is_deleted = |pod: &Value| pod["metadata"]["deletionTimestamp"].is_string();
    let evicted = world
        .wait_for(&format!("{PODS}/user"), "the eviction", is_deleted)
        .await;
    assert_eq!(
        condition(&evicted, "DisruptionTarget")["reason"],
        "DeletionByDeviceTaintManager"
    );
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn extended_resource_claim_is_deleted_when_its_pod_finishes() {
    let (world, running) = cluster_with(Features::for_version(KubernetesVersion::V1_36)).await;
    let spec = json!({"nodeName": "n1", "containers": [{"name": "c", "image": "i"}]});
    let owner = world
        .create(PODS, json!({"metadata": {"name": "p"}, "spec": spec}))
        .await;
    let mut claim = object("ResourceClaim", "c", one_gpu());
    claim["metadata"]["annotations"] = json!({"resource.kubernetes.io/extended-resource-claim": "true"});
    claim["metadata"]["ownerReferences"] =
        json!([{"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": owner["metadata"]["uid"], "controller": true}]);
    world.create(CLAIMS, claim).await;
    world.settled(&running).await;
    let done = json!({"status": {"phase": "Succeeded"}});
    assert_eq!(world.send("PATCH", &format!("{PODS}/p/status"), done).await.0, 200);
    world.gone(&format!("{CLAIMS}/c")).await;
    running.stop().await;
}

#[tokio::test]
async fn extended_resource_pod_is_nominated_until_its_device_is_ready() {
    let (world, running) = cluster_with(Features::for_version(KubernetesVersion::V1_36)).await;
    let class = object("DeviceClass", "named", json!({"extendedResourceName": "a.test/gpu"}));
    world.create(&format!("{GROUP}/deviceclasses"), class).await;
    let device = json!({"name": "d", "bindingConditions": ["Ready"], "bindingFailureConditions": ["Broken"]});
    let pool = json!({"name": "n2", "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": "gpu.test", "nodeName": "n2", "pool": pool, "devices": [device]});
    world
        .create(&format!("{GROUP}/resourceslices"), object("ResourceSlice", "n2", spec))
        .await;
    let mut user = pod("p", "resourceClaimName", "");
    user["spec"]["resourceClaims"] = json!([]);
    user["spec"]["containers"][0]["resources"] = json!({"limits": {"a.test/gpu": "1"}});
    world.create(PODS, user).await;

    let waiting = world
        .wait_for(&format!("{PODS}/p"), "the generated claim", |pod| {
            pod["status"]["extendedResourceClaimStatus"].is_object()
        })
        .await;
    assert_eq!(waiting["status"]["nominatedNodeName"], "n2");
    assert!(waiting["spec"]["nodeName"].is_null());
    let name = &waiting["status"]["extendedResourceClaimStatus"]["resourceClaimName"];
    let claim = format!("{CLAIMS}/{}", name.as_str().unwrap());
    let at = "2026-01-01T00:00:00Z";
    let ready = json!({"type": "Ready", "status": "True", "reason": "Up", "message": "up", "lastTransitionTime": at});
    let reported = json!({"driver": "gpu.test", "pool": "n2", "device": "d", "conditions": [ready]});
    let patch = json!({"status": {"devices": [reported]}});
    assert_eq!(world.send("PATCH", &format!("{claim}/status"), patch).await.0, 200);
    assert_eq!(scheduled(&world, "p").await["spec"]["nodeName"], "n2");

    let done = json!({"status": {"phase": "Succeeded"}});
    assert_eq!(world.send("PATCH", &format!("{PODS}/p/status"), done).await.0, 200);
    world.gone(&claim).await;
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pods_that_wait_for_binding_conditions_do_not_stop_scheduling() {
    let mut node = member(1, Role::Voter);
    node.report.as_mut().unwrap().capacity.pods = 300;
    let features = Features::for_version(KubernetesVersion::V1_36);
    let (world, running) = cluster_in(World::with_features(vec![node], features)).await;
    // 17 claims with 16 pods each: more than the scheduler's 256 slots.
    let claims: Vec<String> = (0..17).map(|number| format!("c{number}")).collect();
    let devices: Vec<Value> = claims
        .iter()
        .map(|name| json!({"name": name, "bindingConditions": ["Ready"], "bindingFailureConditions": ["Broken"]}))
        .collect();
    let pool = json!({"name": "n1", "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": "gpu.test", "nodeName": "n1", "pool": pool, "devices": devices});
    world
        .create(&format!("{GROUP}/resourceslices"), object("ResourceSlice", "n1", spec))
        .await;
    for claim in &claims {
        world.create(CLAIMS, object("ResourceClaim", claim, one_gpu())).await;
        for number in 0..16_usize {
            world
                .create(PODS, pod(&format!("{claim}-{number}"), "resourceClaimName", claim))
                .await;
            let is_reserved = |found: &Value| found["status"]["reservedFor"][number].is_object();
            world
                .wait_for(&format!("{CLAIMS}/{claim}"), "the reservation", is_reserved)
                .await;
        }
    }

    let mut plain = pod("plain", "resourceClaimName", "");
    plain["spec"]["resourceClaims"] = json!([]);
    world.create(PODS, plain).await;
    scheduled(&world, "plain").await;
    let waiting = world.get(&format!("{PODS}/c0-0")).await.unwrap();
    assert!(waiting["spec"]["nodeName"].is_null());
    running.stop().await;
}

#[tokio::test]
async fn quota_on_an_extended_resource_follows_its_device_class() {
    let (world, running) = cluster_with(Features::for_version(KubernetesVersion::V1_36)).await;
    world.create(CLAIMS, object("ResourceClaim", "c", one_gpu())).await;
    let quotas = "/api/v1/namespaces/dra/resourcequotas";
    let hard = json!({"requests.example.com/gpu": "9", "gpu.deviceclass.resource.k8s.io/devices": "9"});
    world
        .create(quotas, json!({"metadata": {"name": "q"}, "spec": {"hard": hard}}))
        .await;
    for (name, used) in [(None, "0"), (Some("example.com/gpu"), "1"), (None, "0")] {
        let patch = json!({"spec": {"extendedResourceName": name}});
        let (code, answer) = world.send("PATCH", &format!("{GROUP}/deviceclasses/gpu"), patch).await;
        assert_eq!(code, 200, "{answer}");
        let is_counted = |quota: &Value| quota["status"]["used"]["requests.example.com/gpu"] == used;
        world
            .wait_for(&format!("{quotas}/q"), "the quota's usage", is_counted)
            .await;
    }
    running.stop().await;
}

#[tokio::test(start_paused = true)]
async fn rule_reports_a_dry_run_then_evicts_and_keeps_pods_away() {
    let beta = Features::for_version(KubernetesVersion::V1_36).with(Feature::DRADeviceTaintRules, true);
    for (features, version) in [
        (beta, "v1beta2"),
        (Features::for_version(KubernetesVersion::V1_37), "v1"),
    ] {
        let (world, running) = cluster_with(features).await;
        publish(&world, "n1").await;
        world.create(CLAIMS, object("ResourceClaim", "c", one_gpu())).await;
        world.create(PODS, pod("user", "resourceClaimName", "c")).await;
        scheduled(&world, "user").await;

        let rules = format!("/apis/resource.k8s.io/{version}/devicetaintrules");
        let path = format!("{rules}/r");
        let spec = json!({"deviceSelector": {"driver": "gpu.test"}, "taint": {"key": "k", "effect": "None"}});
        let created = world
            .create(&rules, json!({"metadata": {"name": "r"}, "spec": spec}))
            .await;
        let reported = async |reason: &str| {
            let is_reported = |rule: &Value| condition(rule, "EvictionInProgress")["reason"] == reason;
            condition(&world.wait_for(&path, reason, is_reported).await, "EvictionInProgress")
        };
        let expected =
            "1 published device selected. 1 allocated device selected. 1 pod would be evicted in 1 namespace";
        let dry_run = reported("NoEffect").await;
        assert!(dry_run["message"].as_str().unwrap().starts_with(expected), "{dry_run}");
        assert!(world.get(&format!("{PODS}/user")).await.is_some());

        world.clock.0.fetch_add(5000, Ordering::Relaxed);
        let changed = world
            .patch(&path, json!({"spec": {"taint": {"effect": "NoExecute"}}}))
            .await;
        assert!(changed["spec"]["taint"]["timeAdded"].as_str() > created["spec"]["taint"]["timeAdded"].as_str());
        world.gone(&format!("{PODS}/user")).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let completed = reported("Completed").await;
        assert_eq!(completed["message"], "1 pod evicted since starting the controller.");
        assert_eq!(completed["observedGeneration"], 2);

        running.stop().await;
        world.consensus.set_term(2);
        let running = start(&world, 2);
        world.create(PODS, pod("next", "resourceClaimName", "c")).await;
        pending(&world, "next", "Unschedulable", "cannot allocate all claims").await;
        world.idle().await;
        assert_eq!(reported("Completed").await, completed);
        delete(&world, &path).await;
        scheduled(&world, "next").await;
        running.stop().await;
    }
}
