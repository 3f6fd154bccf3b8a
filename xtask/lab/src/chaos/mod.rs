//! `cargo xtask chaos`: seeded operator actions, tenant actions and faults, against real members with pods and data.
//!
//! [`plan`] turns a seed into steps. Each seed runs in a child process with its own network, mount and PID namespaces,
//! so that nothing outlives it. [`world`] builds the cluster, [`step`] carries out one step, and [`checks`] runs after
//! each.

mod addon;
mod backups;
mod checks;
mod databases;
mod failovers;
mod hint;
mod inflate;
mod kills;
mod marker;
mod membership;
mod operator;
mod plan;
pub(crate) mod postgres;
mod prediction;
mod reboots;
mod resources;
mod restores;
mod step;
mod tenant;
mod workload;
mod world;
mod writer;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use engenho_harness::{NetnsTestbed, Uplink, images, volumes};
use xtask::binary::existing;

use self::plan::{Action, Class, Layout, Plan};
pub(crate) use self::workload::{collection, deployment, ingress, service};
use self::world::World;
use crate::host_programs::HostPrograms;
use crate::machine::{Impairment, sandbox};

/// Arguments of `chaos`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Seeds to run, as FIRST..END or one number
    #[arg(long, value_name = "RANGE", default_value = "0..10", value_parser = seeds)]
    seeds: Range<u64>,
    /// Number of steps of each seed
    #[arg(long, value_name = "N", default_value_t = 6)]
    steps: usize,
    /// Run each seed for this many minutes, instead of --steps
    #[arg(long, value_name = "N", conflicts_with = "steps")]
    minutes: Option<u64>,
    /// Choose only among these actions
    #[arg(long, value_name = "ACTION", value_delimiter = ',')]
    only: Vec<Action>,
    /// Inject no faults
    #[arg(long)]
    no_faults: bool,
    /// Give every step one of these faults of a disk or the network
    #[arg(long, value_name = "FAULT", value_delimiter = ',', conflicts_with_all = ["no_faults", "nat", "failovers"])]
    faults: Vec<Impairment>,
    /// Use a public machine with one open port, and two homes behind NAT whose addresses change after a partition
    #[arg(long, conflicts_with_all = ["failovers", "previous"])]
    nat: bool,
    /// Fail if a marker that pods send to other machines is visible on the switch. With --previous, that release creates
    /// the cluster, which is upgraded and finalized before the steps
    #[arg(long, conflicts_with_all = ["nat", "failovers", "backups"])]
    capture: bool,
    /// Instead of the steps, fail the machine of replicated volumes this many times, under fio and pgbench
    #[arg(long, value_name = "N", conflicts_with_all = ["steps", "minutes", "only", "no_faults", "previous"])]
    #[arg(requires = "seeds", value_parser = clap::value_parser!(u32).range(1..))]
    failovers: Option<u32>,
    /// Instead of the steps, back up and restore PostgreSQL and SQLite under load this many times in each storage class
    #[arg(long, value_name = "N", conflicts_with_all = ["steps", "minutes", "only", "no_faults", "previous"])]
    #[arg(conflicts_with_all = ["failovers", "faults", "nat"], requires = "seeds")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    backups: Option<u32>,
    /// Instead of the steps, kill a member or a machine this many times, and compare each kill with its prediction
    #[arg(long, value_name = "N", conflicts_with_all = ["steps", "minutes", "only", "no_faults", "previous"])]
    #[arg(conflicts_with_all = ["failovers", "backups", "faults", "nat", "capture"], requires = "seeds")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    kills: Option<u32>,
    /// Instead of the steps, run `engenho reboot --all` this many times, under requests and pgbench
    #[arg(long, value_name = "N", conflicts_with_all = ["steps", "minutes", "only", "no_faults", "previous"])]
    #[arg(conflicts_with_all = ["failovers", "backups", "kills", "faults", "nat", "capture"], requires = "seeds")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    reboots: Option<u32>,
    /// Instead of the steps, make and restore recovery points this many times under kills, then lose all machines
    #[arg(long, value_name = "N", conflicts_with_all = ["steps", "minutes", "only", "no_faults", "previous"])]
    #[arg(conflicts_with_all = ["failovers", "backups", "kills", "reboots", "faults", "nat", "capture"])]
    #[arg(requires = "seeds", value_parser = clap::value_parser!(u32).range(1..))]
    restores: Option<u32>,
    /// With --backups, the largest changing file to try on local-path. The disk of --out needs room for three
    #[arg(long, value_name = "MIB", default_value_t = 16384)]
    hot_mib_max: u64,
    #[command(flatten)]
    programs: HostPrograms,
    /// Number of seeds to run at once
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// engenho binary to test [default: build with the `dev` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Binary of the previous release, for rollbacks [default: a rollback only restarts the member]
    #[arg(long, value_name = "FILE")]
    previous: Option<PathBuf>,
    /// Directory for the logs of failed seeds [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Run the first seed in this process, which is already in its own namespaces
    #[arg(long, hide = true, requires_all = ["binary", "out"])]
    inside: bool,
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text:?} is not a seed"));
    let range = match text.split_once("..") {
        Some((first, end)) => number(first)?..number(end)?,
        None => number(text)?..number(text)?.saturating_add(1),
    };
    match range.is_empty() {
        true => Err(format!("{text} has no seeds")),
        false => Ok(range),
    }
}

