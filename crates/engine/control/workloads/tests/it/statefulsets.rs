//! StatefulSet identities, ordering, claims and updates.

use engenho_features::{Feature, Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::it::{PODS, name, template, wait_with_kubelet, world, world_with};

const SETS: &str = "/apis/apps/v1/namespaces/ns/statefulsets";
const PATH: &str = "/apis/apps/v1/namespaces/ns/statefulsets/db";
const CLAIMS: &str = "/api/v1/namespaces/ns/persistentvolumeclaims";

#[tokio::test(start_paused = true)]
async fn pods_have_names_and_claims_and_are_updated_from_the_last() {
    let (world, term) = world().await;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let spec = json!({
        "replicas": 2, "serviceName": "db",
        "selector": {"matchLabels": {"app": "web"}}, "template": template("db:1"),
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Retain", "whenScaled": "Delete"},
    });
    world
        .create(SETS, json!({"metadata": {"name": "db"}, "spec": spec}))
        .await;
    let set = wait_with_kubelet(&world, PATH, "two Pods", |set| set["status"]["availableReplicas"] == 2).await;
    let first = set["status"]["currentRevision"].clone();
    assert_eq!(first, set["status"]["updateRevision"]);
    let pods = world.list(PODS).await;
    assert_eq!(pods.iter().map(name).collect::<Vec<_>>(), ["db-0", "db-1"]);
    assert_eq!(pods[1]["metadata"]["labels"]["controller-revision-hash"], first);
    assert_eq!(pods[1]["spec"]["hostname"], "db-1");
    assert_eq!(
        pods[1]["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"],
        "data-db-1"
    );
    let claims = world.list(CLAIMS).await;
    assert_eq!(claims.iter().map(name).collect::<Vec<_>>(), ["data-db-0", "data-db-1"]);

    world.patch(PATH, json!({"spec": {"template": template("db:2")}})).await;
    let is_updated = |set: &Value| {
        let status = &set["status"];
        status["currentRevision"] != first && status["currentRevision"] == status["updateRevision"]
    };
    wait_with_kubelet(&world, PATH, "an update", is_updated).await;
    let pods = world.list(PODS).await;
    assert!(pods.iter().all(|pod| pod["spec"]["containers"][0]["image"] == "db:2"));

    world.patch(PATH, json!({"spec": {"replicas": 1}})).await;
    wait_with_kubelet(&world, PATH, "one Pod", |set| set["status"]["replicas"] == 1).await;
    let claims = world.list(CLAIMS).await;
    assert!(claims[0]["metadata"]["ownerReferences"].is_null());
    assert_eq!(
        claims[1]["metadata"]["ownerReferences"][0]["name"], "db-1",
        "the claim goes with its Pod"
    );

    let revisions = world.list("/apis/apps/v1/namespaces/ns/controllerrevisions").await;
    assert_eq!(revisions.len(), 2);
    let at = world.idle().await;
    assert_eq!(world.idle().await, at, "a StatefulSet that is done writes nothing");
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn max_unavailable_defaults_to_one_and_bounds_an_update() {
    let features = Features::for_version(KubernetesVersion::V1_36).with(Feature::MaxUnavailableStatefulSet, true);
    let (world, term) = world_with(features).await;
    let spec = json!({"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": template("db:1")});
    let set = world
        .create(SETS, json!({"metadata": {"name": "db"}, "spec": spec}))
        .await;
    assert_eq!(set["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"], 1);
    wait_with_kubelet(&world, PATH, "three Pods", |set| {
        set["status"]["availableReplicas"] == 3
    })
    .await;

    let strategy = json!({"rollingUpdate": {"maxUnavailable": 2}});
    world
        .patch(
            PATH,
            json!({"spec": {"template": template("db:2"), "updateStrategy": strategy}}),
        )
        .await;
    world.idle().await;
    let mut pods = world.list(PODS).await;
    pods.retain(|pod| pod["metadata"]["deletionTimestamp"].is_null() && pod["status"]["phase"] == "Running");
    assert_eq!(pods.iter().map(name).collect::<Vec<_>>(), ["db-0"]);
    wait_with_kubelet(&world, PATH, "an update", |set| set["status"]["updatedReplicas"] == 3).await;
    term.stop().await;
}
