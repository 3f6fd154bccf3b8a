//! PodDisruptionBudget status.

use super::*;

const BUDGETS: &str = "/apis/policy/v1/namespaces/ns/poddisruptionbudgets";

#[tokio::test(flavor = "multi_thread")]
async fn a_budget_follows_pods_and_their_controller() {
    let (world, term) = world().await;
    let selector = json!({"matchLabels": {"app": "web"}});
    let template =
        json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let set = json!({"metadata": {"name": "web"}, "spec": {"replicas": 3, "selector": selector, "template": template}});
    let set = world.create("/apis/apps/v1/namespaces/ns/replicasets", set).await;
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": set["metadata"]["uid"], "controller": true});
    let path = format!("{BUDGETS}/web");
    world
        .create(
            BUDGETS,
            json!({"metadata": {"name": "web"}, "spec": {"maxUnavailable": 1, "selector": selector}}),
        )
        .await;
    world
        .wait_for(&path, "a look", |budget| budget["status"]["observedGeneration"] == 1)
        .await;
    for at in 0..3 {
        let name = format!("web-{at}");
        let mut pod = template.clone();
        pod["metadata"]["name"] = name.as_str().into();
        pod["metadata"]["ownerReferences"] = json!([owner]);
        world.create(PODS, pod).await;
        let ready = json!([{"type": "Ready", "status": "True"}]);
        world
            .patch(
                &format!("{PODS}/{name}/status"),
                json!({"status": {"phase": "Running", "conditions": ready}}),
            )
            .await;
    }
    let open = world
        .wait_for(&path, "an allowed disruption", |budget| {
            budget["status"]["disruptionsAllowed"] == 1
        })
        .await;
    let status = &open["status"];
    assert_eq!(
        (
            &status["expectedPods"],
            &status["desiredHealthy"],
            &status["currentHealthy"]
        ),
        (&json!(3), &json!(2), &json!(3))
    );
    assert_eq!(conditions(&open), ["DisruptionAllowed:SufficientPods"]);
    world
        .patch(
            &format!("{PODS}/web-0/status"),
            json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}),
        )
        .await;
    world
        .wait_for(&path, "no allowed disruption", |budget| {
            budget["status"]["disruptionsAllowed"] == 0
        })
        .await;
    term.stop().await;
}
