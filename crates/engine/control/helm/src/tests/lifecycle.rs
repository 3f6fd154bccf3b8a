//! Installs, failures and deletions.

use super::*;

fn version(number: &str) -> Value {
    json!({"spec": {"version": number}})
}

#[tokio::test(start_paused = true)]
async fn installed_chart_is_idle_until_it_is_changed_or_deleted() {
    let cluster = Cluster::new().await;
    cluster.install(json!({})).await;
    assert!(cluster.derived(job::BINDINGS).await.is_empty());
    cluster.set_image("helm:2").await;
    cluster.expect("Deployed", "").await;
    let revision = cluster.settled().await;
    let cluster = cluster.restarted().await;
    assert_eq!(cluster.pass(3600).await, revision);
    cluster
        .send(
            "DELETE",
            "/apis/batch/v1/namespaces/kube-system/jobs?propagationPolicy=Background",
            Value::Null,
        )
        .await;
    assert!(cluster.job().await.is_null());

    cluster
        .send(
            "POST",
            CONFIGS,
            manifest("HelmChartConfig", json!({"valuesContent": "a: 010 # kept"})),
        )
        .await;
    assert_eq!(cluster.input("config-valuesContent.yaml").await, "a: 010 # kept");
    cluster.finish(Err("no")).await;
    // The earlier configuration must be applied again.
    cluster.send("DELETE", CONFIGS, Value::Null).await;
    cluster.expect("Running", "kube-system/helm-install-web-").await;
    cluster.finish(Ok(())).await;

    cluster.send("DELETE", CHART, Value::Null).await;
    cluster.finish(Err("Error: hook")).await;
    cluster.expect("JobFailed", api::UNMANAGED).await;
    cluster.pass(10).await;
    assert_eq!(variable(&cluster.job().await, "ACTION"), "uninstall");
    cluster.finish(Ok(())).await;
    cluster.expect_nothing_left().await;
}

#[tokio::test(start_paused = true)]
async fn failed_release_is_uninstalled_only_on_request() {
    for (policy, action) in [(None, "upgrade"), (Some("reinstall"), "reinstall"), (Some("abort"), "")] {
        let cluster = Cluster::new().await;
        cluster
            .install(json!({"failurePolicy": policy, "backOffLimit": 1}))
            .await;
        cluster.send("PATCH", CHART, version("2")).await;
        assert_eq!(variable(&cluster.job().await, "ACTION"), "upgrade");
        cluster.send("POST", SECRETS, record(9, "superseded")).await;
        cluster.send("POST", SECRETS, record(10, "failed")).await;
        cluster.finish(Err("noise\nError: UPGRADE FAILED")).await;
        let failed = cluster.job().await;
        cluster.pass(9).await;
        assert_eq!(cluster.job().await, failed);
        cluster.pass(1).await;
        assert!(text(&condition(&cluster.get(CHART).await, "Failed")["message"]).starts_with("Error: UPGRADE"));
        if action.is_empty() {
            cluster.expect("Aborted", "helm rollback").await;
            assert_eq!(cluster.job().await, failed);
            continue;
        }
        assert_eq!(variable(&cluster.job().await, "ACTION"), action);
        cluster.finish(Err("again")).await;
        cluster.expect("RetriesExhausted", "again").await;
        assert_eq!(cluster.settled().await, cluster.pass(3600).await);
        cluster.send("PATCH", CHART, annotated(api::RERUN, "1")).await;
        cluster.expect("Running", "").await;
    }
}

