//! Three voters: linearizable reads on every member, leader failover without data loss, and a restart, a rolling
//! reboot and a shutdown of the whole cluster.

use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{Addresses, Cluster, Load, LoadRecord, prepare};
use serde_json::Value;

use crate::support::{
    RESUME, SETTLED, binary, config_map, config_maps, create, gentle, require_all, require_no_errors, side_by_side,
    value,
};

const LOADS: &str = "loads";

#[test]
fn three_voters_survive_failover_power_loss_and_address_changes() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 3).await?;
        ensure!(cluster.status().await?.names_of("voter") == ["n1", "n2", "n3"]);
        every_member_serves(&cluster).await?;
        nothing_is_written_while_idle(&cluster).await?;
        prepare(&cluster.running()?.api()?, LOADS).await?;
        let mut written = leader_killed(&mut cluster).await?;
        written.extend(leader_stopped(&mut cluster).await?);
        written.extend(everyone_killed(&mut cluster).await?);
        require_all(&cluster.running()?.api()?, LOADS, &written).await?;
        rebooted(&cluster).await?;
        shut_down(&mut cluster).await?;
        every_address_changed(&mut cluster).await?;
        require_all(&cluster.running()?.api()?, LOADS, &written).await?;
        chain_is_verified_offline(&cluster).await?;
        cluster.finish().await
    });
}

/// A write through one member is immediately visible to reads and watches on all others.
async fn every_member_serves(cluster: &Cluster) -> anyhow::Result<()> {
    let clients = cluster.clients_without("")?;
    for (turn, writer) in clients.iter().enumerate() {
        let name = format!("through-{turn}");
        let list = writer.get(&config_maps("")).await?.want(200)?.json()?;
        let version = list["metadata"]["resourceVersion"]
            .as_str()
            .context("no resourceVersion")?;
        let path = format!("{}?watch=true&resourceVersion={version}", config_maps(""));
        let mut watches = Vec::new();
        for client in &clients {
            watches.push(client.lines(&path).await?);
        }
        writer
            .post(&config_maps(""), &config_map(&name, &name))
            .await?
            .want(201)?;
        writer
            .post(&config_maps(""), &config_map(&name, "again"))
            .await?
            .want(409)?;
        for client in &clients {
            ensure!(value(client, &name).await? == name);
        }
        for watch in &mut watches {
            let event = watch.next(Duration::from_secs(5)).await?.context("the watch ended")?;
            ensure!(
                event["type"] == "ADDED" && event["object"]["metadata"]["name"] == name.as_str(),
                "{event}"
            );
        }
    }
    Ok(())
}

/// An idle cluster appends no Raft log entries, because heartbeats do not use the log.
async fn nothing_is_written_while_idle(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.settled(SETTLED).await?;
    let mut before = cluster.status().await?;
    // Seals of the last role changes and renewals may still be in progress, so wait until two polls agree.
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = cluster.status().await?;
        let quiet = now.applied() == before.applied() && now.chain.sealed == now.chain.height;
        before = now;
        if quiet {
            break;
        }
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    let after = cluster.status().await?;
    ensure!(
        after.applied() == before.applied(),
        "{} entries in 10 idle seconds",
        after.applied().saturating_sub(before.applied())
    );
    Ok(())
}

/// A reboot stops at a failed command. Another restarts every member, the leader too, and never this host.
async fn rebooted(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.settled(SETTLED).await?;
    let member = cluster.running()?;
    let runs = cluster.root().join("runs");
    let reboot = |then: &str| {
        let command = format!("echo $MEMBER >> '{}'; {then}", runs.display());
        let command = member.command(&["reboot", "--all", "--yes", "--exec", &command]);
        engenho_harness::run(command, 4 * SETTLED)
    };
    let failure = reboot("exit 7").await?.refused(1)?;
    let stopped_at = std::fs::read_to_string(&runs)?.trim().to_owned();
    ensure!(
        failure.contains(&format!("{stopped_at}: the command exited with 7")),
        "{failure}"
    );
    let is_cordoned = async || {
        let node = member.api()?.get(&format!("/api/v1/nodes/{stopped_at}")).await?;
        anyhow::Ok(node.want(200)?.json()?["spec"]["unschedulable"] == true)
    };
    ensure!(is_cordoned().await?);
    member.cli(&["release", &stopped_at]).await?.ok()?;

    std::fs::remove_file(&runs)?;
    reboot("true").await?.ok()?;
    let ran = std::fs::read_to_string(&runs)?;
    let mut ran = Vec::from_iter(ran.lines());
    ran.sort_unstable();
    ensure!(ran == ["n1", "n2", "n3"], "{ran:?}");
    ensure!(!is_cordoned().await?);
    for member in &cluster.members {
        let log = std::fs::read_to_string(member.log())?;
        ensure!(
            log.matches("restarting only this member").count() == 1,
            "{}",
            member.name
        );
    }
    let chain = member.cli(&["chain", "log"]).await?.ok()?;
    ensure!(chain.contains("exit 7"), "{chain}");
    Ok(())
}

