//! `--kills`: members and machines die one after the other, and each kill is compared with the survival model.

use std::time::Instant;

use anyhow::{Context, ensure};
use engenho_harness::volumes::stateful_set;
use rand::prelude::*;
use serde_json::{Value, json};

use super::prediction::Prediction;
use super::workload::{self, deployment, service};
use super::world::{DEADLINE, World, until};
use super::{checks, step};

/// The share of kills that do not wait for the pods and the volume to recover from the one before.
const EARLY_SHARE: f64 = 0.25;

/// Returns workloads whose pods return, are not replaced for their anti-affinity, and stop.
fn further_workloads(nodes: usize) -> Vec<Value> {
    let mut apart = deployment("apart", nodes as u32, json!({}));
    let term = json!({"labelSelector": {"matchLabels": {"app": "apart"}}, "topologyKey": "kubernetes.io/hostname"});
    apart["spec"]["template"]["spec"]["affinity"]["podAntiAffinity"] =
        json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
    let lone = deployment("lone", 1, json!({}));
    let cache = stateful_set("cache", &lone["spec"]["template"]["spec"]);
    let mut balancer = service("lone");
    balancer["spec"]["type"] = "LoadBalancer".into();
    vec![lone, balancer, apart, service("apart"), cache, service("cache")]
}

/// Runs the kills of a seed. Every other one is a power cut, and half of each kind are of the leader.
pub(crate) async fn play(world: &mut World, seed: u64, count: u32) -> anyhow::Result<()> {
    world.form().await.context("failed to set up the cluster")?;
    workload::deploy(world).await?;
    workload::create_all(world, "shop", &further_workloads(world.layout.nodes())).await?;
    let mut rng = StdRng::seed_from_u64(seed);
    let started = Instant::now();
    let mut leaders = 0;
    for number in 0..count {
        if number == 0 || !rng.random_bool(EARLY_SHARE) {
            recovered(world).await?;
        }
        let leader = step::leader(world).await?;
        let victim = match number % 4 {
            0 | 3 => leader,
            _ => (leader + rng.random_range(1..world.machines.len())) % world.machines.len(),
        };
        leaders += u32::from(victim == leader);
        let is_power_cut = number % 2 == 1;
        println!(
            "[{:4} s] kill {}: the {} of {}{}",
            started.elapsed().as_secs(),
            number + 1,
            if is_power_cut { "machine" } else { "member" },
            world.machines[victim].name(),
            if victim == leader { ", the leader" } else { "" },
        );
        Box::pin(kill(world, victim, is_power_cut)).await?;
    }
    recovered(world).await?;
    checks::logs_are_clean(world)?;
    println!(
        "{}; {}, {} power cuts, {leaders} leaders; {}",
        world.layout,
        world.kills.get(),
        count / 2,
        world.acknowledged()
    );
    Ok(())
}

async fn kill(world: &mut World, index: usize, is_power_cut: bool) -> anyhow::Result<()> {
    let prediction = until("the model has a complete prediction", async || {
        Prediction::of(world, index).await?.complete()
    });
    let prediction = Box::pin(prediction).await?;
    let killed = Instant::now();
    match is_power_cut {
        true => world.machines[index].power_off(&world.testbed).await?,
        false => world.machines[index].member.kill().await?,
    }
    world.faulty = Some(index);
    prediction.verify(world, is_power_cut).await?;
    // The promises must also hold once the cluster has reacted.
    let name = world.machines[index].name();
    until(&format!("{name} is dead, and a successor has its vote"), async || {
        let status = world.any()?.member.status().await?;
        let member = status.member(name).context("it is not listed")?;
        ensure!(member.state == "dead", "it is {}", member.state);
        ensure!(!member.votes() || !prediction.has_successor(), "it still votes");
        Ok(())
    })
    .await?;
    prediction.compare(world, is_power_cut).await?;
    println!("  down for {:.1?}", killed.elapsed());
    let machine = &mut world.machines[index];
    if is_power_cut {
        machine.power_on(&world.testbed)?;
    }
    machine.member.up()?;
    machine.member.ready(DEADLINE).await?;
    world.faulty = None;
    checks::members_live(world)?;
    world.settled().await.map(drop)
}

/// Waits until every pod is ready, and checks the data.
async fn recovered(world: &World) -> anyhow::Result<()> {
    until("all pods are ready", async || {
        let pods = world.get("/api/v1/pods").await?;
        for pod in pods["items"].as_array().into_iter().flatten() {
            let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            let is_ready = conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
            ensure!(is_ready, "{}: {}", pod["metadata"]["name"], pod["status"]);
        }
        Ok(())
    })
    .await?;
    checks::data_is_kept(world).await
}
