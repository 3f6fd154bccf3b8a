//! Tests of credential verification for cached images.

use engenho_features::{Features, KubernetesVersion};
use k8s_openapi::ByteString;
use serde_json::json;

use crate::it::{Fixture, pod, until};

fn create(fixture: &Fixture, name: &str, image: &str, policy: &str, secret: &str) {
    let container = json!({"name": "main", "image": image, "imagePullPolicy": policy});
    let spec = json!({"containers": [container], "imagePullSecrets": [{"name": secret}]});
    fixture.api.put("pods", pod(name, spec));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_private_image_needs_its_secret_from_1_36() {
    let Some(fixture) = Fixture::new() else { return };
    let v1_36 = Features::for_version(KubernetesVersion::V1_36);
    let config = ByteString(br#"{"r.example": {"username": "u", "password": "p"}}"#.to_vec());
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/dockercfg",
        "metadata": {"name": "s", "namespace": "default", "uid": "s1"}, "data": {".dockercfg": config}});
    fixture.api.put("secrets", secret);
    for (name, features) in [("old", Features::V1_34), ("new", v1_36)] {
        let kubelet = fixture.start_with(features);
        create(&fixture, name, &format!("r.example/{name}"), "IfNotPresent", "s");
        until("the pulling pod to run", || fixture.is_ready(name)).await;
        kubelet.stop().await;
    }

    let kubelet = fixture.start_with(v1_36);
    create(&fixture, "preloaded", "r.example/old", "Never", "");
    create(&fixture, "owner", "r.example/new", "Never", "s");
    create(&fixture, "stranger", "r.example/new", "Never", "");
    until("the permitted pods to run", || {
        fixture.is_ready("preloaded") && fixture.is_ready("owner")
    })
    .await;
    until("the refusal", || {
        fixture.waiting_reason("stranger") == "ErrImageNeverPull"
    })
    .await;
    kubelet.stop().await;
}
