//! `--disable helm` and `--helm-job-image`.

use super::*;

const DISABLED: Options = Options {
    is_disabled: true,
    job_image: None,
};

#[tokio::test(start_paused = true)]
async fn chart_that_was_written_while_disabled_is_installed_afterwards() {
    let cluster = Cluster::new().await.reconfigured(DISABLED).await;
    cluster.send("POST", CHARTS, chart(json!({}))).await;
    cluster.expect("Disabled", "--disable helm").await;
    assert!(cluster.job().await.is_null());
    assert!(!api::Chart(&cluster.get(CHART).await).claims_release());
    let tenant = cluster.tenant("ann", &["*"]).await;
    let edit = json!({"spec": {"version": "2"}});
    assert!(tenant.merge(CHART, &edit).await.unwrap_err().is_forbidden());
    let revision = cluster.settled().await;
    assert_eq!(cluster.pass(3600).await, revision);
    let cluster = cluster.restarted().await;
    cluster.expect("Running", "").await;
}

#[tokio::test(start_paused = true)]
async fn job_that_runs_while_disabled_ends_and_is_not_repeated() {
    let cluster = Cluster::new().await;
    cluster.send("POST", CHARTS, chart(json!({}))).await;
    let job = cluster.job().await;
    let cluster = cluster.reconfigured(DISABLED).await;
    assert_eq!(cluster.derived(job::BINDINGS).await.len(), 1);
    cluster.send("POST", SECRETS, record(1, "deployed")).await;
    cluster.finish(Ok(())).await;
    cluster.expect("Disabled", "").await;
    assert!(cluster.derived(job::BINDINGS).await.is_empty());
    let cluster = cluster.restarted().await;
    cluster.expect("Deployed", "").await;
    assert_eq!(object::uid(&cluster.job().await), object::uid(&job));
}

#[tokio::test(start_paused = true)]
async fn chart_that_is_deleted_while_disabled_leaves_its_release() {
    let cluster = Cluster::new().await;
    cluster.install(json!({})).await;
    let cluster = cluster.reconfigured(DISABLED).await;
    assert!(api::Chart(&cluster.get(CHART).await).claims_release());
    cluster.send("DELETE", CHART, Value::Null).await;
    cluster.expect_nothing_left().await;
    assert!(!cluster.get(RECORD).await.is_null());
}

#[tokio::test(start_paused = true)]
async fn job_image_replaces_only_the_built_in_default() {
    let options = Options {
        job_image: Some("helm:flag".to_owned()),
        ..Options::default()
    };
    let cluster = Cluster::new().await.reconfigured(options).await;
    let image = async || cluster.job().await["spec"]["template"]["spec"]["containers"][0]["image"].clone();
    cluster.send("POST", CHARTS, chart(json!({}))).await;
    assert_eq!(image().await, "helm:flag");
    cluster.set_image("helm:secret").await;
    assert_eq!(image().await, "helm:secret");
    let edit = json!({"spec": {"jobImage": "helm:chart"}});
    cluster.send("PATCH", CHART, edit).await;
    assert_eq!(image().await, "helm:chart");
}