/// Runs all seeds, and fails if one of them did.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    if let (true, Some(binary), Some(out)) = (args.inside, &args.binary, &args.out) {
        return run_inside(args, binary, out);
    }
    sandbox::require()?;
    if let Some(reason) = volumes::missing() {
        bail!("cannot create machines here: {reason}");
    }
    if args.failovers.or(args.backups).or(args.reboots).is_some() {
        args.programs.find()?;
    }
    let binary = xtask::binary::given_or_built(args.binary.as_deref(), "dev")?;
    let out = match &args.out {
        Some(out) => std::path::absolute(out)?,
        None => tempfile::Builder::new().prefix("engenho-chaos-").tempdir()?.keep(),
    };
    std::fs::create_dir_all(&out)?;
    let cache = tempfile::tempdir_in(&out)?;
    let server = images::test_server(cache.path())?;
    let (waiting, failed) = (Mutex::new(args.seeds.clone()), Mutex::new(Vec::new()));
    let work = || {
        while let Some(seed) = waiting.lock().ok().and_then(|mut seeds| seeds.next()) {
            if let Err(error) = run_child(args, seed, &binary, &server, &out) {
                println!("seed {seed}: FAILED\n{error:#}");
                failed.lock().into_iter().for_each(|mut failed| failed.push(seed));
            }
        }
    };
    std::thread::scope(|scope| (0..args.jobs).for_each(|_| drop(scope.spawn(work))));
    cache.close()?;
    let (failed, count) = (failed.into_inner()?, args.seeds.end - args.seeds.start);
    ensure!(
        failed.is_empty(),
        "{} of {count} seeds failed: {failed:?}",
        failed.len()
    );
    // Other files may be there.
    let _ = std::fs::remove_dir(&out);
    println!("{count} seeds are clean");
    Ok(())
}

/// Returns the flags that repeat a seed.
fn replay_flags(args: &Args, seed: u64, binary: &Path) -> anyhow::Result<Vec<String>> {
    let mut flags = vec![format!("--seeds={seed}"), format!("--binary={}", binary.display())];
    if let Some(count) = args.kills {
        flags.push(format!("--kills={count}"));
        return Ok(flags);
    }
    if let Some(count) = args.restores {
        flags.push(format!("--restores={count}"));
        return Ok(flags);
    }
    if args.failovers.or(args.backups).or(args.reboots).is_some() {
        let programs = args.programs.find()?;
        flags.extend(args.reboots.map(|count| format!("--reboots={count}")));
        flags.extend(args.failovers.map(|count| format!("--failovers={count}")));
        if let Some(count) = args.backups {
            flags.push(format!("--backups={count}"));
            flags.push(format!("--hot-mib-max={}", args.hot_mib_max));
        }
        flags.push(format!("--fio={}", programs.fio.display()));
        flags.push(format!("--postgres={}", programs.postgres.display()));
        return Ok(flags);
    }
    flags.push(match args.minutes {
        Some(minutes) => format!("--minutes={minutes}"),
        None => format!("--steps={}", args.steps),
    });
    flags.extend(args.only.iter().map(|action| format!("--only={action}")));
    flags.extend(args.faults.iter().map(|fault| format!("--faults={fault}")));
    flags.extend(args.no_faults.then(|| "--no-faults".to_owned()));
    flags.extend(args.capture.then(|| "--capture".to_owned()));
    flags.extend(args.nat.then(|| "--nat".to_owned()));
    if let Some(previous) = &args.previous {
        flags.push(format!("--previous={}", existing(previous)?.display()));
    }
    Ok(flags)
}

