//! `engenho history`: the timeline and the last log of a deleted pod, for an administrator and for a tenant.

use anyhow::ensure;
use engenho_harness::{eventually, run_cli};
use serde_json::json;

use super::SOON;
use super::fixture::on_shared_cluster;
use super::namespaced::Namespaced;
use super::objects::script;
use crate::support::binary;

#[test]
fn history_shows_changes_and_the_last_log_to_those_with_the_right() {
    on_shared_cluster(async |world: &Namespaced<'_>| {
        let (session, worker) = (world.session(), world.cluster.member("n2")?);
        let namespace = session.namespace();
        session
            .succeeds(script("gone", "echo farewell", json!({}), json!({})))
            .await?;
        session.ok("delete pod gone --ignore-not-found").await?;
        session
            .ok("create configmap settings --from-literal=colour=red")
            .await?;
        session
            .ok(r#"patch configmap settings -p {"data":{"colour":"blue"}}"#)
            .await?;
        let log = eventually("the last log", SOON, async || {
            worker
                .cli(&["history", "pod/gone", "-n", namespace, "--logs"])
                .await?
                .ok()
        });
        ensure!(log.await?.contains("farewell"));
        let timeline = worker.cli(&["history", "-n", namespace, "--since", "1h"]).await?.ok()?;
        let undo = format!("engenho restore configmaps/settings -n {namespace} --at ");
        ensure!(
            timeline.contains(r#"data.colour: "red" -> "blue""#) && timeline.contains(&undo),
            "{timeline}"
        );
        ensure!(!timeline.contains("Scheduled"), "{timeline}");

        let directory = tempfile::tempdir()?;
        let file = directory.path().join("kubeconfig").display().to_string();
        worker
            .cli(&["kubeconfig", "--user", namespace, "--out", &file])
            .await?
            .ok()?;
        let tenant = async |line: &str| {
            let line = format!("history --kubeconfig {file} {line}");
            run_cli(binary(), &Vec::from_iter(line.split_whitespace())).await
        };
        let logs = format!("po/gone -n {namespace} --logs");
        tenant(&logs).await?.refused(4)?;
        session
            .ok(&format!(
                "create rolebinding view --clusterrole view --user {namespace}"
            ))
            .await?;
        let log = eventually("the tenant's right", SOON, async || tenant(&logs).await?.ok());
        ensure!(log.await?.contains("farewell"));
        let timeline = tenant("--since 1h").await?.ok()?;
        ensure!(
            timeline.contains("configmap/settings")
                && !timeline.contains("member/")
                && !timeline.contains("rolebinding/"),
            "{timeline}"
        );
        Ok(())
    });
}
