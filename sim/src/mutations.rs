//! Mutation testing. Each entry of [`sim_mutation::MUTATIONS`] must violate one of its expected invariants, in a run
//! that satisfies this invariant without the mutation.

use std::process::ExitCode;
use std::sync::Mutex;

use anyhow::{Context, ensure};
use sim_mutation::{MUTATIONS, Mutation};

use crate::clock::Stopwatch;
use crate::driver::{self, Case};

/// Number of random plans to try after a mutation's own cases.
const RUNS_MAX: u64 = 60;

/// Pseudo-invariant in `caught_by` for a run that did not complete.
const RUN: &str = "run";

/// Result of testing one mutation.
struct MutationResult {
    /// The violated invariant and the case that violated it.
    caught: Option<(String, Case)>,
    runs: u64,
    /// Other violated invariants, with their counts.
    others: Vec<(String, u64)>,
    seconds: f64,
}

/// Enables a mutation in this process.
pub fn switch_on(name: &str) -> anyhow::Result<()> {
    ensure!(sim_mutation::set(name), "unknown mutation {name:?}");
    Ok(())
}

/// Tests all mutations, or only the one named in `only`.
pub fn find_all(jobs: usize, only: Option<&str>) -> anyhow::Result<ExitCode> {
    for mutation in MUTATIONS {
        for short in mutation.caught_by.iter().filter(|short| **short != RUN) {
            let named = sim_check::NAMES
                .iter()
                .chain([&sim_check::relays::NAME, &sim_check::founding::NAME])
                .chain(sim_check::health::NAMES)
                .filter(|name| name.starts_with(short))
                .count();
            ensure!(
                named == 1,
                "mutation {}: {short:?} matches {named} invariants, expected 1",
                mutation.name
            );
        }
    }
    let started = Stopwatch::start();
    let wanted: Vec<&Mutation> = MUTATIONS
        .iter()
        .filter(|mutation| only.is_none_or(|only| only == mutation.name))
        .collect();
    ensure!(!wanted.is_empty(), "unknown mutation");
    let queue = Mutex::new(wanted.iter().copied());
    let results = Mutex::new(Vec::new());
    let work = || -> anyhow::Result<()> {
        loop {
            let next = queue.lock().expect("worker threads do not panic").next();
            let Some(mutation) = next else { return Ok(()) };
            let found = find(mutation)?;
            println!("{}", format_result(mutation, &found));
            results
                .lock()
                .expect("worker threads do not panic")
                .push(found.caught.is_some());
        }
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs.clamp(1, 64)).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    let results = results.into_inner().expect("worker threads do not panic");
    let caught = results.iter().filter(|caught| **caught).count();
    println!(
        "{}: {caught} of {} mutations caught in {:.0} s",
        if caught == wanted.len() { "ok" } else { "FAILED" },
        wanted.len(),
        started.elapsed_s()
    );
    Ok(if caught == wanted.len() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Returns a mutation's own cases, followed by random plans.
fn cases(mutation: &Mutation) -> impl Iterator<Item = Case> {
    let own = mutation.cases.iter().map(|(scenario, seed)| Case {
        seed: *seed,
        scenario: (!scenario.is_empty()).then(|| (*scenario).to_owned()),
        mutation: Some(mutation.name.to_owned()),
    });
    let random = (0..RUNS_MAX).map(|seed| Case {
        seed,
        scenario: None,
        mutation: Some(mutation.name.to_owned()),
    });
    own.chain(random)
}

fn find(mutation: &Mutation) -> anyhow::Result<MutationResult> {
    let started = Stopwatch::start();
    let mut found = MutationResult {
        caught: None,
        runs: 0,
        others: Vec::new(),
        seconds: 0.0,
    };
    for case in cases(mutation) {
        found.runs += 1;
        let broken = broken(&case);
        let names = |name: &String| mutation.caught_by.iter().any(|short| name.starts_with(short));
        if let Some(invariant) = broken.iter().find(|name| names(name)) {
            let sound = Case {
                mutation: None,
                ..case.clone()
            };
            let without = driver::run_case(&sound).context("control run without the mutation failed")?;
            if !without.broken.iter().any(|(name, _)| name == invariant) {
                found.caught = Some((invariant.clone(), case));
                break;
            }
        }
        for name in broken {
            match found.others.iter_mut().find(|(known, _)| *known == name) {
                Some((_, count)) => *count += 1,
                None => found.others.push((name, 1)),
            }
        }
    }
    found.seconds = started.elapsed_s();
    Ok(found)
}

/// Runs `case` and returns the names of the violated invariants.
fn broken(case: &Case) -> Vec<String> {
    match driver::run_case(case) {
        Ok(summary) => summary.broken.into_iter().map(|(name, _)| name).collect(),
        Err(error) => {
            let text = format!("{error:#}");
            let why = text
                .lines()
                .find(|line| line.contains("panicked at"))
                .unwrap_or_default();
            vec![format!("{RUN}: did not complete {why}")]
        }
    }
}

fn format_result(mutation: &Mutation, found: &MutationResult) -> String {
    let head = match &found.caught {
        Some((invariant, case)) => format!(
            "{:20} {invariant}; {} {} in {:.0} s\n    {}",
            mutation.name,
            found.runs,
            if found.runs == 1 { "run" } else { "runs" },
            found.seconds,
            case.replay()
        ),
        None => format!(
            "{:20} NOT CAUGHT in {} runs, {:.0} s: {}",
            mutation.name, found.runs, found.seconds, mutation.description
        ),
    };
    let others = found
        .others
        .iter()
        .map(|(name, count)| format!("\n    also violated: {name} ({count})"));
    others.fold(head, |text, other| text + &other)
}
