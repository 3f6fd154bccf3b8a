//! Two members and a witness: failover with a third vote from a member that serves no API.

use std::time::Instant;

use anyhow::{Context, ensure};
use engenho_harness::{Cluster, Load, eventually, prepare};

use crate::support::{READY, RESUME, SETTLED, binary, gentle, require_all, side_by_side};

const LOADS: &str = "loads";

async fn two_and_a_witness() -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::empty(binary())?;
    cluster.add(&[]).await?;
    cluster.grow(1).await?;
    cluster.settled(SETTLED).await?;
    let ticket = cluster.running()?.ticket_with(&["--uses", "1"]).await?;
    let mut witness = cluster.next_member();
    // The default for root, which a witness must ignore.
    witness.runtime = "embedded".to_owned();
    witness.join(&ticket, true)?;
    witness.ready(READY).await?;
    cluster.members.push(witness);
    let status = cluster
        .running()?
        .until("two voters and a witness", SETTLED, |status| {
            match (
                status.names_of("voter").len(),
                status.names_of("witness").len(),
                status.transitions.len(),
            ) {
                (2, 1, 0) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await
        .with_context(|| cluster.tails(20))?;
    ensure!(status.live_votes() == 3);
    Ok(cluster)
}

#[test]
fn two_members_and_a_witness_survive_one_failure() {
    side_by_side(async || {
        let mut cluster = two_and_a_witness().await?;
        prepare(&cluster.running()?.api()?, LOADS).await?;
        let leader = cluster.leader().await?;
        let serving = if leader == "n1" { "n2" } else { "n1" };
        let load = Load::start(vec![cluster.member(serving)?.api()?], gentle(LOADS, 0));
        load.resumed_after(Instant::now(), RESUME).await?;
        let killed = Instant::now();
        let dead = leader;
        cluster.member_mut(&dead)?.kill().await?;
        load.retarget(vec![
            cluster.members[..2]
                .iter()
                .find(|member| member.is_running())
                .context("nobody")?
                .api()?,
        ]);
        load.resumed_after(killed, RESUME)
            .await
            .with_context(|| cluster.tails(20))?;
        let record = load.stop().await?;
        cluster.member_mut(&dead)?.up()?;
        cluster.settled(SETTLED).await?;
        require_all(&cluster.member(&dead)?.api()?, LOADS, &record).await?;
        cluster.finish().await
    });
}

#[test]
fn witness_has_no_kubelet_and_no_node_even_without_a_vote() {
    side_by_side(async || {
        let cluster = two_and_a_witness().await?;
        let status = cluster.member("n3")?.cli(&["status", "-o", "json"]).await?.ok()?;
        ensure!(!status.contains("podsNotReady"), "{status}");

        let first = cluster.member("n1")?;
        first.cli(&["drain", "n3"]).await?.ok()?;
        let has_no_vote = first.until("the witness has no vote", SETTLED, |status| {
            match status.names_of("witness").len() + status.transitions.len() {
                0 => Ok(()),
                count => Err(format!("{count} witnesses and transitions")),
            }
        });
        has_no_vote.await?;
        // A Node that reappears shows that the controller has reconciled since then.
        let api = first.api()?;
        api.delete("/api/v1/nodes/n2").await?.want(200)?;
        eventually("the Node is recreated", SETTLED, async || {
            api.get("/api/v1/nodes/n2").await?.want(200)
        })
        .await?;
        api.get("/api/v1/nodes/n3").await?.want(404)?;
        cluster.finish().await
    });
}

#[test]
fn witness_hands_over_entries_without_leading() {
    side_by_side(async || {
        let mut cluster = two_and_a_witness().await?;
        eventually("n2 has the keys", SETTLED, async || {
            ensure!(cluster.member("n2")?.data_dir().join("material.json").exists());
            Ok(())
        })
        .await?;
        let create_namespace = async |cluster: &Cluster, member: &str, name: &str| {
            eventually("a namespace is created", SETTLED, async || {
                prepare(&cluster.member(member)?.api()?, name).await
            })
            .await
            .with_context(|| cluster.tails(20))
        };
        create_namespace(&cluster, "n2", "by-all").await?;
        cluster.member_mut("n2")?.kill().await?;
        create_namespace(&cluster, "n1", "without-n2").await?;
        cluster.member_mut("n1")?.kill().await?;

        let n2 = cluster.member_mut("n2")?;
        n2.up()?;
        n2.ready(READY).await?;
        create_namespace(&cluster, "n2", "without-n1").await?;
        let n2 = cluster.member("n2")?;
        eventually("n2 has the write that it missed", SETTLED, async || {
            n2.api()?
                .get("/api/v1/namespaces/without-n2")
                .await?
                .want(200)
                .map(drop)
        })
        .await?;
        ensure!(std::fs::read_to_string(n2.log())?.contains("adopting log entries from a witness"));
        let refusal = cluster.member("n3")?.cli(&["recover", "--yes"]).await?.refused(4)?;
        ensure!(refusal.contains("a witness cannot recover"), "{refusal}");
        cluster.finish().await
    });
}
