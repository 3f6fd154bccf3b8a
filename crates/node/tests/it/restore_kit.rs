//! The restore of a cluster from its kit.

use anyhow::ensure;
use engenho_harness::{Cluster, MemberProcess, eventually};
use serde_json::json;

use crate::support::{READY, binary, cli_json, create, set_config, side_by_side, value};

const CRON_JOBS: &str = "/apis/batch/v1/namespaces/default/cronjobs";

#[test]
fn kit_restores_the_cluster_from_a_moved_backup_and_leaves_the_repository_to_a_recent_original() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        let [backups, kit] = ["backups", "kit"].map(|name| format!("{}/{name}", cluster.root().display()));
        std::fs::create_dir(&backups)?;
        let old = &cluster.members[0];
        let pod = json!({"restartPolicy": "Never", "containers": [{"name": "mail", "image": "mail"}]});
        let spec = json!({"schedule": "0 0 1 1 *", "jobTemplate": {"spec": {"template": {"spec": pod}}}});
        let cron_job = json!({"metadata": {"name": "mail"}, "spec": spec});
        old.api()?.post(CRON_JOBS, &cron_job).await?.want(201)?;
        create(&old.api()?, "kept").await?;
        let saved = value(&old.api()?, "kept").await?;
        set_config(old, &[&format!("backup={backups}")]).await?;
        let point = eventually("a recovery point", READY, async || {
            cli_json(old, &["backup", "now"]).await
        })
        .await?;
        old.cli(&["backup", "kit", "--out", &kit]).await?.ok()?;
        let refusal = old.cli(&["restore", "--kit", &kit, "--yes"]).await?.refused(4)?;
        assert!(refusal.contains("is not empty"), "{refusal}");
        cluster.kill_all().await?;
        let moved = format!("{backups}-moved");
        std::fs::rename(&backups, &moved)?;
        std::fs::write(&kit, std::fs::read_to_string(&kit)?.replace(&backups, &moved))?;

        let mut new = MemberProcess::new(binary(), cluster.root(), "new");
        for _repetition in 0..2 {
            new.cli(&["restore", "--kit", &kit, "--yes"]).await?.ok()?;
        }
        new.up()?;
        new.ready(READY).await?;
        eventually("the end of the restore", READY, async || {
            let status = cli_json(&new, &["status"]).await?;
            // A member shows only a point at the destination in its settings.
            ensure!(status["recoveryPoint"]["id"] == point["id"], "{status}");
            ensure!(new.cli(&["config", "get", "backup"]).await?.ok()?.contains(&moved));
            let findings = status["findings"].to_string();
            let expected = ["RestoreFinished", "RestoreJobsHeld", "RestoreBackupsPaused"];
            ensure!(expected.iter().all(|code| findings.contains(code)), "{findings}");
            Ok(())
        })
        .await?;
        assert_eq!(value(&new.api()?, "kept").await?, saved);
        let cron_job = new.api()?.get(&format!("{CRON_JOBS}/mail")).await?.want(200)?.json()?;
        assert_eq!(cron_job["spec"]["suspend"], true);
        assert!(
            !new.data_dir().join("pending-restore").exists(),
            "the kit's copy is removed"
        );
        new.stop(READY).await.map(drop)
    });
}
