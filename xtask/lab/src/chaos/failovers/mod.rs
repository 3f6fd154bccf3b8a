//! `--failovers`: PostgreSQL and fio on replicated volumes, while their machine fails again and again.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use engenho_harness::Direction;
use engenho_harness::Samples;
use engenho_harness::volumes::{DATA_PATH, KEEPER, VolumeState, claim, mount_claim, stateful_set};
use rand::prelude::*;

use super::postgres::{self, Clients, Server};
use super::prediction::Prediction;
use super::world::{DEADLINE, World, until};
use super::{checks, workload};
use crate::host_programs::Programs;

const NAMESPACE: &str = "default";
const POD: &str = "/api/v1/namespaces/default/pods/load-0";
const CLAIMS: [(&str, &str); 2] = [("pg", "640Mi"), ("fio", "64Mi")];
const CONTAINERS: [(&str, &str); 2] = [("postgres", postgres::SCRIPT), ("fio", include_str!("fio.sh"))];
/// Counters that grow with each of the three loads.
const PROGRESS: &str =
    "select (select count(*) from rounds), (select count(*) from ledger), (select count(*) from pgbench_history)";

#[derive(Debug, Clone, Copy)]
enum Fault {
    /// The machine loses its unsynced writes, and reboots.
    PowerCut,
    /// Clients still reach the old primary, until its lease ends.
    Partition,
    /// The member, the data path and its keeper die. The pod and its mounts stay.
    Kill,
}

impl Fault {
    async fn inject(self, world: &mut World, index: usize) -> anyhow::Result<()> {
        world.faulty = Some(index);
        let (name, machine) = (world.machines[index].name().to_owned(), &mut world.machines[index]);
        match self {
            Self::PowerCut => machine.power_off(&world.testbed).await,
            Self::Partition => world
                .healthy()
                .try_for_each(|(_, other)| world.testbed.cut(&name, other.name(), Direction::Both)),
            Self::Kill => machine
                .member
                .kill()
                .await
                .and_then(|()| machine.host.kill_named(&[KEEPER, DATA_PATH])),
        }
    }

    async fn repair(self, world: &mut World, index: usize) -> anyhow::Result<()> {
        let (name, machine) = (world.machines[index].name().to_owned(), &mut world.machines[index]);
        match self {
            Self::PowerCut => machine.power_on(&world.testbed).and_then(|()| machine.member.up())?,
            Self::Partition => world
                .healthy()
                .try_for_each(|(_, other)| world.testbed.heal(&name, other.name(), Direction::Both))?,
            Self::Kill => machine.member.up()?,
        }
        world.faulty = None;
        world.machines[index].member.ready(DEADLINE).await?;
        world.settled().await.map(drop)
    }
}

/// Runs the failovers of a seed. After a failure, it prints the logs of the pod.
pub(crate) async fn play(world: &mut World, programs: &Programs, seed: u64, count: u32) -> anyhow::Result<()> {
    world.writer.stop();
    world.form().await.context("failed to set up the cluster")?;
    let mut spec = programs.pod_spec(&CONTAINERS);
    spec["hostNetwork"] = true.into();
    // A best-effort pod would starve on a busy machine.
    for container in spec["containers"].as_array_mut().into_iter().flatten() {
        container["resources"]["requests"]["cpu"] = "100m".into();
    }
    for (name, size) in CLAIMS {
        mount_claim(&mut spec, name, &format!("/{name}"));
        workload::create_all(world, NAMESPACE, &[claim(name, "replicated", size)]).await?;
    }
    workload::create_all(world, NAMESPACE, &[stateful_set("load", &spec)]).await?;
    let played = Box::pin(fail_over(world, programs, seed, count)).await;
    if let (Err(_), Ok(api)) = (&played, world.api()) {
        for (name, _) in CONTAINERS {
            if let Ok(log) = api.get(&format!("{POD}/log?container={name}&tailLines=30")).await {
                println!("{name}:\n{}", String::from_utf8_lossy(&log.body));
            }
        }
    }
    played
}

