//! Cosignatures of litewitness, and forks that are made by copying data directories.

use anyhow::{Context, Result, ensure};
use engenho_harness::{Cluster, MemberProcess, eventually};
use revoada_core::chain::note::{NoteKey, NoteKeyKind};
use serde_json::{Value, json};

use super::{Shell, assert_contains, cli, cli_json, offline};
use crate::support::{READY, SETTLED, binary, require_alarm_metric, side_by_side};

const WITNESSES: &str = "/apis/revoada.engenho.io/v1alpha1/chainwitnesses";

async fn until_reason(member: &MemberProcess, reason: &str) -> Result<Value> {
    eventually(reason, SETTLED, async || {
        let status = member.api()?.get(&format!("{WITNESSES}/lite")).await?.json()?["status"].take();
        ensure!(status["conditions"][0]["reason"] == reason, "{status}");
        Ok(status)
    })
    .await
}

/// Runs a script in the parent of the data directories while all members are stopped.
async fn with_files(cluster: &mut Cluster, script: &str) -> Result<()> {
    cluster.stop_all(READY).await?;
    Shell(cluster.root().to_owned()).run(script).await?;
    cluster.restart_all().await
}

/// Changes the formation, and waits until every member has the new block and its seal.
async fn append_block(cluster: &Cluster, spread: &str, voters: &str) -> Result<()> {
    let founder = &cluster.members[0];
    let before = founder.status().await?.chain.height;
    cli(founder, &format!("formation set --spread {spread} --voters {voters}"))
        .await?
        .ok()?;
    eventually("the block is sealed", SETTLED, async || {
        let height = founder.status().await?.chain.height;
        ensure!(height > before, "the chain still has {height} blocks");
        for member in &cluster.members {
            let chain = member.status().await?.chain;
            ensure!(chain.sealed >= height, "{}: {chain:?}", member.name);
        }
        Ok(())
    })
    .await
}

/// Waits until the ChainWitness holds a cosignature of the whole chain.
async fn until_cosigned(member: &MemberProcess) -> Result<()> {
    eventually("the whole chain is cosigned", SETTLED, async || {
        let height = member.status().await?.chain.height;
        let status = member.api()?.get(&format!("{WITNESSES}/lite")).await?.json()?["status"].take();
        ensure!(status["blocks"] == height, "{status}");
        Ok(())
    })
    .await
}

