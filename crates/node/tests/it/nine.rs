//! Nine members: concurrent joins, forwarding by workers, and drain, replacement, expel and leave.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::{Cluster, Load, MemberProcess, StatusReport, prepare};

use crate::support::{
    RESUME, SETTLED, binary, config_maps, create, gentle, large, require_all, require_no_errors, until_node_is_ready,
    value,
};

const LOADS: &str = "loads";

#[test]
#[ignore = "takes minutes; `.ci/extended long` runs it"]
fn nine_members_join_change_roles_and_leave() {
    large(async || {
        let mut cluster = Cluster::found(binary()).await?;
        cluster.grow(8).await?;
        let status = cluster.settled(Duration::from_secs(120)).await?;
        let count = |role| status.names_of(role).len();
        ensure!(
            (count("voter"), count("standby"), count("worker")) == (5, 2, 2),
            "{status:?}"
        );

        a_worker_serves(&cluster, &status).await?;
        a_dead_voter_is_replaced(&mut cluster).await?;
        role_commands_take_effect(&mut cluster).await?;
        an_expelled_member_is_refused(&mut cluster).await?;
        a_member_leaves(&mut cluster).await?;
        cluster.finish().await
    });
}

/// A worker authenticates requests at its own listener and forwards them to a replica.
async fn a_worker_serves(cluster: &Cluster, status: &StatusReport) -> anyhow::Result<()> {
    let worker = cluster.member(status.names_of("worker")[0])?;
    let api = worker.api()?;
    let list = api.get(&config_maps("")).await?.want(200)?.json()?;
    let version = list["metadata"]["resourceVersion"]
        .as_str()
        .context("no resourceVersion")?;
    let mut watch = api
        .lines(&format!("{}?watch=true&resourceVersion={version}", config_maps("")))
        .await?;
    create(&api, "through-a-worker").await?;
    ensure!(value(&api, "through-a-worker").await? == "through-a-worker");
    let event = watch.next(Duration::from_secs(5)).await?.context("the watch ended")?;
    ensure!(event["type"] == "ADDED", "{event}");
    let anonymous = worker.api_as(engenho_harness::Access::Anonymous)?;
    anonymous.get(&config_maps("")).await?.want(403)?;
    for member in &cluster.members {
        until_node_is_ready(&api, &member.name).await?;
    }
    let nodes = api.get("/api/v1/nodes").await?.want(200)?.json()?;
    ensure!(
        nodes["items"].as_array().map(Vec::len) == Some(9),
        "{} nodes",
        nodes["items"].as_array().map_or(0, Vec::len)
    );
    api.get(&format!(
        "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{}",
        worker.name
    ))
    .await?
    .want(200)?;
    Ok(())
}

/// Kills the leader. A standby replaces it as a voter, and after a restart it gets whichever role is needed.
async fn a_dead_voter_is_replaced(cluster: &mut Cluster) -> anyhow::Result<()> {
    let leader = cluster.leader().await?;
    prepare(&cluster.running()?.api()?, LOADS).await?;
    let load = Load::start(cluster.clients_without(&leader)?, gentle(LOADS, 0));
    load.resumed_after(Instant::now(), RESUME).await?;
    let killed = Instant::now();
    cluster.member_mut(&leader)?.kill().await?;
    load.resumed_after(killed, RESUME)
        .await
        .with_context(|| cluster.tails(20))?;
    let watching = cluster.running()?;
    watching
        .until(
            "five live voters without the dead one",
            Duration::from_secs(30),
            |status| {
                // The killed voter counts as alive until its failure is detected.
                let voters = status.members.iter().filter(|of| of.votes() && of.is_alive());
                match voters.filter(|of| of.name != leader).count() {
                    5 => Ok(()),
                    votes => Err(format!("{votes} live voters")),
                }
            },
        )
        .await
        .with_context(|| cluster.tails(20))?;
    cluster.member_mut(&leader)?.up()?;
    let status = cluster.settled(SETTLED).await?;
    ensure!(
        status.member(&leader).is_some_and(|member| !member.votes()),
        "the restarted member took its vote back: {status:?}"
    );
    let record = load.stop().await?;
    require_all(&cluster.member(&leader)?.api()?, LOADS, &record).await?;
    Ok(())
}

