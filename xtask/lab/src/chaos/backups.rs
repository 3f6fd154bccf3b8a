//! Scheduled backups of the databases' claims: each has a recent backup that restores, or an alarm names it.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::addon;
use super::workload::create_all;
use super::world::{World, until};

const API_VERSION: &str = "backup.engenho.io/v1alpha1";
pub(crate) const PASSPHRASE: &str = "chaos-backups-51c7e2";
/// The schedule's interval of a minute, its grace period, and the longest transfer that the leader allows for.
const AGE_MAX: Duration = Duration::from_secs(180);

/// Creates a repository that all machines share, and a schedule in each namespace with databases.
pub(crate) async fn schedule(world: &World) -> anyhow::Result<()> {
    let directory = world.root.join("backups");
    fs::create_dir(&directory)?;
    fs::write(directory.with_extension("passphrase"), PASSPHRASE)?;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "backups"},
        "stringData": {"passphrase": PASSPHRASE}});
    create_all(world, "kube-system", &[secret]).await?;
    let repository = json!({"apiVersion": API_VERSION, "kind": "BackupRepository", "metadata": {"name": "share"},
        "spec": {"location": directory, "secretRef": {"namespace": "kube-system", "name": "backups"}, "checkInterval": "5m"}});
    world
        .create(&format!("/apis/{API_VERSION}/backuprepositories"), &repository)
        .await?;
    let schedule = json!({"apiVersion": API_VERSION, "kind": "BackupSchedule", "metadata": {"name": "all"},
        "spec": {"repositoryName": "share", "interval": "1m", "keep": {"last": 3}}});
    for namespace in ["shop", addon::DATABASE] {
        create_all(world, namespace, std::slice::from_ref(&schedule)).await?;
    }
    Ok(())
}

/// Gives the repository to the cluster's new epoch, as the manual says to do after a restore.
pub(crate) async fn take_over(world: &World) -> anyhow::Result<()> {
    let repository = format!("--repository={}", world.root.join("backups").display());
    let passphrase = format!("--passphrase-file={}", world.root.join("backups.passphrase").display());
    let command = ["volume", "backup", "--all", "--take-over", &repository, &passphrase];
    until("the restored cluster takes its repository over", async || {
        world.any()?.engenho(&command).await.map(drop)
    })
    .await
}

/// Checks the invariant. Without `may_alarm`, only a backup will do, as when the cluster has had time to recover.
pub(crate) async fn are_recent(world: &World, may_alarm: bool) -> anyhow::Result<()> {
    for database in world
        .writer
        .record()
        .databases
        .iter()
        .filter(|database| database.is_served)
    {
        let namespace = if database.name == addon::DATABASE {
            addon::DATABASE
        } else {
            "shop"
        };
        let claim = format!("{namespace}/{}", database.name);
        until(
            &format!("{claim} has a recent backup that restores, or an alarm names it"),
            async || {
                if may_alarm && has_alarm(world, &claim).await? {
                    return Ok(());
                }
                rehearse(world, &claim).await
            },
        )
        .await?;
    }
    Ok(())
}

async fn has_alarm(world: &World, claim: &str) -> anyhow::Result<bool> {
    let replica = &world.machines[world.replicas(0).await?[0]];
    let status = replica.json(&["status"]).await?;
    let mut alarms = status["alarms"].as_array().into_iter().flatten();
    let subject = format!("claim {claim} has had no backup");
    Ok(alarms.any(|alarm| {
        alarm["message"]
            .as_str()
            .is_some_and(|message| message.contains(&subject))
    }))
}

/// Reads a claim's newest backup back from the repository, without asking the cluster.
async fn rehearse(world: &World, claim: &str) -> anyhow::Result<()> {
    let path = |name: &str| world.root.join(name).display().to_string();
    let (repository, passphrase, nowhere) = (path("backups"), path("backups.passphrase"), path("nowhere"));
    let mut command = vec!["volume", "rehearse", claim, "-o", "json", "--data-dir", &nowhere];
    command.extend(["--repository", &repository, "--passphrase-file", &passphrase]);
    let output = engenho_harness::run_cli(&world.binary, &command).await?;
    let printed = output.stdout.clone();
    output.ok()?;
    let rehearsed: Value = serde_json::from_str(&printed)?;
    let made = Duration::from_millis(
        rehearsed["backup"]["timeMs"]
            .as_u64()
            .context("the backup has no time")?,
    );
    let age = SystemTime::now().duration_since(UNIX_EPOCH)?.saturating_sub(made);
    ensure!(age <= AGE_MAX, "its newest backup is {} s old", age.as_secs());
    ensure!(
        rehearsed["files"].as_u64() > Some(0),
        "its newest backup has no journal"
    );
    Ok(())
}