#[test]
fn litewitness_cosigns_and_refuses_a_fork() {
    offline(&["litewitness", "witnessctl", "ssh-agent"], async || {
        let mut cluster = Cluster::found(binary()).await?;
        let shell = Shell::new(cluster.root())?;
        let _agent = shell.start("ssh-agent -D -a litewitness.sock")?;
        let public = shell
            .run("ssh-keygen -q -t ed25519 -N '' -f key; cut -d' ' -f2 key.pub")
            .await?;
        eventually("the agent runs", READY, async || {
            shell
                .run("SSH_AUTH_SOCK=litewitness.sock ssh-add key; witnessctl list-logs")
                .await
        })
        .await?;
        let _witness = shell.start(
            "litewitness -name example.org/w -listen 127.0.0.1:7380 -key $(ssh-keygen -lf key.pub | cut -d' ' -f2)",
        )?;
        let public = *data_encoding::BASE64
            .decode(public.as_bytes())?
            .last_chunk()
            .context("short key")?;
        let [key, other] = [public, [1; 32]]
            .map(|key| NoteKey::new("example.org/w", NoteKeyKind::Cosignature, revoada_core::MemberId(key)).unwrap());

        let object = |key: &str| json!({"apiVersion": "revoada.engenho.io/v1alpha1", "kind": "ChainWitness", "metadata": {"name": "lite"}, "spec": {"url": "http://127.0.0.1:7380/", "key": key}});
        let member = &cluster.members[0];
        assert_contains(
            &member.api()?.post(WITNESSES, &object("a+b")).await?.want(422)?.text(),
            "spec.key",
        );
        member
            .api()?
            .post(WITNESSES, &object(&key.to_string()))
            .await?
            .want(201)?;
        let status = until_reason(member, "UnknownLog").await?;
        let verify = format!("chain verify --cosigner {key}");
        assert_contains(
            &cli(member, &verify).await?.refused(1)?,
            "no valid cosignature of example.org/w",
        );
        shell
            .run(&format!(
                "witnessctl add-log -origin {0}; witnessctl add-key -origin {0} -key {1}",
                status["origin"], status["logKey"]
            ))
            .await?;
        until_reason(member, "Cosigned").await?;
        append_block(&cluster, "zone", "1").await?;
        until_cosigned(member).await?;

        with_files(&mut cluster, "cp -a n1 copy").await?;
        let (member, file) = (&cluster.members[0], shell.path("chain.json"));
        append_block(&cluster, "none", "1").await?;
        cli(member, &format!("chain export --out {file}")).await?.ok()?;
        assert_contains(
            &cli(member, &format!("{verify} --bundle {file}")).await?.ok()?,
            "cosigned by example.org/w at 2",
        );
        cli(member, &format!("{verify} --cosigner {other}")).await?.refused(1)?;
        cli(member, &format!("{verify} --cosigner {other} --min-cosigners 1"))
            .await?
            .ok()?;
        cli(member, &format!("{verify} --cosigner {key} --min-cosigners 2"))
            .await?
            .refused(1)?;

        with_files(&mut cluster, "rm -r n1; mv copy n1").await?;
        let member = &cluster.members[0];
        append_block(&cluster, "none", "auto").await?;
        until_reason(member, "Inconsistent").await?;
        assert_eq!(cli_json(member, "status").await?["alarms"][0]["kind"], "WitnessRefused");
        require_alarm_metric(member, "WitnessRefused", 1).await?;
        assert_contains(
            &cli(member, &verify).await?.refused(1)?,
            "has cosigned 3 blocks, but the chain has 4",
        );
        // The cosignature of the first history does not fit the second.
        let mut forked: Value = serde_json::from_str(&cli(member, "chain export --out -").await?.ok()?)?;
        forked["attachments"] = serde_json::from_slice::<Value>(&std::fs::read(&file)?)?["attachments"].take();
        std::fs::write(&file, forked.to_string())?;
        assert_contains(
            &cli(member, &format!("{verify} --bundle {file}")).await?.refused(1)?,
            "a different history",
        );
        cluster.finish().await
    });
}

#[test]
fn conflicting_sealed_blocks_raise_an_alarm_with_the_proof() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 2).await?;
        with_files(&mut cluster, "mkdir copy; cp -a n1 n2 copy; rm copy/*/copy-stamp").await?;
        append_block(&cluster, "none", "1").await?;
        with_files(&mut cluster, "mkdir first; mv n1 n2 first; mv copy/* .").await?;
        append_block(&cluster, "none", "auto").await?;
        cluster.stop_all(READY).await?;
        // Only members that do not notice the copies can meet with two histories.
        let script = "rm -r n1; mv first/n1 .; rm -f n?/raft/watermarks";
        Shell(cluster.root().to_owned()).run(script).await?;
        cluster.members.iter_mut().try_for_each(MemberProcess::up)?;
        let proof = |member: &MemberProcess| member.data_dir().join("chain-fork.json");
        let member = eventually("a member has the proof", SETTLED, async || {
            let member = cluster
                .members
                .iter()
                .find(|member| proof(member).exists())
                .context("no file")?;
            ensure!(cli_json(member, "status").await?["alarms"][0]["kind"] == "ChainForked");
            Ok(member)
        })
        .await?;
        let verify = format!("chain verify --bundle {}", proof(member).display());
        assert_contains(&cli(member, &verify).await?.refused(1)?, "the chain has forked");
        let mut file: Value = serde_json::from_slice(&std::fs::read(proof(member))?)?;
        file["attachments"]["fork"]["right"]["block"]["reason"] = "invented".into();
        std::fs::write(proof(member), file.to_string())?;
        assert_contains(&cli(member, &verify).await?.refused(1)?, "proof of a fork is invalid");
        cluster.finish().await
    });
}