#[tokio::test(start_paused = true)]
async fn pending_release_is_upgraded_once_no_helm_can_be_at_work() {
    let cluster = Cluster::new().await;
    let state = async |revision: u32| {
        cluster
            .get(&format!("{SECRETS}/sh.helm.release.v1.web.v{revision}"))
            .await["metadata"]["labels"]["status"]
            .take()
    };
    cluster.send("POST", SECRETS, record(1, "pending-install")).await;
    cluster
        .send("POST", CHARTS, chart(json!({"failurePolicy": "reinstall"})))
        .await;
    cluster.expect("ReleasePending", "").await;
    assert_eq!(state(1).await, "pending-install");
    cluster.pass(1800).await;
    assert_eq!(state(1).await, "failed");
    cluster.send("POST", SECRETS, record(2, "pending-upgrade")).await;
    cluster.finish(Err("noise\nupgrading\n")).await;
    cluster.expect("JobFailed", "code 1: upgrading").await;
    cluster.pass(10).await;
    assert_eq!(state(2).await, "failed");
    assert_eq!(variable(&cluster.job().await, "ACTION"), "upgrade");
    // After a reboot, the repository may not be up yet.
    let log = "...Unable to get an update from the repository:\n\tconnection refused\nError: failed to update";
    cluster.finish(Err(log)).await;
    cluster.expect("JobFailed", "repository: connection refused").await;
    cluster.pass(20).await;
    let job = cluster.job().await;
    assert_eq!((crate::plan::retry_of(&job), variable(&job, "ACTION")), (2, "upgrade"));
}

#[tokio::test(start_paused = true)]
async fn stuck_job_is_replaced_and_running_job_is_not() {
    let cluster = Cluster::new().await;
    cluster.send("POST", CHARTS, chart(json!({}))).await;
    let pod = cluster
        .pod("Pending", json!({"waiting": {"reason": "ImagePullBackOff"}}))
        .await;
    cluster.expect("ImageUnavailable", "klipper-helm").await;
    cluster.set_image("helm:2").await;
    assert!(cluster.job().await.is_null());
    cluster.send("DELETE", &pod, Value::Null).await;
    let job = cluster.job().await;
    assert_eq!(object::annotation(&job, job::IMAGE), Some("helm:2"));
    cluster.pod("Running", json!({"running": {}})).await;
    cluster.send("PATCH", CHART, version("2")).await;
    cluster.send("DELETE", CHART, Value::Null).await;
    cluster.send("POST", SECRETS, record(1, "deployed")).await;
    assert_eq!(cluster.job().await, job);
    assert_eq!(cluster.derived(job::BINDINGS).await.len(), 1);
    cluster.pod("Succeeded", json!({"terminated": {"exitCode": 0}})).await;
    assert_eq!(variable(&cluster.job().await, "ACTION"), "uninstall");
}

#[tokio::test(start_paused = true)]
async fn refused_job_is_reported_without_further_writes() {
    let cluster = Cluster::new().await;
    cluster
        .send("POST", CHARTS, chart(json!({"securityContext": {"runAsUser": -1}})))
        .await;
    cluster.expect("JobRefused", "runAsUser").await;
    assert_eq!(cluster.settled().await, cluster.pass(600).await);
}

#[tokio::test(start_paused = true)]
async fn chart_that_is_not_ours_any_more_goes_without_an_uninstall() {
    for (method, path, body) in [
        ("PATCH", CHART, annotated(api::UNMANAGED, "")),
        ("PATCH", CHART, annotated(api::MANAGED_BY, "other")),
        ("DELETE", "/api/v1/namespaces/shop", Value::Null),
    ] {
        let cluster = Cluster::new().await;
        cluster.install(json!({})).await;
        cluster.send(method, path, body).await;
        cluster.send("DELETE", CHART, Value::Null).await;
        cluster.expect_nothing_left().await;
    }
}

#[tokio::test(start_paused = true)]
async fn chart_moves_to_another_namespace_without_an_uninstall() {
    let cluster = Cluster::new().await;
    cluster.install(json!({})).await;
    let others = CHARTS.replace("shop", "kube-system");
    cluster
        .send("POST", &others, chart(json!({"targetNamespace": "shop"})))
        .await;
    assert_eq!(
        condition(&cluster.get(&format!("{others}/web")).await, "Failed")["reason"],
        "Conflict"
    );
    cluster.send("DELETE", CHART, Value::Null).await;
    assert_eq!(object::name(&cluster.job().await), "helm-install-web");
}

