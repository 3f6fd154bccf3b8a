//! Snapshots in S3, against `rclone serve s3`.

use std::ffi::OsStr;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, ensure};
use engenho_etcd_wire::etcdserverpb as pb;
use engenho_harness::{CliOutput, Cluster, MemberProcess, eventually, free_port, run};
use serde_json::json;
use tokio::process::{Child, Command};

use super::{populate, start, verify};
use crate::attest::{console, offline};
use crate::support::{READY, SETTLED, binary, require_alarm_metric, side_by_side};

const FOLDER: &str = "s3://backups/a cluster";

fn environment(endpoint: &str, secret: &str) -> Vec<(String, String)> {
    let variables = [
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_ACCESS_KEY_ID", "key"),
        ("AWS_SECRET_ACCESS_KEY", secret),
    ];
    variables
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

/// Runs a command with `-o json`, in the member's environment.
async fn cli(member: &MemberProcess, args: &[&str]) -> anyhow::Result<CliOutput> {
    let mut command = member.command(args);
    command.args(["-o", "json"]).envs(member.environment.clone());
    run(command, READY).await
}

async fn cli_json(member: &MemberProcess, args: &[&str]) -> anyhow::Result<serde_json::Value> {
    Ok(serde_json::from_str(&cli(member, args).await?.ok()?)?)
}

/// Serves each folder in `root` as a bucket, until the result is dropped.
fn serve(rclone: &OsStr, root: &Path, address: &str) -> std::io::Result<Child> {
    Command::new(rclone)
        .args([
            "serve",
            "s3",
            "--auth-key",
            "key,secret",
            "--config",
            "",
            "--addr",
            address,
        ])
        .arg(root)
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
}

#[test]
fn console_shows_a_failed_upload_until_one_succeeds() {
    let Some(rclone) = std::env::var_os("ENGENHO_RCLONE") else {
        return eprintln!("skipped: set ENGENHO_RCLONE to the path of rclone");
    };
    if !console::has_browser() {
        return;
    }
    offline(&[], async || {
        let mut cluster = Cluster::empty(binary())?;
        let root = cluster.root().join("s3");
        fs::create_dir_all(root.join("backups/a cluster"))?;
        let address = format!("127.0.0.1:{}", free_port(Ipv4Addr::LOCALHOST.into()));
        let mut member = cluster.next_member();
        member.environment = environment(&format!("http://{address}"), "secret");
        let flags = ["--snapshot-interval", "5s", "--snapshot-s3", FOLDER];
        member.flags.extend(flags.map(String::from));
        start(&mut member).await?;
        console::browse(&member, "failedUpload", json!({"address": address})).await?;
        let _server = serve(&rclone, &root, &address)?;
        console::browse(&member, "upload", json!({})).await?;
        cluster.members.push(member);
        cluster.finish().await
    });
}

#[test]
fn snapshots_are_uploaded_pruned_and_restored() {
    let Some(rclone) = std::env::var_os("ENGENHO_RCLONE") else {
        return eprintln!("skipped: set ENGENHO_RCLONE to the path of rclone");
    };
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        let root = cluster.root().to_owned();
        let passphrase = root.join("passphrase").to_string_lossy().into_owned();
        fs::create_dir_all(root.join("s3/backups/a cluster"))?;
        // rclone caches directories, so it does not see a file that is written later.
        let other = root.join("s3/backups/a cluster/notes");
        fs::write(&other, "notes")?;
        let address = format!("127.0.0.1:{}", free_port(Ipv4Addr::LOCALHOST.into()));
        let endpoint = format!("http://{address}");
        let mut member = cluster.next_member();
        member.environment = environment(&endpoint, "secret");
        let flags = [
            "--snapshot-interval",
            "2s",
            "--snapshot-keep",
            "2",
            "--snapshot-s3",
            FOLDER,
        ];
        member.flags.extend(flags.map(String::from));
        start(&mut member).await?;
        let error = async || anyhow::Ok(cli_json(&member, &["status"]).await?["snapshot"]["error"].clone());
        eventually("the missing server is an alarm", READY, async || {
            let error = error().await?.to_string();
            ensure!(error.contains(&endpoint) && !error.contains("Signature"), "{error}");
            require_alarm_metric(&member, "SnapshotFailed", 1).await
        })
        .await?;

        let _server = serve(&rclone, &root.join("s3"), &address)?;
        let mut seen = std::collections::BTreeSet::new();
        eventually("the oldest of three uploads is removed", SETTLED, async || {
            let listed = cli_json(&member, &["snapshot", "list", "--snapshot-s3", FOLDER]).await?;
            let listed = listed["snapshots"].as_array().context("no list")?;
            seen.extend(listed.iter().map(|saved| saved["path"].to_string()));
            ensure!(
                seen.len() >= 3 && listed.len() == 2 && error().await?.is_null(),
                "{listed:?}"
            );
            Ok(())
        })
        .await?;

        // Enough for an upload in two parts.
        fs::copy(member.data_dir().join("snapshot.passphrase"), &passphrase)?;
        let unset = ["config", "unset", "snapshot-interval", "snapshot-keep", "snapshot-s3"];
        member.cli(&unset).await?.ok()?;
        populate(&member).await?;
        for key in 0..9 {
            let put = pb::PutRequest {
                key: vec![b'a' + key].into(),
                value: vec![key; 1 << 20].into(),
                ..Default::default()
            };
            pb::kv_client::KvClient::new(member.etcd()?).put(put).await?;
        }
        let url = format!("{FOLDER}/manual.snapshot");
        cli_json(&member, &["snapshot", "save", &url, "--passphrase-file", &passphrase]).await?;
        ensure!(fs::metadata(root.join("s3/backups/a cluster/manual.snapshot"))?.len() > 9 << 20);
        cli_json(&member, &["snapshot", "save", &url, "--passphrase-file", &passphrase]).await?;
        let other_url = format!("{FOLDER}/notes");
        for verb in ["save", "inspect"] {
            let refusal = cli(
                &member,
                &["snapshot", verb, &other_url, "--passphrase-file", &passphrase],
            )
            .await?;
            ensure!(refusal.refused(1)?.contains("not a snapshot") && fs::read(&other)? == b"notes");
        }
        member.kill().await?;

        let mut fresh = MemberProcess::new(binary(), &root, "fresh");
        let missing = format!("{FOLDER}/missing.snapshot");
        for (secret, url, advice) in [
            ("wrong", &url, "credentials"),
            ("secret", &missing, "the bucket and the name"),
        ] {
            fresh.environment = environment(&endpoint, secret);
            let restore = cli(
                &fresh,
                &["snapshot", "restore", url, "--passphrase-file", &passphrase, "--yes"],
            )
            .await?;
            let said = restore.refused(1)?;
            ensure!(said.contains(advice) && !fresh.data_dir().exists(), "{said}");
        }
        cli_json(
            &fresh,
            &["snapshot", "restore", &url, "--passphrase-file", &passphrase, "--yes"],
        )
        .await?;
        start(&mut fresh).await?;
        verify(&fresh).await?;
        cluster.members.push(fresh);
        cluster.finish().await
    });
}
