//! `engenho restore --drill` beside a running member.

use anyhow::ensure;
use engenho_harness::eventually;
use serde_json::{Value, json};
use tokio::process::Command;

use super::SOON;
use super::objects::{deployment, spec};
use super::world::{HostKind, World, on_hosts, with_deadline};
use crate::support::{cli_json, set_config};

/// Runs a command with an empty TMPDIR, however full the host's disk is, and fails if it leaves anything there.
const ON_OWN_DISK: &str = r#"mount -t tmpfs -o size=4g drill "$TMPDIR"; "$@"; test -z "$(ls -A "$TMPDIR")""#;

#[test]
#[ignore = "takes minutes; `.ci/extended long` runs it"]
fn drill_proves_a_claim_names_a_host_pod_and_leaves_nothing() {
    on_hosts(&[HostKind::RunsPods], Some(1), async |world: &mut World| {
        with_deadline(drill(world)).await
    });
}

async fn drill(world: &World) -> anyhow::Result<()> {
    let (session, member, root) = (world.session(), &world.cluster.members[0], world.cluster.root());
    let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": "directory"},
        "provisioner": "rancher.io/local-path", "volumeBindingMode": "WaitForFirstConsumer",
        "parameters": {"nodePath": root.join("volumes")}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "storageClassName": "directory", "resources": {"requests": {"storage": "2Mi"}}}});
    let mut db = spec(&["serve"]);
    db["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    db["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    // It passes only with the backup's content, which production no longer has during the drill.
    db["containers"][0]["readinessProbe"] = json!({"exec": {"command": ["cat", "/data/saved"]}, "periodSeconds": 1});
    let mut agent = spec(&["serve"]);
    agent["hostPID"] = true.into();
    let workloads = [class, claim, deployment("db", 1, &db), deployment("agent", 1, &agent)];
    session.apply(&workloads).await?;
    eventually("the data", SOON, async || {
        session.shell("deploy/db", "touch /data/saved").await
    })
    .await?;
    session.ready("app", 2).await?;
    set_config(member, &[&format!("backup={}/backups", root.display())]).await?;
    eventually("a point", SOON, async || cli_json(member, &["backup", "now"]).await).await?;
    session.shell("deploy/db", "mv /data/saved /data/moved").await?;

    let scratch = tempfile::tempdir()?;
    let drill = member.command(&["restore", "--drill", "--yes", "--timeout=60s", "-o", "json"]);
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-ec", ON_OWN_DISK, "sh"]);
    command
        .arg(drill.as_std().get_program())
        .args(drill.as_std().get_args());
    command.env("TMPDIR", scratch.path());
    let report: Value = engenho_harness::run(command, 3 * SOON).await?.ok()?.parse()?;
    let items = report["items"].as_array().into_iter().flatten();
    let results = Vec::from_iter(items.map(|item| json!([item["name"], item["result"]])));
    for expected in [
        ["default/db", "Ready"],
        ["default/data", "Ready"],
        ["default/agent", "NotProvable"],
    ] {
        ensure!(results.contains(&json!(expected)), "{report}");
    }
    ensure!(session.shell("deploy/db", "ls /data").await?.trim() == "moved");
    ensure!(
        cli_json(member, &["status"]).await?["findings"]
            .to_string()
            .contains("DrillPassed")
    );
    Ok(())
}
