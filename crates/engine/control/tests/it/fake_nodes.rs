//! A Deployment on fake nodes, from its creation to the removal of its last Pod.

use engenho_control::{Controllers, FakeNodes, Settings};
use engenho_features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::it::world::{World, until};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const PODS: &str = "/api/v1/namespaces/default/pods";
const ZONE: &str = "topology.kubernetes.io/zone";

#[tokio::test]
async fn pods_get_their_zone_become_ready_and_go_with_their_deployment() {
    let features = Features::for_version(KubernetesVersion::V1_36);
    let world = World::with_features(Vec::new(), features);
    let settings = Settings {
        fake_nodes: FakeNodes {
            count: 3,
            ..FakeNodes::default()
        },
        ..Settings::default()
    };
    let running = world.run(1, |manager| drop(Controllers::add(manager, &settings)));
    world.settled(&running).await;
    let labels = json!({"app": "web"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"replicas": 9, "selector": {"matchLabels": labels}, "template": template});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec});
    world.create(DEPLOYMENTS, deployment).await;
    let path = format!("{DEPLOYMENTS}/web");
    until("all pods are ready", || async {
        (world.get(&path).await?["status"]["readyReplicas"] == 9).then_some(())
    })
    .await;
    for pod in world.get(PODS).await.unwrap()["items"].as_array().unwrap() {
        let node = world.node(pod["spec"]["nodeName"].as_str().unwrap()).await.unwrap();
        let zone = node["metadata"]["labels"][ZONE].as_str().unwrap();
        assert_eq!(pod["metadata"]["labels"][ZONE], zone);
    }
    assert_eq!(world.send("DELETE", &path, Value::Null).await.0, 200);
    until("all pods are gone", || async {
        (world.get(PODS).await?["items"] == json!([])).then_some(())
    })
    .await;
}
