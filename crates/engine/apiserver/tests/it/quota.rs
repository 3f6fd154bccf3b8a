//! The store quota, and the emulation of etcd's size limit.

use engenho_apiserver::{Identity, Options, StoreQuota};
use serde_json::{Value, json};

use crate::it::harness::{World, config_map, create, request};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn as_ana(world: &World, method: &str, path: &str, body: Option<Value>) -> u16 {
    as_user(world, ("ana", "system:authenticated"), method, path, body).await
}

async fn as_user(world: &World, (user, group): (&str, &str), method: &str, path: &str, body: Option<Value>) -> u16 {
    let media_type = if method == "PATCH" {
        "application/merge-patch+json"
    } else {
        "application/json"
    };
    let mut request = request(method, path, media_type, body);
    request.extensions_mut().insert(Identity {
        user: user.into(),
        groups: vec![group.into()],
        ..Identity::default()
    });
    world.send(request).await.status().as_u16()
}

/// Returns a server on which ana may write ConfigMaps, and its quota.
async fn world() -> (World, StoreQuota) {
    let options = Options::new(engenho_features::Features::V1_34);
    let quota = options.store_quota.clone();
    let world = World::with(options).await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let rule = json!({"apiGroups": [""], "resources": ["configmaps"], "verbs": ["*"]});
    let role = json!({"metadata": {"name": "maps"}, "rules": [rule]});
    let binding = json!({"metadata": {"name": "ana"}, "subjects": [{"kind": "User", "name": "ana"}],
        "roleRef": {"kind": "ClusterRole", "name": "maps"}});
    for (plural, object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
        create(&world, &format!("{rbac}/{plural}"), object).await;
    }
    (world, quota)
}

#[tokio::test]
async fn object_over_etcds_limit_loses_its_managed_fields_or_is_refused() {
    let mut options = Options::new(engenho_features::Features::V1_34);
    options.etcd_request_bytes_max = Some(100_000);
    let world = World::with(options).await;
    let map = |name: &str, field: &str, value: Value| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, field: value});
    // The limit applies to protobuf, which has no base64.
    let binary = map("binary", "binaryData", json!({"a": "AAAA".repeat(30_000)}));
    let (code, created) = world.call("POST", MAPS, Some(binary)).await;
    assert!(code == 201 && created["metadata"]["managedFields"].is_array(), "{code}");

    let keys: Value = (0..300).map(|n| (format!("{n:0200}"), "")).collect();
    let (code, created) = world.call("POST", MAPS, Some(map("keys", "data", keys.clone()))).await;
    assert!(code == 201 && created["metadata"]["managedFields"].is_null(), "{code}");
    let path = format!("{MAPS}/keys?fieldManager=a");
    let apply = request(
        "PATCH",
        &path,
        "application/apply-patch+yaml",
        Some(map("keys", "data", keys)),
    );
    assert_eq!(world.send(apply).await.status(), 500);

    let large = map("keys", "data", json!({"a": "x".repeat(100_000)}));
    let (code, refusal) = world.call("PUT", &path, Some(large)).await;
    assert_eq!(
        (code, &refusal["message"]),
        (500, &json!("etcdserver: request is too large"))
    );
}

#[tokio::test]
async fn users_can_only_shrink_a_full_store() {
    let (world, quota) = world().await;
    let held =
        json!({"metadata": {"name": "held", "finalizers": ["example.test/hold"]}, "data": {"a": "x".repeat(1000)}});
    assert_eq!(as_ana(&world, "POST", MAPS, Some(held)).await, 201);

    quota.set(1);
    let path = format!("{MAPS}/held");
    assert_eq!(as_ana(&world, "POST", MAPS, Some(config_map("more"))).await, 507);
    assert_eq!(
        as_ana(&world, "PATCH", &path, Some(json!({"data": {"b": "grown"}}))).await,
        507
    );
    assert_eq!(
        as_ana(&world, "PATCH", &path, Some(json!({"data": {"a": "small"}}))).await,
        200
    );
    assert_eq!(as_ana(&world, "DELETE", &path, None).await, 200);
    assert_eq!(
        as_ana(&world, "PATCH", &path, Some(json!({"metadata": {"finalizers": null}}))).await,
        200
    );
    assert_eq!(as_ana(&world, "GET", &path, None).await, 404);
    create(&world, MAPS, config_map("admin")).await;

    quota.set(1 << 30);
    assert_eq!(as_ana(&world, "POST", MAPS, Some(config_map("more"))).await, 201);
}

fn sized(name: String, bytes: usize) -> Option<Value> {
    Some(json!({"metadata": {"name": name}, "data": {"a": "x".repeat(bytes)}}))
}

/// Creates ConfigMaps of 100 kB until one is refused, and returns their number.
async fn fill(world: &World, user: (&str, &str), path: &str) -> usize {
    for count in 0..100 {
        let name = format!("{}-{count}", user.0.len());
        match as_user(world, user, "POST", path, sized(name, 100_000)).await {
            201 => {}
            507 => return count,
            code => panic!("{code}"),
        }
    }
    panic!("the quota does not apply to {user:?}");
}

#[tokio::test]
async fn one_namespace_and_its_controllers_leave_room_for_others() {
    let (world, quota) = world().await;
    let (ana, controller) = (
        ("ana", "system:authenticated"),
        ("system:engenho:control", "system:masters"),
    );
    let other = json!({"metadata": {"name": "other"}});
    create(&world, "/api/v1/namespaces", other).await;
    quota.set(4 << 20);

    assert!((35..42).contains(&fill(&world, ana, MAPS).await));
    assert!((5..=6).contains(&fill(&world, controller, MAPS).await));
    assert_eq!(as_ana(&world, "POST", MAPS, Some(config_map("small"))).await, 507);
    let system = "/api/v1/namespaces/kube-system/configmaps";
    let large = sized("large".into(), 500_000);
    assert_eq!(as_user(&world, controller, "POST", system, large).await, 201);
    // A sixteenth of the quota.
    assert_eq!(fill(&world, ana, "/api/v1/namespaces/other/configmaps").await, 2);
}

#[tokio::test]
async fn concurrent_writes_do_not_pass_the_quota() {
    let (world, quota) = world().await;
    quota.set(2 << 20);
    let writes = (0..16).map(|count| as_ana(&world, "POST", MAPS, sized(format!("m{count}"), 500_000)));
    let codes = futures_util::future::join_all(writes).await;
    assert!(
        (1..=4).contains(&codes.iter().filter(|code| **code == 201).count()),
        "{codes:?}"
    );
}
