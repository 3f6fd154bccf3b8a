//! Snapshots: saving, scheduling, rejection of invalid files, and restore.

use std::fs;

use anyhow::{Context, ensure};
use engenho_harness::{ApiClient, Cluster, MemberProcess, eventually};

use super::{cli_json, populate, start, verify};
use crate::support::{READY, SETTLED, binary, config_maps, create, set_config, side_by_side, value};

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
        // The member to expel is a fourth. Two members have only one voter, which would refuse to follow the restore.
        cluster.add(&[]).await?;
        cluster.settled(SETTLED).await?;
        let path = |name: &str| cluster.root().join(name).to_string_lossy().into_owned();
        let (file, cut, passphrase, wrong) = (path("c.snapshot"), path("cut"), path("pass"), path("wrong"));
        let old_kubeconfig = cluster.root().join("old.kubeconfig");
        fs::write(&passphrase, "correct horse\r\n")?;
        fs::write(&wrong, "battery staple\n")?;
        let saver = &cluster.members[1];
        populate(saver).await?;
        let stolen = path("stolen.kubeconfig");
        saver.cli(&["kubeconfig", "--out", &stolen]).await?.ok()?;
        saver.ticket(1).await?;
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
        cluster.members[3].kill().await?;
        let survivor = &cluster.members[0];
        survivor.cli(&["expel", "n4", "--disk-is-safe"]).await?.ok()?;
        for kind in ["ticket", "kubeconfig"] {
            let listed = cli_json(survivor, &[kind, "list"]).await?;
            let id = listed[0]["id"].as_str().context("no id")?;
            survivor.cli(&[kind, "revoke", id]).await?.ok()?;
        }
        cluster.stop_all(READY).await?;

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
        let printed = restore(&fresh, &file, &passphrase).await?.ok()?;
        ensure!(printed.contains("no earlier credential stays valid"), "{printed}");
        ensure!(printed.contains("when this one starts: n1, n3, n4."), "{printed}");
        let again = [
            "snapshot",
            "restore",
            &file,
            "--passphrase-file",
            &passphrase,
            "--yes",
            "--replace",
        ];
        let unknown = fresh.cli(&[&again[..], &["--keep-members", "n9"]].concat()).await?;
        ensure!(unknown.refused(4)?.contains("has no member n9"));
        let kept = cli_json(&fresh, &[&again[..], &["--keep-members", "n1,n3"]].concat()).await?;
        ensure!(kept["fencedMembers"] == serde_json::json!(["n4"]), "{kept}");
        start(&mut fresh).await?;
        ensure!(fresh.status().await?.member("n4").is_none());
        // No member with the revocations has started, and the chain does not list an admin.kubeconfig.
        for old in [stolen.as_ref(), old_kubeconfig.as_path()] {
            ApiClient::from_kubeconfig(old)?
                .get(&config_maps(""))
                .await?
                .want(401)?;
        }
        ensure!(cli_json(&fresh, &["ticket", "list"]).await? == serde_json::json!([]));
        verify(&fresh).await?;

        let api = fresh.api()?;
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
        let restored = &cluster.members[1];
        eventually("the survivor has applied its revocations again", SETTLED, async || {
            let warnings = cli_json(restored, &["status"]).await?["warnings"].to_string();
            ensure!(warnings.contains("may be valid again; 4 of those"), "{warnings}");
            Ok(())
        })
        .await?;
        ApiClient::from_kubeconfig(stolen.as_ref())?
            .get(&config_maps(""))
            .await?
            .want(401)?;
        ensure!(cli_json(restored, &["ticket", "list"]).await? == serde_json::json!([]));
        ensure!(restored.status().await?.member("n4").is_none());
        cluster.finish().await
    });
}