#[tokio::test(start_paused = true)]
async fn stored_crd_leaves_charts_to_another_controller() {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let spec = json!({
        "group": api::GROUP, "scope": "Namespaced", "names": {"kind": "HelmChart", "plural": "helmcharts"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    });
    let cluster = Cluster::new().await;
    let (code, _) = cluster.world.send("POST", CHARTS, chart(json!({}))).await;
    assert_eq!(code, 201);
    cluster.send("POST", SECRETS, record(1, "deployed")).await;
    let crd = json!({"metadata": {"name": "helmcharts.helm.cattle.io"}, "spec": spec});
    cluster
        .send("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd)
        .await;
    cluster.send("DELETE", CHARTS, Value::Null).await;
    cluster.expect_nothing_left().await;
    let mut theirs = chart(json!({}));
    theirs["metadata"]["finalizers"] = json!(api::K3S_FINALIZERS);
    let created = cluster
        .tenant("ann", &[api::GROUP])
        .await
        .create(CHARTS, &theirs)
        .await
        .unwrap();
    assert_eq!(cluster.settled().await.to_string(), object::resource_version(&created));
}

#[tokio::test(start_paused = true)]
async fn invalid_chart_is_refused_with_its_field() {
    let cluster = Cluster::new().await;
    cluster.install(json!({})).await;
    for (field, value) in [
        ("chart", ""),
        ("chart", "https://%{KUBERNETES_API}%/static/a.tgz"),
        ("chartContent", "YWJj"),
        ("targetNamespace", "a/b"),
        ("timeout", "300"),
        ("helmVersion", "v2"),
        ("driver", "configmap"),
    ] {
        let (code, status) = cluster
            .world
            .send("PATCH", CHART, json!({"spec": {field: value}}))
            .await;
        assert!(
            code == 422 && text(&status["message"]).contains(&format!("spec.{field}")),
            "{status}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn evicted_helm_leads_to_no_reinstall() {
    let cluster = Cluster::new().await;
    cluster.install(json!({"failurePolicy": "reinstall"})).await;
    let (mut canceled, body) = (
        record(2, "failed"),
        br#"{"info": {"description": "Upgrade failed: context canceled"}}"#,
    );
    canceled["data"]["release"] = release::encode(body, true).into();
    cluster.send("POST", SECRETS, canceled).await;
    cluster.send("PATCH", CHART, version("2")).await;
    cluster.expect("Running", "").await;
    assert_eq!(variable(&cluster.job().await, "ACTION"), "upgrade");
}

#[tokio::test(start_paused = true)]
async fn missing_release_and_unschedulable_pod_are_reported() {
    let cluster = Cluster::new().await;
    cluster.install(json!({})).await;
    cluster.send("DELETE", SECRETS, Value::Null).await;
    cluster.expect("ReleaseMissing", api::RERUN).await;
    cluster.send("PATCH", CHART, annotated(api::RERUN, "1")).await;
    let pod = cluster.pod("Pending", json!({})).await;
    let refused = json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/1 nodes"});
    cluster
        .send(
            "PATCH",
            &format!("{pod}/status"),
            json!({"status": {"conditions": [refused]}}),
        )
        .await;
    cluster.expect("Unschedulable", "0/1 nodes").await;
}

#[tokio::test(start_paused = true)]
async fn applied_manifest_can_have_empty_fields_and_booleans() {
    let cluster = Cluster::new().await;
    let client = Client::control(cluster.world.api.clone(), 1, "test");
    let written = chart(json!({"version": null, "set": {"a": true}, "values": {"b": null}}));
    let stored = client.apply(CHART, "test", &written).await.unwrap();
    assert_eq!(
        stored["spec"],
        chart(json!({"set": {"a": "true"}, "values": {"b": null}}))["spec"]
    );
    // A controller's write, which may normalize an imported spec, is no approval.
    cluster.settled().await;
    cluster.expect("NotApproved", "").await;
}
