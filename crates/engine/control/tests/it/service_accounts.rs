//! Creation of the default ServiceAccount.

use revoada_core::Role;
use serde_json::{Value, json};

use crate::it::world::{Start, World, member, until};

#[tokio::test(start_paused = true)]
async fn default_service_account_is_created_and_recreated() {
    let world = World::new(vec![member(1, Role::Voter)]);
    let running = world.start(1);
    world.settled(&running).await;
    for namespace in ["default", "kube-system", "kube-public", "kube-node-lease"] {
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/default");
        assert!(world.get(&path).await.is_some(), "{namespace}");
    }
    let object = json!({"kind": "Namespace", "apiVersion": "v1", "metadata": {"name": "new"}});
    world.create("/api/v1/namespaces", object).await;
    let path = "/api/v1/namespaces/new/serviceaccounts/default";
    let first = until("the account", || world.get(path)).await;
    assert_eq!(world.send("DELETE", path, Value::Null).await.0, 200);
    let second = until("the account again", || world.get(path)).await;
    assert_ne!(first["metadata"]["uid"], second["metadata"]["uid"]);
    let revision = world.settled(&running).await;
    assert_eq!(
        world.settled(&running).await,
        revision,
        "an idle controller must not write"
    );
    running.stop().await;
}
