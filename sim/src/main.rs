//! `sim`: deterministic simulation testing. Runs seeded fault plans and checks invariants.

mod clock;
mod core_tier;
mod driver;
#[cfg(feature = "mutations")]
mod mutations;
mod single_run;
mod watchdog;
mod world;

use std::ops::Range;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Parser;
use sim_plan::plan::Plan;

use crate::core_tier::CoreRun;
use crate::driver::Case;

/// Run deterministic fault simulations of complete members, or of the pure core with --core
#[derive(Parser)]
#[command(
    after_help = "Examples:\n  sim --seeds 0..300                     Run the regression corpus, then 300 random plans\n  sim --seed 17 --trace                  Run one seed and print its trace\n  sim --scenario two-partitions          Run one scenario\n  sim --scenarios                        Run all scenarios\n  sim --check-replay --seeds 0..2        Check that runs are deterministic\n  sim --soak 30m --first 100000          Run random plans for 30 minutes\n  sim --mutations                        Check that every injected bug is caught\n  sim --core --seeds 0..10000            Simulate only the pure core"
)]
struct Args {
    /// Range of seeds to run, as FIRST..END [default: 0..100; with --scenarios 0..3]
    #[arg(long, value_parser = range)]
    seeds: Option<Range<u64>>,
    /// Run only this seed
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Run this scenario instead of a random plan, with the seed of --seed
    #[arg(long, conflicts_with = "seeds")]
    scenario: Option<String>,
    /// Run all scenarios
    #[arg(long, conflicts_with = "scenario")]
    scenarios: bool,
    /// With --scenarios, run only these, separated by commas, and name the others
    #[arg(long, requires = "scenarios", value_delimiter = ',')]
    only: Vec<String>,
    /// List the scenarios
    #[arg(long)]
    list: bool,
    /// Print the event trace
    #[arg(long)]
    trace: bool,
    /// Print the fault plan
    #[arg(long)]
    plan: bool,
    /// Print member logs that match this filter, such as `info` or `revoada=debug`
    #[arg(long)]
    log: Option<String>,
    /// Run each seed twice and require byte-identical traces
    #[arg(long)]
    check_replay: bool,
    /// Run random plans for this duration, such as 90s, 30m or 2h
    #[arg(long, value_parser = duration_s)]
    soak: Option<f64>,
    /// First seed of a soak run
    #[arg(long, default_value_t = 1_000_000)]
    first: u64,
    /// Continue after a failure
    #[arg(long)]
    keep_going: bool,
    /// Number of parallel runs
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Simulate only the pure core instead of complete members
    #[arg(long)]
    core: bool,
    /// Cluster size with --core, as MIN..MAX inclusive [default: chosen by the seed, up to 200]
    #[arg(long, value_parser = range)]
    members: Option<Range<u64>>,
    /// Check that every mutation (injected bug) violates one of its expected invariants
    #[arg(long)]
    mutations: bool,
    /// Enable this mutation
    #[arg(long, hide = true)]
    mutation: Option<String>,
    /// Print a one-line JSON summary for the parent process
    #[arg(long, hide = true)]
    summary: bool,
}

/// Regression corpus: seeds that once failed, which run first.
const CORPUS: &str = include_str!("../corpus.txt");

fn range(text: &str) -> anyhow::Result<Range<u64>> {
    let (low, high) = text.split_once("..").context("expected FIRST..END")?;
    let range = low.parse()?..high.parse()?;
    ensure!(range.start <= range.end, "the range ends before it starts");
    Ok(range)
}

fn duration_s(text: &str) -> anyhow::Result<f64> {
    let unit = text.chars().last().context("expected a duration such as 30m")?;
    let factor = match unit {
        's' => 1.0,
        'm' => 60.0,
        'h' => 3600.0,
        _ => anyhow::bail!("expected a duration such as 90s, 30m or 2h"),
    };
    Ok(text[..text.len() - 1].parse::<f64>()? * factor)
}

fn plan_of(case: &Case) -> anyhow::Result<Plan> {
    match &case.scenario {
        None => Ok(sim_plan::random(case.seed)),
        Some(name) => Ok((scenario(name)?.plan)(case.seed)),
    }
}

fn scenario(name: &str) -> anyhow::Result<&'static sim_plan::Scenario> {
    sim_plan::scenario(name).with_context(|| format!("unknown scenario {name:?}; see `sim --list`"))
}

/// Returns the names in `only`, or all if it is empty. Prints those that are left out.
fn select_scenarios(only: &[String]) -> anyhow::Result<Vec<&'static str>> {
    only.iter().try_for_each(|name| scenario(name).map(drop))?;
    let names = sim_plan::scenarios().iter().map(|scenario| scenario.name);
    let (selected, others): (Vec<_>, Vec<_>) =
        names.partition(|name| only.is_empty() || only.iter().any(|it| it == name));
    if !others.is_empty() {
        println!(
            "running {} scenarios; only a run without --only has the other {}: {}",
            selected.len(),
            others.len(),
            others.join(", ")
        );
    }
    Ok(selected)
}

