//! HorizontalPodAutoscalers, with a CRD standing in for the metrics API.

use engenho_features::KubernetesVersion;

use super::*;

const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/ns/horizontalpodautoscalers";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/ns/deployments";

/// Serves one resource of a metrics API as a CRD.
async fn serve_metrics(world: &World, group: &str, plural: &str, kind: &str) {
    let name = format!("{plural}.{group}");
    let names =
        json!({"plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List")});
    let definition = json!({
        "metadata": {"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}},
        "spec": {
            "group": group, "scope": "Namespaced", "names": names,
            "versions": [{"name": "v1beta1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object", "x-kubernetes-preserve-unknown-fields": true}}}],
        },
    });
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    world.create(definitions, definition).await;
    let accepted = |name: &str| {
        json!({"type": name, "status": "True", "reason": "r", "message": "m",
        "lastTransitionTime": "2023-11-14T22:13:20Z"})
    };
    let status = json!({"status": {
        "conditions": [accepted("NamesAccepted"), accepted("Established")],
        "acceptedNames": names,
        "storedVersions": ["v1beta1"],
    }});
    world.patch(&format!("{definitions}/{name}/status"), status).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_follow_cpu_utilization() {
    let (world, term) = world().await;
    serve_metrics(&world, "metrics.k8s.io", "pods", "PodMetrics").await;
    let labels = json!({"app": "web"});
    let containers = json!([{"name": "c", "image": "i", "resources": {"requests": {"cpu": "100m"}}}]);
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
    let deployment = json!({"metadata": {"name": "web"}, "spec": {
        "replicas": 2, "selector": {"matchLabels": labels}, "template": template}});
    world.create(DEPLOYMENTS, deployment).await;
    for name in ["a", "b"] {
        let pod = json!({"metadata": {"name": name, "labels": labels}, "spec": template["spec"]});
        world.create(PODS, pod).await;
        let status = json!({"phase": "Running", "startTime": "2023-11-14T20:00:00Z", "conditions": [
            {"type": "Ready", "status": "True", "lastTransitionTime": "2023-11-14T20:00:05Z"}]});
        world
            .patch(&format!("{PODS}/{name}/status"), json!({"status": status}))
            .await;
        let usage = json!({"apiVersion": "metrics.k8s.io/v1beta1", "kind": "PodMetrics", "metadata": {"name": name, "labels": labels},
            "timestamp": "2023-11-14T22:13:00Z", "window": "30s", "containers": [{"name": "c", "usage": {"cpu": "150m"}}]});
        world
            .create("/apis/metrics.k8s.io/v1beta1/namespaces/ns/pods", usage)
            .await;
    }
    let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let autoscaler = |name: &str, target: Value| {
        json!({"metadata": {"name": name}, "spec": {
        "minReplicas": 1, "maxReplicas": 9, "scaleTargetRef": target, "metrics": [{"type": "Resource", "resource": {
            "name": "cpu", "target": {"type": "Utilization", "averageUtilization": 100}}}]}})
    };
    world.create(AUTOSCALERS, autoscaler("web", target)).await;
    world
        .wait_for(&format!("{DEPLOYMENTS}/web"), "three replicas", |web| {
            web["spec"]["replicas"] == 3
        })
        .await;
    let scaled = world
        .wait_for(&format!("{AUTOSCALERS}/web"), "a status", |web| {
            web["status"]["desiredReplicas"] == 3
        })
        .await;
    let current = &scaled["status"]["currentMetrics"][0]["resource"]["current"];
    assert_eq!(current, &json!({"averageUtilization": 150, "averageValue": "150m"}));
    assert_eq!(
        conditions(&scaled)[..2],
        ["AbleToScale:SucceededRescale", "ScalingActive:ValidMetricFound"]
    );

    let nothing = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "nothing"});
    world.create(AUTOSCALERS, autoscaler("lost", nothing)).await;
    let lost = world
        .wait_for(&format!("{AUTOSCALERS}/lost"), "a status", |lost| {
            !lost["status"]["conditions"].is_null()
        })
        .await;
    assert_eq!(lost["status"]["conditions"][0]["reason"], "FailedGetScale");
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn target_is_scaled_to_zero_and_back_by_the_next_leader() {
    let (world, term) = world_with(Features::for_version(KubernetesVersion::V1_37)).await;
    serve_metrics(&world, "external.metrics.k8s.io", "queue", "Length").await;
    let lengths = "/apis/external.metrics.k8s.io/v1beta1/namespaces/ns/queue";
    let length = json!({"apiVersion": "external.metrics.k8s.io/v1beta1", "kind": "Length",
        "metadata": {"name": "q"}, "value": "0"});
    world.create(lengths, length).await;
    let labels = json!({"app": "web"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"replicas": 1, "selector": {"matchLabels": labels}, "template": template});
    world
        .create(DEPLOYMENTS, json!({"metadata": {"name": "web"}, "spec": spec}))
        .await;
    let metric = json!({"metric": {"name": "queue"}, "target": {"type": "AverageValue", "averageValue": "10"}});
    let spec = json!({
        "minReplicas": 0, "maxReplicas": 9, "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}},
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
        "metrics": [{"type": "External", "external": metric}],
    });
    world
        .create(AUTOSCALERS, json!({"metadata": {"name": "web"}, "spec": spec}))
        .await;
    let deployment = format!("{DEPLOYMENTS}/web");
    let autoscaler = format!("{AUTOSCALERS}/web");
    world
        .wait_for(&deployment, "no replicas", |web| web["spec"]["replicas"] == 0)
        .await;
    let idle = world.get(&autoscaler).await.unwrap();
    assert!(
        conditions(&idle).contains(&"ScaledToZero:ScaledToZero".to_owned()),
        "{idle}"
    );
    assert_eq!(idle["status"]["observedGeneration"], 1);
    term.stop().await;

    world.patch(&format!("{lengths}/q"), json!({"value": "25"})).await;
    world.patch(&autoscaler, json!({"spec": {"maxReplicas": 2}})).await;
    world.consensus.set_term(2);
    let term = world.run(2, engenho_jobs::add);
    let busy = world
        .wait_for(&autoscaler, "a rescale", |web| web["status"]["desiredReplicas"] == 2)
        .await;
    assert_eq!(
        engenho_controller_testing::condition(&busy, "ScaledToZero")["reason"],
        "NotScaledToZero"
    );
    assert_eq!(busy["status"]["observedGeneration"], 2);
    assert_eq!(world.get(&deployment).await.unwrap()["spec"]["replicas"], 2);

    // In autoscaling/v1, most of the spec is in annotations.
    let v1 = autoscaler.replace("/v2/", "/v1/");
    for (annotations, generation) in [
        (json!({"note": "n"}), 2),
        (json!({"autoscaling.alpha.kubernetes.io/behavior": null}), 3),
    ] {
        let patched = world
            .patch(&v1, json!({"metadata": {"annotations": annotations}}))
            .await;
        assert_eq!(patched["metadata"]["generation"], generation);
    }
    term.stop().await;
}