async fn fail_over(world: &mut World, programs: &Programs, seed: u64, count: u32) -> anyhow::Result<()> {
    let server = |machine: &crate::machine::Machine| Server {
        programs: programs.postgres.clone(),
        address: machine.host.address,
    };
    let servers: Vec<Server> = world.machines.iter().map(server).collect();
    let mut primary = serving(world, &servers).await?;
    servers[primary].initialize().await?;
    let (mut clients, mut rng) = (Clients::start(&servers), StdRng::seed_from_u64(seed));
    let (mut failovers, mut resyncs) = (Samples::default(), Samples::default());
    for (number, fault) in (1..=count).zip([Fault::PowerCut, Fault::Partition, Fault::Kill].into_iter().cycle()) {
        if rng.random_bool(0.3) {
            println!("killing the data path of {}", world.machines[primary].name());
            world.machines[primary].host.kill_named(&[DATA_PATH])?;
        }
        makes_progress(&servers[primary], &clients).await?;
        tokio::time::sleep(Duration::from_millis(rng.random_range(0..3_000))).await;
        healthy(world).await?;
        println!("failover {number}: {fault:?} on {}", world.machines[primary].name());
        let prediction = Prediction::of(world, primary).await?;
        let (old, failed) = (primary, Instant::now());
        fault.inject(world, old).await?;
        primary = serving(world, &servers).await?;
        let served = failed.elapsed();
        failovers.add(served);
        prediction.compare(world, true).await?;
        // Otherwise the old primary returns while the new pod is still verifying.
        if rng.random_bool(0.5) {
            makes_progress(&servers[primary], &clients).await?;
        }
        let returned = Instant::now();
        fault.repair(world, old).await?;
        healthy(world).await?;
        resyncs.add(returned.elapsed());
        println!(
            "  served after {served:.1?}, in sync {:.1?} after the repair",
            returned.elapsed()
        );
        checks::members_live(world)?;
    }
    makes_progress(&servers[primary], &clients).await?;
    clients.stop().await;
    let commits = clients.verify(&servers[primary]).await?;
    servers[primary].amcheck().await?;
    check_images(world).await?;
    checks::logs_are_clean(world)?;
    let times = |samples: &Samples| {
        format!(
            "median {:.1?}, longest {:.1?}",
            samples.percentile(50).unwrap_or_default(),
            samples.max().unwrap_or_default()
        )
    };
    println!(
        "{count} failovers ({}), resyncs ({}), {commits} commits kept, {}",
        times(&failovers),
        times(&resyncs),
        world.kills.get()
    );
    Ok(())
}

/// Waits until PostgreSQL answers on a healthy machine, and returns its index.
async fn serving(world: &World, servers: &[Server]) -> anyhow::Result<usize> {
    until("PostgreSQL answers on a healthy machine", async || {
        let pod = world.get(POD).await?;
        let found = world
            .healthy()
            .find(|(_, machine)| pod["spec"]["nodeName"] == machine.name());
        let (index, _) =
            found.with_context(|| format!("the pod is on {}: {}", pod["spec"]["nodeName"], pod["status"]))?;
        servers[index]
            .query("select 1")
            .await
            .with_context(|| pod["status"].to_string())?;
        Ok(index)
    })
    .await
}

/// Waits until every load has advanced, and verifies the data. fio advances only after it has verified its files.
async fn makes_progress(server: &Server, clients: &Clients) -> anyhow::Result<()> {
    let mut first = None;
    let advanced = until("fio, the inserts and pgbench advance", async || {
        let now = server.query(PROGRESS).await?;
        let first = first.get_or_insert_with(|| now.clone());
        ensure!(
            now.iter().zip(&*first).all(|(now, first)| now > first),
            "from {first:?} to {now:?}"
        );
        Ok(())
    })
    .await;
    clients.verify(server).await.and(advanced)
}

async fn healthy(world: &World) -> anyhow::Result<Vec<VolumeState>> {
    until("the volumes are healthy", async || {
        let mut volumes = Vec::new();
        for (name, _) in CLAIMS {
            volumes.push(VolumeState::of(&world.api()?, NAMESPACE, name).await?.healthy()?);
        }
        Ok(volumes)
    })
    .await
}

async fn check_images(world: &World) -> anyhow::Result<()> {
    world
        .delete("/apis/apps/v1/namespaces/default/statefulsets/load")
        .await?;
    let volumes = until("the volumes are detached", async || {
        let volumes = healthy(world).await?;
        ensure!(volumes.iter().all(|volume| volume.attached.is_none()), "not yet");
        Ok(volumes)
    })
    .await?;
    volumes
        .iter()
        .try_for_each(|volume| volume.check_images(world.machines.iter().map(|machine| &machine.host)))
}