/// Rotates the encryption key and revokes a kubeconfig, and then restores the older snapshot `kept` with `--replace`.
async fn replace_keys_and_restore_in_place(
    member: &mut MemberProcess,
    kept: &str,
    passphrase: &str,
) -> anyhow::Result<()> {
    set_config(member, &["snapshot-interval=12h", "snapshot-keep=1"]).await?;
    member.stop(READY).await?;
    member.flags.clear();
    let foreign = member.data_dir().join("snapshots/auto.n1.20200101T000000Z.snapshot");
    fs::write(&foreign, "of another cluster")?;
    start(member).await?;
    let first = format!("{kept}.passphrase");
    fs::copy(passphrase, &first)?;
    member.cli(&["rotate", "encryption-key", "--yes"]).await?.ok()?;
    let newest = async |member: &MemberProcess, is_not: &str| {
        eventually("a new snapshot replaces the others", READY, async || {
            // Count first: a status from before the pruning may name a snapshot that is gone.
            let count = fs::read_dir(member.data_dir().join("snapshots"))?.count();
            let status = cli_json(member, &["status"]).await?["snapshot"].clone();
            let path = status["last"]["path"].as_str().context("no snapshot")?.to_owned();
            ensure!(
                status["error"].is_null() && count == 2 && path != is_not,
                "{count}: {status}"
            );
            ensure!(!std::path::Path::new(is_not).exists(), "{is_not} was not removed");
            Ok(path)
        })
        .await
    };
    let rotated = newest(member, "").await?;
    let inspect = async |member: &MemberProcess, file: &str, passphrase: &str| {
        member
            .cli(&["snapshot", "inspect", file, "--passphrase-file", passphrase])
            .await
    };
    inspect(member, &rotated, &first).await?.refused(1)?;
    inspect(member, kept, passphrase).await?.ok()?;
    ensure!(
        member
            .cli(&["keys", "passphrase", "--all"])
            .await?
            .ok()?
            .lines()
            .count()
            == 2
    );
    fs::write(&rotated, "damaged")?;
    inspect(member, &newest(member, &rotated).await?, passphrase)
        .await?
        .ok()?;

    let stolen = format!("{kept}.kubeconfig");
    member.cli(&["kubeconfig", "--out", &stolen]).await?.ok()?;
    let listed = cli_json(member, &["kubeconfig", "list"]).await?;
    let id = listed[0]["id"].as_str().context("no id")?;
    member.cli(&["kubeconfig", "revoke", id]).await?.ok()?;
    let restore = [
        "snapshot",
        "restore",
        kept,
        "--passphrase-file",
        passphrase,
        "--yes",
        "--replace",
    ];
    ensure!(member.cli(&restore).await?.refused(4)?.contains("in use"));
    member.kill().await?;
    let printed = member.cli(&restore).await?.ok()?;
    ensure!(
        printed.contains(id) && printed.contains("rotate keys (encryption)"),
        "{printed}"
    );
    start(member).await?;
    ApiClient::from_kubeconfig(stolen.as_ref())?
        .get(&config_maps(""))
        .await?
        .want(401)?;
    eventually(
        "the key is rotated again, and all passphrases are kept",
        SETTLED,
        async || {
            let all = member.cli(&["keys", "passphrase", "--all"]).await?.ok()?;
            ensure!(all.lines().count() == 3 && all.starts_with(&fs::read_to_string(passphrase)?));
            ensure!(cli_json(member, &["keys", "status"]).await?["rotation"]["phase"] == "dropped");
            Ok(())
        },
    )
    .await?;
    ensure!(foreign.exists());
    verify(member).await
}

/// Returns the paths of the member's snapshots, oldest first.
async fn snapshot_paths(member: &MemberProcess) -> anyhow::Result<Vec<String>> {
    let listed = cli_json(member, &["snapshot", "list"]).await?;
    let all = listed["snapshots"].as_array().context("no list")?.iter();
    let paths = all.filter_map(|saved| Some(saved["path"].as_str()?.to_owned()));
    Ok(paths.collect())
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
        let text = |path: std::path::PathBuf| path.to_string_lossy().into_owned();
        let (kept, offline) = (text(root.join("kept")), text(root.join("offline")));
        let earlier = snapshot_paths(member).await?;
        let mut seen = std::collections::BTreeSet::new();
        eventually("the oldest of three snapshots is removed", READY, async || {
            let paths = snapshot_paths(member).await?;
            seen.extend(paths.clone());
            ensure!(seen.len() >= 3 && paths.len() == 2, "{paths:?}");
            // The first new snapshot may have begun before the last write of `populate`, so keep a later one.
            ensure!(!earlier.contains(&paths[0]), "{paths:?}");
            fs::copy(&paths[1], &kept)?;
            Ok(())
        })
        .await?;
        let passphrase = text(member.data_dir().join("snapshot.passphrase"));
        replace_keys_and_restore_in_place(member, &kept, &passphrase).await?;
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

#[test]
fn member_without_a_quorum_saves_no_scheduled_snapshot() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster.add(&["--snapshot-interval", "3s"]).await?;
        for _ in 0..2 {
            cluster.add(&[]).await?;
        }
        cluster.settled(SETTLED).await?;
        for member in &mut cluster.members[1..] {
            member.kill().await?;
        }
        eventually("the schedule fails", READY, async || {
            let status = cluster.members[0].cli(&["status", "-o", "json"]).await?;
            let status: serde_json::Value = serde_json::from_str(&status.stdout)?;
            let error = status["snapshot"]["error"].as_str().unwrap_or_default();
            ensure!(error.contains("reaches no quorum"), "{status}");
            Ok(())
        })
        .await?;
        for member in &mut cluster.members[1..] {
            member.up()?;
        }
        let earlier = snapshot_paths(&cluster.members[0]).await?;
        eventually("the schedule goes on", READY, async || {
            ensure!(snapshot_paths(&cluster.members[0]).await? != earlier, "{earlier:?}");
            Ok(())
        })
        .await?;
        cluster.finish().await
    });
}

#[test]
fn rotation_without_a_snapshot_gets_one_at_the_next_start() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        cluster.add(&["--snapshot-interval", "off"]).await?;
        let member = &mut cluster.members[0];
        member.cli(&["rotate", "encryption-key", "--yes"]).await?.ok()?;
        eventually("the old key is dropped", SETTLED, async || {
            ensure!(cli_json(member, &["keys", "status"]).await?["rotation"]["phase"] == "dropped");
            Ok(())
        })
        .await?;
        ensure!(!member.data_dir().join("snapshots").exists());
        // This restarts the member. The default schedule alone would wait for five minutes.
        member.cli(&["config", "unset", "snapshot-interval"]).await?.ok()?;
        eventually("a snapshot is saved", READY, async || {
            ensure!(!snapshot_paths(member).await?.is_empty());
            Ok(())
        })
        .await?;
        cluster.finish().await
    });
}