/// A shutdown ends every member, and the cluster stops waiting for them once they are back.
async fn shut_down(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.running()?.cli(&["shutdown", "--all", "--yes"]).await?.ok()?;
    for member in &mut cluster.members {
        ensure!(member.exit(SETTLED).await?.success(), "{}", member.log_tail(20));
    }
    cluster.restart_all().await?;
    let api = cluster.running()?.api()?;
    engenho_harness::eventually("no Node is awaited", SETTLED, async || {
        let path = "/api/v1/nodes?labelSelector=node-restriction.kubernetes.io/engenho-shut-down";
        let awaited = api.get(path).await?.want(200)?.json()?;
        ensure!(awaited["items"] == serde_json::json!([]), "{awaited}");
        Ok(())
    })
    .await
}

/// Kills the leader with SIGKILL under write load.
async fn leader_killed(cluster: &mut Cluster) -> anyhow::Result<LoadRecord> {
    let leader = cluster.leader().await?;
    let load = Load::start(cluster.clients_without(&leader)?, gentle(LOADS, 0));
    load.resumed_after(Instant::now(), RESUME).await?;
    let killed = Instant::now();
    cluster.member_mut(&leader)?.kill().await?;
    load.resumed_after(killed, RESUME)
        .await
        .with_context(|| cluster.tails(20))?;
    let next = cluster.leader().await?;
    ensure!(next != leader);
    needed_voter_is_not_removed(cluster, &next).await?;
    cluster.member_mut(&leader)?.up()?;
    cluster.settled(SETTLED).await?;
    let record = load.stop().await?;
    require_all(&cluster.member(&leader)?.api()?, LOADS, &record).await?;
    Ok(record)
}

/// Beside a dead voter, a drain or a leave would leave one replica of the store.
async fn needed_voter_is_not_removed(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let member = cluster.member(name)?;
    let noticed = member.until("a voter is down", SETTLED, |status| match status.live_votes() {
        2 => Ok(()),
        count => Err(format!("{count} live votes")),
    });
    noticed.await?;
    let drain = ["drain", name];
    let (drain, leave) = tokio::join!(member.cli(&drain), member.cli(&["leave"]));
    for output in [drain?, leave?] {
        let error = output.refused(4)?;
        ensure!(error.contains(&format!("the quorum needs {name}")), "{error}");
    }
    ensure!(member.status().await?.names_of("voter").len() == 3);
    Ok(())
}

/// Sends SIGTERM to the leader, which must transfer leadership and exit within ten seconds.
async fn leader_stopped(cluster: &mut Cluster) -> anyhow::Result<LoadRecord> {
    let leader = cluster.leader().await?;
    let load = Load::start(cluster.clients_without(&leader)?, gentle(LOADS, 100_000));
    load.resumed_after(Instant::now(), RESUME).await?;
    let stopped = Instant::now();
    cluster.member_mut(&leader)?.stop(Duration::from_secs(10)).await?;
    cluster.members.iter().try_for_each(require_no_errors)?;
    load.resumed_after(stopped, RESUME).await?;
    cluster.member_mut(&leader)?.up()?;
    cluster.settled(SETTLED).await?;
    load.stop().await
}

/// Simulates a power cut: kills all members at once under load, then restarts them.
async fn everyone_killed(cluster: &mut Cluster) -> anyhow::Result<LoadRecord> {
    let load = Load::start(cluster.clients_without("")?, gentle(LOADS, 200_000));
    load.resumed_after(Instant::now(), RESUME).await?;
    cluster.kill_all().await?;
    cluster.restart_all().await?;
    cluster.settled(SETTLED).await?;
    load.resumed_after(Instant::now(), RESUME).await?;
    load.stop().await
}

