//! Command line of the volume simulation.

use std::ops::Range;
use std::process::ExitCode;

use clap::Parser;
use sim_volumes::{Counts, run};

/// Simulate volume replication under faults
#[derive(Parser)]
struct Arguments {
    /// Number of seeds to run
    #[arg(long, default_value_t = 2000)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Run only this seed, and print its trace
    #[arg(long, conflicts_with_all = ["seeds", "from"])]
    seed: Option<u64>,
    /// Check that every injected bug is caught within the seeds
    #[cfg(feature = "mutations")]
    #[arg(long, conflicts_with = "seed")]
    mutations: bool,
    /// Inject only this bug
    #[cfg(feature = "mutations")]
    #[arg(long, requires = "mutations", value_parser = clap::builder::PossibleValuesParser::new(sim_volumes::mutations::names()))]
    only: Option<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let (first, count) = arguments
        .seed
        .map_or((arguments.from, arguments.seeds), |seed| (seed, 1));
    let seeds = first..first.saturating_add(count);
    #[cfg(feature = "mutations")]
    if arguments.mutations {
        return ExitCode::from(u8::from(!sim_volumes::mutations::catch_all(
            seeds,
            arguments.only.as_deref(),
        )));
    }
    run_all(seeds, arguments.seed.is_some())
}

fn run_all(seeds: Range<u64>, tracing: bool) -> ExitCode {
    let (mut total, mut clean, mut failed) = (Counts::new(), 0, 0);
    for seed in seeds {
        match run(seed, tracing) {
            Ok(counts) => {
                clean += 1;
                counts
                    .into_iter()
                    .for_each(|(name, count)| *total.entry(name).or_default() += count);
            }
            Err(violation) => {
                failed += 1;
                println!("--seed {seed}: {:?}: {}", violation.invariant, violation.detail);
            }
        }
    }
    total.iter().for_each(|(name, count)| println!("{count:>10} {name}"));
    println!("{clean} seeds clean, {failed} failed");
    ExitCode::from(u8::from(failed > 0))
}
