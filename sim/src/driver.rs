//! Parallel driver for full-member runs. Each run gets its own process.

use std::collections::BTreeMap;
use std::process::{Command, ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};

use crate::clock::Stopwatch;
use crate::single_run::Summary;
use crate::watchdog::{RUN_S_MAX, kill_if_stalled};

/// One run: a seed of a random plan or of a scenario.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Case {
    /// Seed.
    pub seed: u64,
    /// Scenario name, or `None` for a random plan.
    pub scenario: Option<String>,
    /// Mutation to enable.
    pub mutation: Option<String>,
}

impl Case {
    /// Returns the command that reproduces this case.
    pub(crate) fn replay(&self) -> String {
        let mut command = format!("cargo run -p sim -- --seed {}", self.seed);
        if let Some(scenario) = &self.scenario {
            command += &format!(" --scenario {scenario}");
        }
        if let Some(mutation) = &self.mutation {
            command = command.replace("-p sim", "-p sim --features mutations");
            command += &format!(" --mutation {mutation}");
        }
        command + " --trace"
    }
}

/// Runs a case in a child process.
pub(crate) fn run_case(case: &Case) -> anyhow::Result<Summary> {
    let program = std::env::current_exe().context("failed to locate the sim executable")?;
    let mut command = Command::new(program);
    command.args(["--seed", &case.seed.to_string(), "--summary"]);
    if let Some(scenario) = &case.scenario {
        command.args(["--scenario", scenario]);
    }
    if let Some(mutation) = &case.mutation {
        command.args(["--mutation", mutation]);
    }
    let child = command
        .env("RUST_LIB_BACKTRACE", "0")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("failed to spawn the simulation process")?;
    let pid = rustix::process::Pid::from_child(&child);
    let ended = AtomicBool::new(false);
    let (output, is_stalled) = std::thread::scope(|scope| {
        let watchdog = scope.spawn(|| kill_if_stalled(pid, &ended));
        let output = child.wait_with_output();
        ended.store(true, Ordering::Release);
        (output, watchdog.join().expect("the watchdog does not panic"))
    });
    let output = output.context("failed to wait for the simulation process")?;
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().rev().find(|line| line.starts_with('{'));
    let errors = String::from_utf8_lossy(&output.stderr);
    match line.map(serde_json::from_str) {
        // A panic ends only its own task, and the run continues. Only runs with a mutation may panic.
        Some(Ok(summary)) if case.mutation.is_some() || !errors.contains("panicked at") => Ok(summary),
        _ => {
            let last: Vec<&str> = errors.lines().rev().take(20).collect();
            let last: Vec<&str> = last.into_iter().rev().collect();
            let cause = match is_stalled {
                true => format!("killed, because it did not end within {RUN_S_MAX} s"),
                false => output.status.to_string(),
            };
            anyhow::bail!("{}: {cause}\n{}", case.replay(), last.join("\n"))
        }
    }
}

/// Statistics summed over all runs.
#[derive(Default)]
struct Totals {
    runs: u64,
    ops: u64,
    acknowledged: u64,
    applied: u64,
    simulated_ms: u64,
    healed_ms_max: u64,
    faults: BTreeMap<String, u64>,
    failures: Vec<(Case, String)>,
}

/// Runs cases until none is left or the time is up. Returns success if no invariant was violated.
pub(crate) fn run_all(
    cases: impl Iterator<Item = Case> + Send,
    jobs: usize,
    seconds_max: Option<f64>,
    keep_going: bool,
) -> anyhow::Result<ExitCode> {
    let started = Stopwatch::start();
    let cases = Mutex::new(cases);
    let totals = Mutex::new(Totals::default());
    let stop = AtomicBool::new(false);
    let work = || {
        while !stop.load(Ordering::Relaxed) && seconds_max.is_none_or(|most| started.elapsed_s() < most) {
            let next = cases.lock().expect("worker threads do not panic").next();
            let Some(case) = next else { return };
            let result = run_case(&case);
            let mut totals = totals.lock().expect("worker threads do not panic");
            totals.runs += 1;
            match result {
                Ok(summary) => {
                    totals.ops += summary.ops;
                    totals.acknowledged += summary.acknowledged;
                    totals.applied += summary.applied;
                    totals.simulated_ms += summary.simulated_ms;
                    totals.healed_ms_max = totals.healed_ms_max.max(summary.healed_ms.unwrap_or(0));
                    for (kind, count) in &summary.faults {
                        *totals.faults.entry(kind.clone()).or_default() += count;
                    }
                    if !summary.broken.is_empty() {
                        println!("{}", failure(&case, &summary));
                        totals.failures.push((case, summary.broken[0].0.clone()));
                        stop.fetch_or(!keep_going, Ordering::Relaxed);
                    }
                }
                Err(error) => {
                    println!("FAILED {error:#}");
                    totals.failures.push((case, "run did not complete".into()));
                    stop.fetch_or(!keep_going, Ordering::Relaxed);
                }
            }
            if totals.runs.is_multiple_of(50) {
                println!(
                    "{} runs in {:.0} s, {} failures",
                    totals.runs,
                    started.elapsed_s(),
                    totals.failures.len()
                );
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..jobs.clamp(1, 64) {
            scope.spawn(work);
        }
    });
    let totals = totals.into_inner().expect("worker threads do not panic");
    ensure!(totals.runs > 0, "no cases to run");
    let faults: Vec<String> = totals
        .faults
        .iter()
        .map(|(kind, count)| format!("{kind} {count}"))
        .collect();
    println!(
        "{}: {} full-member runs, {} calls ({} writes acknowledged), {} entries applied, {:.1} h simulated in {:.0} s, healed within {:.1} s",
        if totals.failures.is_empty() { "ok" } else { "FAILED" },
        totals.runs,
        totals.ops,
        totals.acknowledged,
        totals.applied,
        totals.simulated_ms as f64 / 3_600_000.0,
        started.elapsed_s(),
        totals.healed_ms_max as f64 / 1000.0,
    );
    println!("faults: {}", faults.join(", "));
    for (case, invariant) in &totals.failures {
        println!("{invariant}: {}", case.replay());
    }
    Ok(if totals.failures.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Formats a failed run: its violations, timeline and replay command.
pub(crate) fn failure(case: &Case, summary: &Summary) -> String {
    let mut text = String::new();
    for (invariant, message) in &summary.broken {
        text += &format!("VIOLATED {invariant}: {message}\n");
    }
    text += &summary.timeline;
    text += &format!("\nreplay: {}", case.replay());
    text
}
