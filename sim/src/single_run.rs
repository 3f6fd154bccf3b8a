//! Single full-member run in this process. Permanently replaces the process's randomness and clocks with simulated
//! ones.

use std::collections::BTreeMap;

use anyhow::{Context, anyhow};
use rand::SeedableRng;
use serde::{Deserialize, Serialize};
use sim_check::timeline;
use sim_plan::plan::Plan;

use crate::clock::Stopwatch;
use crate::world;

/// Stack size of the simulation thread. Nested futures are large in debug builds.
const STACK_BYTES: usize = 256 << 20;

/// Result of one run, as reported to the driver.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub seed: u64,
    pub scenario: String,
    /// Violated invariants, as (name, counterexample).
    pub broken: Vec<(String, String)>,
    pub faults: BTreeMap<String, u64>,
    pub healed_ms: Option<u64>,
    pub simulated_ms: u64,
    pub real_s: f64,
    pub ops: u64,
    pub acknowledged: u64,
    pub applied: u64,
    pub trace_hash: String,
    /// Human-readable timeline of roles and faults around the first violation.
    pub timeline: String,
}

/// Runs a plan and returns its summary and trace. Call at most once per process.
pub(crate) fn run_plan(plan: Plan) -> anyhow::Result<(Summary, String)> {
    let started = Stopwatch::start();
    let memory = std::path::Path::new("/dev/shm");
    let root = if memory.is_dir() {
        tempfile::Builder::new().prefix("sim-").tempdir_in(memory)
    } else {
        tempfile::tempdir()
    }
    .context("failed to create a temporary directory for member keys")?;
    let dir = root.path().to_path_buf();
    let seed = plan.seed;
    let scenario = plan.name.clone();
    // Use a new thread, so that thread-local state seeded from real randomness does not affect the run.
    let thread = std::thread::Builder::new()
        .name("simulation".into())
        .stack_size(STACK_BYTES)
        .spawn(move || {
            mad_turmoil::rand::set_rng(rand::rngs::StdRng::seed_from_u64(plan.seed));
            let _clocks = mad_turmoil::time::SimClocksGuard::init();
            world::run(&plan, &dir)
        })?;
    let outcome = thread
        .join()
        .map_err(|panic| {
            let text = panic
                .downcast_ref::<String>()
                .map(String::as_str)
                .or_else(|| panic.downcast_ref::<&str>().copied())
                .unwrap_or("no message");
            anyhow!("simulation panicked: {text}")
        })?
        .with_context(|| format!("seed {seed} of {scenario}"))?;
    let timeline = outcome
        .broken
        .first()
        .map(|broken| timeline(&outcome.record, broken.at.unwrap_or(outcome.record.ended)))
        .unwrap_or_default();
    let summary = Summary {
        seed,
        scenario,
        broken: outcome
            .broken
            .iter()
            .map(|broken| (broken.invariant.to_owned(), broken.message.clone()))
            .collect(),
        faults: outcome
            .faults
            .iter()
            .map(|(kind, count)| ((*kind).to_owned(), *count))
            .collect(),
        healed_ms: outcome.healed_ms,
        simulated_ms: outcome.simulated_ms,
        real_s: started.elapsed_s(),
        ops: outcome.record.ops.len() as u64,
        acknowledged: outcome
            .record
            .ops
            .iter()
            .filter(|op| matches!(op.outcome, sim_check::record::Outcome::Written { .. }))
            .count() as u64,
        applied: outcome.record.applied.len() as u64,
        trace_hash: blake3::hash(outcome.trace.as_bytes()).to_hex().to_string(),
        timeline,
    };
    Ok((summary, outcome.trace))
}
