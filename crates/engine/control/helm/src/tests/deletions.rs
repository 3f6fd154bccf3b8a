//! Nobody makes Helm act as cluster-admin by deleting an object.

use engenho_controller_runtime::Delete;

use super::*;

async fn configured() -> Cluster {
    let cluster = Cluster::new().await;
    cluster
        .send(
            "POST",
            CONFIGS,
            manifest("HelmChartConfig", json!({"valuesContent": "a: b"})),
        )
        .await;
    cluster.install(json!({})).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn tenant_deletes_the_objects_of_a_chart_only_with_their_namespace() {
    let cluster = configured().await;
    let (tenant, how) = (cluster.tenant("ann", &["*"]).await, Delete::default());
    for path in [CHART, CHARTS, CONFIG, CONFIGS, RECORD, SECRETS] {
        let error = tenant.delete_how(path, &how).await.unwrap_err();
        assert!(error.to_string().contains("cluster administrator"), "{path}: {error}");
    }
    cluster.send("DELETE", "/api/v1/namespaces/shop", Value::Null).await;
    for path in [CONFIGS, SECRETS, CHARTS] {
        tenant.delete_how(path, &how).await.unwrap();
        cluster.settled().await;
        assert!(cluster.job().await.is_null());
    }
    cluster.expect_nothing_left().await;
}

#[tokio::test(start_paused = true)]
async fn garbage_collection_uninstalls_a_chart_and_drops_no_values() {
    let cluster = configured().await;
    let (collector, job) = (
        cluster.tenant("generic-garbage-collector", &["*"]).await,
        cluster.job().await,
    );
    collector.delete_how(CONFIG, &Delete::default()).await.unwrap();
    cluster.send("PATCH", CHART, json!({"spec": {"version": "2"}})).await;
    cluster.expect("NotApproved", "deletion of the HelmChartConfig").await;
    assert_eq!(cluster.job().await, job);
    cluster.send("PATCH", CHART, annotated(api::APPROVE, "1")).await;
    cluster.expect("Running", "").await;
    collector.delete_how(CHART, &Delete::default()).await.unwrap();
    cluster.settled().await;
    assert_eq!(variable(&cluster.job().await, "ACTION"), "uninstall");
}

#[tokio::test(start_paused = true)]
async fn deletion_of_a_config_counts_despite_finalizers_and_not_in_a_dry_run() {
    let cluster = configured().await;
    cluster
        .send(
            "PATCH",
            CONFIG,
            json!({"metadata": {"finalizers": ["example.org/keep"]}}),
        )
        .await;
    let revision = cluster.settled().await;
    cluster
        .send("DELETE", &format!("{CONFIG}?dryRun=All"), Value::Null)
        .await;
    assert_eq!(cluster.settled().await, revision);
    cluster.send("DELETE", CONFIG, Value::Null).await;
    cluster.expect("Running", "").await;
    assert_eq!(cluster.input("config-valuesContent.yaml").await, "");
}
