//! The setting `backup`, and `engenho backup`.

use anyhow::{Context, ensure};
use engenho_harness::{Cluster, MemberProcess, eventually};
use engenho_points::{Destination, Kit};

use crate::support::{HANG, binary, cli_json, set_config, side_by_side};

async fn await_kit_findings(member: &MemberProcess, expected: &[&str]) -> anyhow::Result<()> {
    eventually("the findings about the kit", HANG, async || {
        let status = cli_json(member, &["status"]).await?;
        let findings = status["findings"].as_array().into_iter().flatten();
        let codes = findings.filter_map(|finding| finding["code"].as_str());
        let codes = Vec::from_iter(codes.filter(|code| code.starts_with("Kit")));
        ensure!(codes == expected, "got {codes:?}");
        Ok(())
    })
    .await
}

#[test]
fn one_setting_gives_points_that_the_kit_opens_until_a_key_rotation() {
    side_by_side(async || {
        let cluster = Cluster::start(binary(), 1).await?;
        let member = cluster.running()?;
        let occupied = format!("backup={}", cluster.root().display());
        ensure!(set_config(member, &[&occupied]).await.is_err());
        set_config(member, &[&format!("backup={}/backups", cluster.root().display())]).await?;
        await_kit_findings(member, &["KitNotSaved"]).await?;

        let path = cluster.root().join("cluster.kit");
        cli_json(member, &["backup", "kit", "--out", &path.to_string_lossy()]).await?;
        await_kit_findings(member, &[]).await?;
        let made = cli_json(member, &["backup", "now"]).await?;
        ensure!(made["complete"] == true, "{made}");
        ensure!(cli_json(member, &["status"]).await?["recoveryPoint"]["id"] == made["id"]);

        let dir = tempfile::tempdir()?;
        let read = move || {
            let destination = Destination::open(Kit::read(&path)?)?;
            let point = destination.point_at(None)?;
            let state = destination.fetch_state(&point, dir.path())?;
            let (manifest, ..) = engenho_backup::inspect(&state, &destination.kit().passphrases())?;
            ensure!(manifest == point.state);
            anyhow::Ok(point.id)
        };
        ensure!(tokio::task::spawn_blocking(read).await?? == made["id"].as_str().context("no ID")?);

        member.cli(&["rotate", "encryption-key", "--yes"]).await?.ok()?;
        await_kit_findings(member, &["KitOutdated"]).await?;
        cluster.finish().await
    });
}
