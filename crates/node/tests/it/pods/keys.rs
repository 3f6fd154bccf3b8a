//! Pods during a rotation of the cluster's keys.

use anyhow::ensure;
use engenho_harness::eventually;
use serde_json::json;

use super::SOON;
use super::objects::script;
use super::world::World;

/// A pod on a node gets a new token and trust bundle while it runs.
pub(crate) async fn rotated(world: &World) -> anyhow::Result<()> {
    let session = world.session();
    let pod = script(
        "rotated",
        "sleep 600",
        json!({}),
        json!({"nodeName": "n2", "terminationGracePeriodSeconds": 0}),
    );
    session.apply(&[pod]).await?;
    session
        .ok("wait --for=condition=Ready pod/rotated --timeout=60s")
        .await?;
    let read = async |file: &str| {
        let command = format!("cat /var/run/secrets/kubernetes.io/serviceaccount/{file}");
        session.shell("rotated", &command).await
    };
    let (old_token, old_ca) = (read("token").await?, read("ca.crt").await?);
    world
        .cluster
        .member("n1")?
        .cli(&["rotate", "all", "--yes", "--now"])
        .await?
        .ok()?;
    let is_accepted = async |token: &str| {
        let review =
            json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token.trim()}});
        let line = "create -f - -o jsonpath={.status.authenticated}";
        anyhow::Ok(session.with_input(line, &review.to_string()).await?.contains("true"))
    };
    eventually("the pod has new credentials", SOON, async || {
        let ca = read("ca.crt").await?;
        ensure!(ca.matches("BEGIN").count() == 1 && ca != old_ca, "{ca}");
        ensure!(is_accepted(&read("token").await?).await? && !is_accepted(&old_token).await?);
        Ok(())
    })
    .await?;
    ensure!(session.pod("rotated").await?["status"]["containerStatuses"][0]["restartCount"] == 0);
    Ok(())
}
