//! `--restores`: a random recovery point restores to the objects and checksums of its time, despite a kill halfway.

mod contents;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rand::prelude::*;
use serde_json::Value;

use self::contents::{Contents, NAMESPACE};
use super::world::{World, until};
use super::{checks, step};
use crate::machine::Machine;

/// A recovery point, and the contents of the namespace at its time.
struct Point {
    time: String,
    /// The member that saved it, whose name a new machine takes.
    member: String,
    contents: Contents,
}

/// The process that is killed during a command.
#[derive(Debug, Clone, Copy)]
enum Victim {
    Command,
    Leader,
    Follower,
}

/// Runs the rounds of a seed, and then replaces all machines with the last one, which is no member until then.
///
/// The history would supply the objects, so odd seeds have none. A restore in place needs it, so they only make copies.
pub(crate) async fn play(world: &mut World, seed: u64, count: u32) -> anyhow::Result<()> {
    let has_history = seed.is_multiple_of(2);
    world.writer.stop();
    let spare = world.machines.pop().context("there are no machines")?;
    world.layout.machines -= 1;
    let destination = world.root.join("backups");
    std::fs::create_dir(&destination)?;
    for machine in &mut world.machines {
        let flags = &mut machine.member.flags;
        flags.push(format!("--backup={}", destination.display()));
        flags.extend((!has_history).then(|| "--history-retention=off".to_owned()));
    }
    world.form().await.context("failed to set up the cluster")?;
    contents::deploy(world).await?;
    let (mut rng, started) = (StdRng::seed_from_u64(seed), Instant::now());
    let (mut backups, mut restores) = (Interrupter::new(3), Interrupter::new(8));
    let mut points = Vec::new();
    for number in 1..=count {
        println!("[{:4} s] round {number}", started.elapsed().as_secs());
        contents::change(world, &mut rng).await?;
        points.push(Box::pin(make_point(world, &mut rng, &mut backups)).await?);
        contents::change(world, &mut rng).await?;
        let point = &points[rng.random_range(0..points.len())];
        let is_copy = !has_history || rng.random_bool(0.3);
        Box::pin(restore(world, &mut rng, &mut restores, point, is_copy)).await?;
    }
    println!("[{:4} s] all machines are lost", started.elapsed().as_secs());
    let point = &points[rng.random_range(0..points.len())];
    Box::pin(restore_from_kit(world, &mut rng, spare, point)).await?;
    checks::logs_are_clean(world)?;
    println!(
        "{count} restores and one from the kit are exact; kills hit {} backups and {} restores",
        backups.hits, restores.hits
    );
    Ok(())
}

/// Kills a process at a random moment of one kind of command.
struct Interrupter {
    /// The estimated duration of the command.
    span: Duration,
    hits: u32,
}

impl Interrupter {
    fn new(seconds: u64) -> Self {
        let span = Duration::from_secs(seconds);
        Self { span, hits: 0 }
    }

    /// Runs a command on a random machine, and returns its output if it has succeeded. A killed member is started again.
    async fn run(
        &mut self,
        world: &mut World,
        rng: &mut StdRng,
        args: &[&str],
        victim: Victim,
    ) -> anyhow::Result<Option<String>> {
        let (leader, count) = (step::leader(world).await?, world.machines.len());
        let (delay, started) = (self.span.mul_f64(rng.random()), Instant::now());
        let (machine, follower) = (rng.random_range(0..count), rng.random_range(1..count));
        let mut command = Box::pin(world.machines[machine].try_engenho(args));
        if let Ok(output) = tokio::time::timeout(delay, &mut command).await {
            self.span = started.elapsed();
            return output?.ok().map(Some);
        }
        self.hits += 1;
        self.span = self.span.mul_f64(1.2);
        println!("  {victim:?} is killed {delay:.1?} into `{}`", args.join(" "));
        let index = match victim {
            Victim::Command => return Ok(None),
            Victim::Leader => leader,
            Victim::Follower => (leader + follower) % count,
        };
        world.machines[index].member.kill().await?;
        until("another member leads", async || {
            ensure!(step::leader(world).await? != index, "not yet");
            Ok(())
        })
        .await?;
        world.machines[index].start().await?;
        let output = command.await?.ok();
        world.settled().await?;
        Ok(output.inspect_err(|error| println!("  it fails: {error}")).ok())
    }
}