/// Parses the corpus. Each line is `SEED` or `SEED SCENARIO`, optionally followed by a `#` comment.
fn corpus() -> anyhow::Result<Vec<Case>> {
    let mut cases = Vec::new();
    for line in CORPUS.lines() {
        let line = line.split('#').next().unwrap_or_default().trim();
        let mut words = line.split_whitespace();
        let Some(seed) = words.next() else { continue };
        cases.push(Case {
            seed: seed
                .parse()
                .with_context(|| format!("invalid seed in corpus.txt: {line:?}"))?,
            scenario: words.next().map(str::to_owned),
            mutation: None,
        });
    }
    Ok(cases)
}

/// Stubs for builds without the `mutations` feature.
#[cfg(not(feature = "mutations"))]
mod mutations {
    use std::process::ExitCode;

    const HOW: &str = "built without the mutations feature; use `cargo run -p sim --features mutations -- --mutations`";

    pub(crate) fn switch_on(_: &str) -> anyhow::Result<()> {
        anyhow::bail!(HOW)
    }

    pub(crate) fn find_all(_: usize, _: Option<&str>) -> anyhow::Result<ExitCode> {
        anyhow::bail!(HOW)
    }
}

/// Runs one case in this process.
fn run_in_process(args: &Args, case: &Case) -> anyhow::Result<ExitCode> {
    if let Some(filter) = &args.log {
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(std::io::stderr)
            .with_ansi(false)
            .init();
    }
    if let Some(mutation) = &case.mutation {
        mutations::switch_on(mutation)?;
    }
    let plan = plan_of(case)?;
    if args.plan {
        println!("{plan}");
    }
    let (summary, trace) = single_run::run_plan(plan)?;
    if args.summary {
        println!("{}", serde_json::to_string(&summary)?);
        return Ok(ExitCode::SUCCESS);
    }
    if args.trace {
        print!("{trace}");
    }
    println!(
        "seed {} {}: {} calls ({} writes acknowledged), {} entries applied, {:.1} s simulated in {:.1} s, healed after {} ms, trace {}",
        summary.seed,
        summary.scenario,
        summary.ops,
        summary.acknowledged,
        summary.applied,
        summary.simulated_ms as f64 / 1000.0,
        summary.real_s,
        summary.healed_ms.map_or("-".into(), |ms| ms.to_string()),
        &summary.trace_hash[..16]
    );
    if summary.broken.is_empty() {
        return Ok(ExitCode::SUCCESS);
    }
    println!("{}", driver::failure(case, &summary));
    Ok(ExitCode::FAILURE)
}

fn check_replay(cases: impl Iterator<Item = Case>) -> anyhow::Result<ExitCode> {
    for case in cases {
        let (first, second) = std::thread::scope(|scope| {
            let other = scope.spawn(|| driver::run_case(&case));
            (driver::run_case(&case), other.join())
        });
        let (first, second) = (first?, second.map_err(|_| anyhow::anyhow!("a run panicked"))??);
        ensure!(
            first.trace_hash == second.trace_hash,
            "two runs produced different traces: {}",
            case.replay()
        );
        println!("deterministic: {} (trace {})", case.replay(), &first.trace_hash[..16]);
    }
    Ok(ExitCode::SUCCESS)
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<ExitCode> {
    let args = Args::parse();
    if args.list {
        for scenario in sim_plan::scenarios() {
            println!("{:32} {} [{}]", scenario.name, scenario.description, scenario.issues);
        }
        return Ok(ExitCode::SUCCESS);
    }
    let seeds = match (args.seed, &args.seeds) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(seeds)) => seeds.clone(),
        (None, None) if args.scenarios => 0..3,
        (None, None) => 0..100,
    };
    if args.core {
        return core_tier::run_all(&CoreRun {
            seeds,
            members: args.members.clone(),
            trace: args.trace,
            check_replay: args.check_replay,
            jobs: args.jobs,
        });
    }
    let random = |seeds: Range<u64>| {
        seeds.map(|seed| Case {
            seed,
            scenario: None,
            mutation: None,
        })
    };
    if args.mutations {
        return mutations::find_all(args.jobs, args.mutation.as_deref());
    }
    if args.seed.is_some() || args.scenario.is_some() {
        let case = Case {
            seed: args.seed.unwrap_or(0),
            scenario: args.scenario.clone(),
            mutation: args.mutation.clone(),
        };
        if args.check_replay {
            return check_replay(std::iter::once(case));
        }
        return run_in_process(&args, &case);
    }
    if args.check_replay {
        return check_replay(random(seeds));
    }
    if args.scenarios {
        let cases = select_scenarios(&args.only)?.into_iter().flat_map(|name| {
            seeds.clone().map(move |seed| Case {
                seed,
                scenario: Some(name.to_owned()),
                mutation: None,
            })
        });
        return driver::run_all(cases, args.jobs, None, args.keep_going);
    }
    let seeds = if args.soak.is_some() {
        args.first..u64::MAX
    } else {
        seeds
    };
    let cases = corpus()?.into_iter().chain(random(seeds));
    driver::run_all(cases, args.jobs, args.soak, args.keep_going)
}