/// Checks `drain`, `promote` and `demote`.
async fn role_commands_take_effect(cluster: &mut Cluster) -> anyhow::Result<()> {
    let status = cluster.status().await?;
    let leader = cluster.leader().await?;
    let drained = status
        .names_of("voter")
        .into_iter()
        .find(|name| **name != leader)
        .context("no follower")?
        .to_owned();
    let first = cluster.running()?;
    first.cli(&["drain", &drained]).await?.ok()?;
    first
        .until("the drained voter is a worker and was replaced", SETTLED, |status| {
            let role = status.member(&drained).map(|member| member.role.as_str());
            match (role, status.live_votes()) {
                (Some("worker"), 5) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await
        .with_context(|| cluster.tails(20))?;
    first.cli(&["promote", &drained]).await?.ok()?;
    first
        .until("the promoted member votes", SETTLED, |status| {
            let votes = status.member(&drained).is_some_and(|member| member.votes());
            if votes && status.transitions.is_empty() {
                Ok(())
            } else {
                Err(format!("{status:?}"))
            }
        })
        .await
        .with_context(|| cluster.tails(20))?;
    first
        .cli(&["formation", "set", "--voters", "3", "--standbys", "1"])
        .await?
        .ok()?;
    let status = cluster.settled(SETTLED).await?;
    ensure!(
        (status.names_of("voter").len(), status.names_of("standby").len()) == (3, 1),
        "{status:?}"
    );
    ensure!(first.cli(&["formation", "get"]).await?.ok()?.contains('3'));
    Ok(())
}

/// An expelled member's key is rejected permanently by all members.
async fn an_expelled_member_is_refused(cluster: &mut Cluster) -> anyhow::Result<()> {
    let status = cluster.status().await?;
    let expelled = status
        .names_of("worker")
        .into_iter()
        .rfind(|name| *name != "n1")
        .context("no worker")?
        .to_owned();
    let acting = cluster
        .members
        .iter()
        .find(|member| member.name != expelled)
        .context("no other member")?;
    acting.cli(&["expel", &expelled, "--disk-is-safe"]).await?.ok()?;
    acting
        .until(
            "the member is expelled",
            Duration::from_secs(20),
            |status| match status.member(&expelled) {
                None => Ok(()),
                Some(member) if member.state == "expelled" => Ok(()),
                Some(member) => Err(format!("{member:?}")),
            },
        )
        .await?;
    let member = cluster.member_mut(&expelled)?;
    ensure!(member.exit(SETTLED).await?.code() == Some(4));
    refuses_to_start(member, "was expelled from cluster").await
}

/// A removed member never becomes ready, and says why.
async fn refuses_to_start(member: &mut MemberProcess, reason: &str) -> anyhow::Result<()> {
    member.up()?;
    let error = member.ready(SETTLED).await.err().context("it became ready")?;
    ensure!(error.to_string().contains("exit status: 4"), "{error}");
    ensure!(member.log_tail(2).contains(reason), "{error}");
    Ok(())
}

/// A voter leaves: it hands over its role, exits cleanly, and is removed from the membership.
async fn a_member_leaves(cluster: &mut Cluster) -> anyhow::Result<()> {
    let status = cluster.status().await?;
    let leaving = status
        .names_of("voter")
        .into_iter()
        .rfind(|name| *name != "n1")
        .context("no voter")?
        .to_owned();
    let member = cluster.member_mut(&leaving)?;
    member.cli(&["leave"]).await?.ok()?;
    let ended = member.exit(Duration::from_secs(30)).await?;
    ensure!(ended.success(), "the member exited with {ended}");
    require_no_errors(member)?;
    refuses_to_start(member, "has left cluster").await?;
    cluster
        .running()?
        .until("the member has left and there are three voters", SETTLED, |status| {
            let gone = status.member(&leaving).is_none_or(|member| member.state == "left");
            if gone && status.live_votes() == 3 {
                Ok(())
            } else {
                Err(format!("{status:?}"))
            }
        })
        .await
        .with_context(|| cluster.tails(20))?;
    create(&cluster.running()?.api()?, "after-the-leave").await
}
