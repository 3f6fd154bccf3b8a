//! HorizontalPodAutoscalers, with a CRD standing in for the metrics API.

use super::*;

const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/ns/horizontalpodautoscalers";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/ns/deployments";

/// Serves the resource metrics API as a CRD.
async fn serve_metrics(world: &World) {
    let definition = json!({
        "metadata": {"name": "pods.metrics.k8s.io", "annotations": {"api-approved.kubernetes.io": "unapproved, for a test"}},
        "spec": {
            "group": "metrics.k8s.io", "scope": "Namespaced",
            "names": {"plural": "pods", "singular": "pod", "kind": "PodMetrics", "listKind": "PodMetricsList"},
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
        "acceptedNames": {"plural": "pods", "singular": "pod", "kind": "PodMetrics", "listKind": "PodMetricsList"},
        "storedVersions": ["v1beta1"],
    }});
    world
        .patch(&format!("{definitions}/pods.metrics.k8s.io/status"), status)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_follow_cpu_utilization() {
    let (world, term) = world().await;
    serve_metrics(&world).await;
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
