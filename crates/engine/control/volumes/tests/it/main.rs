//! Integration tests against an in-process API server and store. The tests play the scheduler, kubelets, CSI drivers
//! and users.

mod attach;
mod bind;
mod local;

use engenho_controller_testing::{Term, World, member, until};
use revoada_core::Role;
use serde_json::{Value, json};

pub(crate) const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
pub(crate) const VOLUMES: &str = "/api/v1/persistentvolumes";
pub(crate) const PODS: &str = "/api/v1/namespaces/default/pods";
pub(crate) const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

/// Bootstraps a cluster and starts this crate's controllers.
pub(crate) async fn cluster() -> (World, Term) {
    let world = World::new(vec![member(1, Role::Voter)]);
    engenho_apiserver::bootstrap(&world.api, None)
        .await
        .expect("bootstrap succeeds");
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    world
        .create("/api/v1/namespaces/default/serviceaccounts", account)
        .await;
    let running = world.run(1, engenho_volumes::add);
    (world, running)
}

/// Deletes an object and removes its finalizers, as the protection controllers would.
pub(crate) async fn delete(world: &World, path: &str) {
    let (code, answer) = world.send("DELETE", path, Value::Null).await;
    assert!(code < 300, "{answer}");
    if world.get(path).await.is_some() {
        world.patch(path, json!({"metadata": {"finalizers": null}})).await;
    }
}

/// Waits for an Event with this reason on the named object, and returns its message.
pub(crate) async fn event(world: &World, reason: &str, about: &str) -> String {
    let path = "/api/v1/namespaces/default/events";
    until(reason, || async {
        let events = world.get(path).await?;
        let found = events["items"]
            .as_array()?
            .iter()
            .find(|event| event["reason"] == reason && event["involvedObject"]["name"] == about)?;
        found["message"].as_str().map(str::to_owned)
    })
    .await
}

pub(crate) fn claim(name: &str, class: Option<&str>) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
        "accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": {"requests": {"storage": "1Gi"}}}})
}

pub(crate) fn node(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}})
}

pub(crate) fn pod(name: &str, node: Option<&str>, volume: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"nodeName": node,
        "terminationGracePeriodSeconds": 0, "containers": [{"name": "c", "image": "i"}], "volumes": [volume]}})
}