/// Runs one seed in new namespaces. Its directory is kept only if it fails.
fn run_child(args: &Args, seed: u64, binary: &Path, server: &Path, out: &Path) -> anyhow::Result<()> {
    let (started, flags) = (Instant::now(), replay_flags(args, seed, binary)?);
    let root = tempfile::Builder::new().prefix(&format!("{seed}-")).tempdir_in(out)?;
    let printed = match sandbox::run(&[&["chaos".to_owned()], &flags[..]].concat(), root.path(), server) {
        Ok(printed) => printed,
        Err(error) => bail!(
            "{error:#}\nlogs: {}\nreplay: cargo xtask chaos {}",
            root.keep().display(),
            flags.join(" ")
        ),
    };
    let summary = printed.lines().last().unwrap_or_default();
    println!("seed {seed}: clean after {} s; {summary}", started.elapsed().as_secs());
    Ok(())
}

fn run_inside(args: &Args, binary: &Path, root: &Path) -> anyhow::Result<()> {
    let mut plan = Plan::new(args.seeds.start, &args.only, !args.no_faults);
    plan.only_faults.clone_from(&args.faults);
    if args.failovers.or(args.backups).is_some() {
        plan.layout.machines = 3;
        plan.layout.provider_at = 0;
    }
    if args.kills.is_some() {
        plan.layout = Layout::for_kills(args.seeds.start);
    }
    if args.reboots.is_some() {
        plan.layout = Layout::with_pool(3, Class::Control);
    }
    if args.restores.is_some() {
        plan.layout = Layout::with_pool(4, Class::Control);
    }
    if args.nat {
        plan.layout = plan.layout.behind_nat();
    }
    println!("{}", plan.layout);
    let testbed = match args.nat {
        true => NetnsTestbed::with_uplinks(&Uplink::TWO_HOMES, root)?,
        false => NetnsTestbed::new(plan.layout.machines, root)?,
    };
    let outside = testbed.outside().clone();
    outside.block_on(async move || {
        let mut world = World::new(testbed, plan.layout, root, binary, args.previous.as_deref())?;
        let played = sandbox::until_orphaned(Box::pin(play(args, &mut plan, &mut world))).await;
        if played.is_err() {
            world.save_state().await;
        }
        played.and(world.remove())
    })
}

async fn play(args: &Args, plan: &mut Plan, world: &mut World) -> anyhow::Result<()> {
    if let Some(count) = args.failovers {
        return Box::pin(failovers::play(world, &args.programs.find()?, args.seeds.start, count)).await;
    }
    if let Some(count) = args.backups {
        return Box::pin(databases::play(world, &args.programs.find()?, count, args.hot_mib_max)).await;
    }
    if let Some(count) = args.kills {
        return Box::pin(kills::play(world, args.seeds.start, count)).await;
    }
    if let Some(count) = args.reboots {
        return Box::pin(reboots::play(world, &args.programs.find()?, count)).await;
    }
    if let Some(count) = args.restores {
        return Box::pin(restores::play(world, args.seeds.start, count)).await;
    }
    if args.capture {
        world.install_previous()?;
    }
    world.start().await.context("failed to set up the cluster")?;
    let mut search = None;
    if args.capture {
        let begun = Box::pin(marker::Search::begin(world)).await?;
        begun.check(world).await.context("before the first step")?;
        search = Some(begun);
    }
    checks::all(world).await.context("before the first step")?;
    let (baseline, started) = (resources::Usage::of(world)?, Instant::now());
    let mut done = 0;
    while match args.minutes {
        Some(minutes) => started.elapsed() < Duration::from_secs(minutes * 60),
        None => done < args.steps,
    } {
        let step = plan.next_step();
        done += 1;
        println!("[{:4} s] step {done}: {step}", started.elapsed().as_secs());
        Box::pin(step::run(world, &step)).await?;
        checks::all(world).await?;
        if let Some(search) = &search {
            search.check(world).await?;
        }
    }
    backups::are_recent(world, false).await.context("after the last step")?;
    resources::return_to(world, &baseline).await?;
    if let Some(search) = search {
        search.end(world).await?;
    }
    println!("{done} steps, {}, {}", world.kills.get(), world.acknowledged());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::seeds;

    #[test]
    fn seeds_are_a_range_or_a_number() {
        assert_eq!(seeds("3..7"), Ok(3..7));
        assert_eq!(seeds("12"), Ok(12..13));
        assert!(seeds("7..7").is_err() && seeds("a..3").is_err());
    }
}
