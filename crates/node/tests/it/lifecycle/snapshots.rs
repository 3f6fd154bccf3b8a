//! Snapshots: saving, scheduling, rejection of invalid files, and restore.

use std::fs;

use anyhow::{Context, ensure};
use engenho_harness::{ApiClient, Cluster, MemberProcess, eventually};

use super::{cli_json, populate, start, verify};
use crate::support::{READY, SETTLED, binary, config_maps, create, side_by_side, value};

async fn revision(api: &ApiClient) -> anyhow::Result<u64> {
    let list = api.get(&config_maps("")).await?.want(200)?.json()?;
    Ok(list["metadata"]["resourceVersion"]
        .as_str()
        .context("no revision")?
        .parse()?)
}

#[test]
fn cluster_is_restored_on_a_new_machine() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 3).await?;
        let path = |name: &str| cluster.root().join(name).to_string_lossy().into_owned();
        let (file, cut, passphrase, wrong) = (path("c.snapshot"), path("cut"), path("pass"), path("wrong"));
        let old_kubeconfig = cluster.root().join("old.kubeconfig");
        fs::write(&passphrase, "correct horse\r\n")?;
        fs::write(&wrong, "battery staple\n")?;
        let saver = &cluster.members[1];
        populate(saver).await?;
        let saved = cli_json(saver, &["snapshot", "save", &file, "--passphrase-file", &passphrase]).await?;
        ensure!(saved["member"] == "n2" && saved["confirmed"] == true, "{saved}");
        ensure!(cli_json(saver, &["status"]).await?["snapshot"]["last"]["path"] == file);
        let overwrite = saver
            .cli(&["snapshot", "save", &wrong, "--passphrase-file", &passphrase])
            .await?;
        ensure!(overwrite.refused(1)?.contains("not a snapshot"));
        fs::copy(saver.kubeconfig(), &old_kubeconfig)?;
        create(&saver.api()?, "too-late").await?;
        let seen = revision(&saver.api()?).await?;
        cluster.kill_all().await?;

        let mut fresh = MemberProcess::new(binary(), cluster.root(), "fresh");
        fresh.addresses.api = cluster.members[1].addresses.api;
        let whole = fs::read(&file)?;
        fs::write(&cut, &whole[..whole.len() - 1])?;
        let restore = async |member: &MemberProcess, file: &str, passphrase: &str| {
            member
                .cli(&["snapshot", "restore", file, "--passphrase-file", passphrase, "--yes"])
                .await
        };
        ensure!(restore(&fresh, &file, &wrong).await?.refused(1)?.contains("passphrase"));
        ensure!(
            restore(&fresh, &cut, &passphrase)
                .await?
                .refused(1)?
                .contains("truncated")
        );
        ensure!(!fresh.data_dir().exists(), "a refused restore left files");
        ensure!(
            restore(&cluster.members[0], &file, &passphrase)
                .await?
                .refused(4)?
                .contains("not empty")
        );
        restore(&fresh, &file, &passphrase).await?.ok()?;
        start(&mut fresh).await?;
        verify(&fresh).await?;

        let api = ApiClient::from_kubeconfig(&old_kubeconfig)?;
        api.get(&config_maps("too-late")).await?.want(404)?;
        ensure!(revision(&api).await? > seen);
        let watch = format!("{}?watch=1&resourceVersion={seen}&timeoutSeconds=5", config_maps(""));
        let watched = api.get(&watch).await?.text();
        ensure!(watched.contains(r#""code":410"#), "{watched}");

        // A surviving member follows the restored member, which replaces the one that saved the snapshot.
        cluster.members[1] = fresh;
        start(&mut cluster.members[0]).await?;
        create(&api, "after").await?;
        let survivor = cluster.members[0].api()?;
        eventually("the survivor serves the new epoch", SETTLED, async || {
            value(&survivor, "after").await
        })
        .await?;
        survivor.get(&config_maps("too-late")).await?.want(404)?;
        cluster.finish().await
    });
}

#[test]
fn scheduled_snapshots_are_pruned_and_a_stopped_member_can_be_saved() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster
            .add(&["--snapshot-interval", "1s", "--snapshot-keep", "2"])
            .await?;
        let (root, member) = (cluster.root().to_owned(), &mut cluster.members[0]);
        populate(member).await?;
        let mut seen = std::collections::BTreeSet::new();
        let newest = eventually("the oldest of three snapshots is removed", READY, async || {
            let listed = cli_json(member, &["snapshot", "list"]).await?;
            let paths = listed["snapshots"].as_array().context("no list")?.iter();
            let paths: Vec<String> = paths
                .filter_map(|saved| Some(saved["path"].as_str()?.to_owned()))
                .collect();
            seen.extend(paths.clone());
            ensure!(seen.len() >= 3 && paths.len() == 2, "{paths:?}");
            Ok(paths[1].clone())
        })
        .await?;
        let text = |path: std::path::PathBuf| path.to_string_lossy().into_owned();
        let (kept, offline) = (text(root.join("kept")), text(root.join("offline")));
        fs::copy(newest, &kept)?;
        let passphrase = text(member.data_dir().join("snapshot.passphrase"));
        member.kill().await?;
        let inspected = cli_json(
            member,
            &["snapshot", "inspect", &kept, "--passphrase-file", &passphrase],
        )
        .await?;
        ensure!(inspected["member"] == "n1", "{inspected}");

        let saved = cli_json(
            member,
            &["snapshot", "save", &offline, "--passphrase-file", &passphrase],
        )
        .await?;
        ensure!(saved["confirmed"] == false, "{saved}");
        let mut fresh = MemberProcess::new(binary(), &root, "fresh");
        fresh
            .cli(&[
                "snapshot",
                "restore",
                &offline,
                "--passphrase-file",
                &passphrase,
                "--yes",
            ])
            .await?
            .ok()?;
        start(&mut fresh).await?;
        verify(&fresh).await?;
        cluster.members.push(fresh);
        cluster.finish().await
    });
}