/// Restarts all members with new addresses and ports. They recognize each other by key.
async fn every_address_changed(cluster: &mut Cluster) -> anyhow::Result<()> {
    let before = cluster.status().await?;
    cluster.stop_all(Duration::from_secs(15)).await?;
    for (member, last) in cluster.members.iter_mut().zip(2..) {
        member.addresses = Addresses::free_on(IpAddr::V4(Ipv4Addr::new(127, 0, 0, last)));
        member.up()?;
    }
    let after = cluster.settled(SETTLED).await?;
    let ids = |status: &engenho_harness::StatusReport| {
        let mut ids: Vec<_> = status
            .members
            .iter()
            .map(|member| (member.name.clone(), member.id.clone()))
            .collect();
        ids.sort();
        ids
    };
    ensure!(
        ids(&before) == ids(&after) && before.cluster_id == after.cluster_id,
        "{before:?}\n{after:?}"
    );
    for member in &cluster.members {
        create(&member.api()?, &format!("after-the-move-of-{}", member.name)).await?;
    }
    Ok(())
}

/// The exported chain verifies with only the cluster ID, and any modification fails verification.
async fn chain_is_verified_offline(cluster: &Cluster) -> anyhow::Result<()> {
    let member = cluster.running()?;
    let cluster_id = member.status().await?.cluster_id;
    let path = cluster.root().join("chain.json");
    let file = path.to_string_lossy().into_owned();
    member.cli(&["chain", "export", "--out", &file]).await?.ok()?;
    let verify = async |cluster_id: &str, bundle: &Value| {
        std::fs::write(&path, serde_json::to_vec(bundle)?)?;
        engenho_harness::run_cli(
            binary(),
            &["chain", "verify", "--bundle", &file, "--cluster", cluster_id],
        )
        .await
    };
    let bundle: Value = serde_json::from_slice(&std::fs::read(&path)?)?;
    let said = verify(&cluster_id, &bundle).await?.ok()?;
    ensure!(said.starts_with("ok: "), "{said}");
    member.cli(&["chain", "verify"]).await?.ok()?;
    member.cli(&["chain", "log"]).await?.ok()?;
    member.cli(&["chain", "show", "1"]).await?.ok()?;

    let tampered = |change: &dyn Fn(&mut Value)| {
        let mut other = bundle.clone();
        change(&mut other);
        other
    };
    let blocks = bundle["blocks"].as_array().map_or(0, Vec::len);
    ensure!(blocks >= 3, "a short history: {blocks} blocks");
    let flip = |text: &mut Value| {
        let flipped: String = text.as_str().unwrap_or_default().chars().rev().collect();
        *text = Value::from(flipped);
    };
    let changes: [(&str, Value); 7] = [
        (
            "a changed reason",
            tampered(&|it| it["blocks"][1]["reason"] = Value::from("another")),
        ),
        ("a changed hash", tampered(&|it| flip(&mut it["blocks"][2]["prev"]))),
        (
            "a dropped block",
            tampered(&|it| drop(it["blocks"].as_array_mut().map(|all| all.remove(1)))),
        ),
        (
            "a dropped last block",
            tampered(&|it| drop(it["blocks"].as_array_mut().map(Vec::pop))),
        ),
        (
            "swapped blocks",
            tampered(&|it| it["blocks"].as_array_mut().into_iter().for_each(|all| all.swap(0, 1))),
        ),
        (
            "a forged seal",
            tampered(&|it| flip(&mut it["seals"][0]["signatures"][0]["signature"])),
        ),
        ("another genesis", tampered(&|it| flip(&mut it["genesis"]["salt"]))),
    ];
    for (what, bundle) in changes {
        let output = verify(&cluster_id, &bundle).await?;
        ensure!(output.code == Some(1), "{what} passed: {output:?}");
    }
    let stranger: String = cluster_id.chars().rev().collect();
    ensure!(
        verify(&stranger, &bundle).await?.code == Some(1),
        "another cluster's id passed"
    );
    Ok(())
}
