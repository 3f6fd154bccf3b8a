//! The store quota.

use engenho_apiserver::{Identity, Options};
use serde_json::{Value, json};

use crate::harness::{World, config_map, request};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn as_ana(world: &World, method: &str, path: &str, body: Option<Value>) -> u16 {
    let media_type = if method == "PATCH" {
        "application/merge-patch+json"
    } else {
        "application/json"
    };
    let mut request = request(method, path, media_type, body);
    request.extensions_mut().insert(Identity {
        user: "ana".into(),
        groups: vec!["system:authenticated".into()],
        ..Identity::default()
    });
    world.send(request).await.status().as_u16()
}

#[tokio::test]
async fn users_can_only_shrink_a_full_store() {
    let options = Options::default();
    let quota = options.store_quota.clone();
    let world = World::with(options).await;
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let rule = json!({"apiGroups": [""], "resources": ["configmaps"], "verbs": ["*"]});
    let role = json!({"metadata": {"name": "maps"}, "rules": [rule]});
    let binding = json!({"metadata": {"name": "ana"}, "subjects": [{"kind": "User", "name": "ana"}],
        "roleRef": {"kind": "ClusterRole", "name": "maps"}});
    for (plural, object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
        assert_eq!(
            world.call("POST", &format!("{rbac}/{plural}"), Some(object)).await.0,
            201
        );
    }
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
    assert_eq!(world.call("POST", MAPS, Some(config_map("admin"))).await.0, 201);

    quota.set(1 << 30);
    assert_eq!(as_ana(&world, "POST", MAPS, Some(config_map("more"))).await, 201);
}