async fn make_point(world: &mut World, rng: &mut StdRng, interrupter: &mut Interrupter) -> anyhow::Result<Point> {
    let contents = Contents::read(world, NAMESPACE).await?;
    let args = ["backup", "now", "-o", "json"];
    let output = match rng.random_range(0..4) {
        0 => interrupter.run(world, rng, &args, Victim::Leader).await?,
        1 => interrupter.run(world, rng, &args, Victim::Follower).await?,
        _ => Some(world.any()?.engenho(&args).await?),
    };
    let point: Value = match output {
        Some(output) => serde_json::from_str(&output)?,
        None => until("a point is complete", async || world.any()?.json(&args[..2]).await).await?,
    };
    let time_ms = point["timeMs"].as_i64().context("the point has no time")?;
    let member = point["state"]["member"].as_str().context("the point has no member")?;
    Ok(Point {
        time: jiff::Timestamp::from_millisecond(time_ms)?.to_string(),
        member: member.to_owned(),
        contents,
    })
}

/// Restores the namespace in place or as a copy. One repetition must complete an interrupted restore.
async fn restore(
    world: &mut World,
    rng: &mut StdRng,
    interrupter: &mut Interrupter,
    point: &Point,
    is_copy: bool,
) -> anyhow::Result<()> {
    let (copy, present) = (world.unique("copy"), Contents::read(world, NAMESPACE).await?);
    let mut args = vec!["restore", "namespace", NAMESPACE, "--at", &point.time, "--yes"];
    if is_copy {
        args.extend(["--as", &copy]);
    }
    let victim = [Victim::Command, Victim::Leader][rng.random_range(0..2)];
    if interrupter.run(world, rng, &args, victim).await?.is_none() {
        world.any()?.engenho(&args).await?;
    }
    checks::members_live(world)?;
    if !is_copy {
        return point.contents.require_in(world, NAMESPACE).await;
    }
    point.contents.require_in(world, &copy).await?;
    present.require_in(world, NAMESPACE).await?;
    world.delete(&format!("/api/v1/namespaces/{copy}")).await
}

/// Cuts the power of all members, and restores a point on `spare`. Kills the command once, and then the member.
async fn restore_from_kit(world: &mut World, rng: &mut StdRng, spare: Machine, point: &Point) -> anyhow::Result<()> {
    let kit = world.root.join("cluster.kit").display().to_string();
    world.any()?.engenho(&["backup", "kit", "--out", &kit]).await?;
    for machine in &mut world.machines {
        machine.power_off(&world.testbed).await?;
    }
    world.machines.insert(0, spare);
    let machine = &mut world.machines[0];
    let args = ["restore", "--kit", &kit, "--at", &point.time, "--yes"];
    let (share, mut span) = (rng.random_range(0.1..0.9), Duration::from_secs(2));
    let mut started = Instant::now();
    // An attempt that ends before its kill gives the duration, and the next one replaces it.
    while let Ok(output) = tokio::time::timeout(span.mul_f64(share), machine.engenho(&args)).await {
        output?;
        (span, started) = (started.elapsed(), Instant::now());
    }
    println!(
        "  Command is killed {:.1?} into `{}`",
        started.elapsed(),
        args.join(" ")
    );
    machine.engenho(&args).await?;
    machine.member.name.clone_from(&point.member);
    machine.start().await?;
    tokio::time::sleep(Duration::from_millis(rng.random_range(0..1500))).await;
    let is_restoring = machine.member.data_dir().join("pending-restore").exists();
    machine.member.kill().await?;
    println!(
        "  the member is killed {} its restore",
        if is_restoring { "during" } else { "after" }
    );
    machine.start().await?;
    point.contents.require_in(world, NAMESPACE).await
}
