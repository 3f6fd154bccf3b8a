//! An unfinished import through the life of a cluster.

use anyhow::{Context, Result, ensure};
use engenho_client::KubeContext;
use engenho_harness::{Cluster, MemberProcess, eventually};
use engenho_import_target::{Begin, Client};
use serde_json::{Value, json};

use crate::support::{READY, SETTLED, binary, large};

async fn client(member: &MemberProcess) -> Result<Client> {
    let (path, name) = (member.kubeconfig(), None);
    let config = KubeContext { path, name }.load().await?;
    let api = kube::Client::try_from(config)?;
    Ok(Client::new(api.into()))
}

async fn pods(member: &MemberProcess) -> Result<usize> {
    let list = member.api()?.get("/api/v1/pods").await?.want(200)?.json()?;
    Ok(list["items"].as_array().context("no items")?.len())
}

/// Waits until `member` reports the import, and the leader's controllers run. No pod may exist by then.
async fn require_held(member: &MemberProcess) -> Result<()> {
    eventually("the import is reported", SETTLED, async || {
        let status: Value = serde_json::from_str(&member.cli(&["status", "-o", "json"]).await?.ok()?)?;
        ensure!(status["warnings"].to_string().contains("is waiting"), "{status}");
        ensure!(status["controllers"].to_string().contains("\"import\""), "{status}");
        ensure!(pods(member).await? == 0, "a workload has started");
        Ok(())
    })
    .await
    .map(drop)
}

#[test]
#[ignore = "starts members eight times"]
fn hold_survives_joins_failover_rotation_restart_and_restore() {
    large(async || {
        let spec = json!({"replicas": 1, "template": {
            "metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "db", "image": "db"}]},
        }});
        let metadata = json!({"namespace": "default", "name": "db"});
        let objects = [
            json!({"apiVersion": "v1", "kind": "ReplicationController", "metadata": metadata, "spec": spec}),
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {"k": "dg=="}}),
        ];
        let source = Begin {
            source: "old".into(),
            server: "https://old.test".into(),
            ..Begin::default()
        };
        let mut cluster = Cluster::found(binary()).await?;
        let first = client(&cluster.members[0]).await?;
        let pass = first.begin(&source).await?.pass;
        assert_eq!(first.write(pass, &objects[..1]).await?.created, 1);

        cluster.grow(2).await?;
        cluster.settled(SETTLED).await?;
        let mut node = MemberProcess::new(binary(), cluster.root(), "node");
        node.join(&cluster.members[0].ticket_with(&["--node"]).await?, false)?;
        node.ready(READY).await?;
        eventually("a member without a replica reports the import", READY, async || {
            ensure!(node.cli(&["status"]).await?.ok()?.contains("an import is waiting"));
            cluster.members[0].api()?.get("/api/v1/nodes/node").await?.want(200)
        })
        .await?;
        node.cli(&["leave"]).await?.ok()?;
        node.exit(READY).await?;

        let leader = cluster.leader().await?;
        cluster.member_mut(&leader)?.kill().await?;
        require_held(cluster.running()?).await?;
        let written = client(cluster.running()?).await?.write(pass, &objects).await?;
        assert_eq!((written.unchanged, written.created), (1, 1));

        cluster.kill_all().await?;
        cluster.restart_all().await?;
        cluster.settled(SETTLED).await?;
        let member = &cluster.members[0];
        member.cli(&["rotate", "encryption-key", "--yes"]).await?.ok()?;
        require_held(member).await?;

        let [file, passphrase] = ["snapshot", "passphrase"].map(|name| format!("{}/{name}", cluster.root().display()));
        std::fs::write(&passphrase, "a passphrase for this test")?;
        member
            .cli(&["snapshot", "save", &file, "--passphrase-file", &passphrase])
            .await?
            .ok()?;
        cluster.stop_all(READY).await?;
        let mut fresh = MemberProcess::new(binary(), cluster.root(), "fresh");
        fresh
            .cli(&["snapshot", "restore", &file, "--passphrase-file", &passphrase, "--yes"])
            .await?
            .ok()?;
        fresh.up()?;
        fresh.ready(READY).await?;
        require_held(&fresh).await?;

        let last = client(&fresh).await?;
        assert_eq!(last.write(pass, &objects).await?.unchanged, 2);
        assert_eq!(last.end_pass(pass, &[]).await?.objects, 2);
        last.finish(false, &[]).await?;
        eventually("the workload starts", READY, async || {
            ensure!(pods(&fresh).await? == 1);
            Ok(())
        })
        .await?;
        fresh.stop(READY).await.map(drop)
    });
}
