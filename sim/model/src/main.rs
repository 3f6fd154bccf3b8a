//! Command line of the model checks.

use std::process::{Command, ExitCode};

use clap::Parser;
use sim_model::{Bounds, Bug, Report, SUITES, Suite};

/// Check every state of small clusters
#[derive(Parser)]
struct Arguments {
    /// Use the bounds that take seconds
    #[arg(long)]
    small: bool,
    /// Check only this suite
    #[arg(long, value_name = "NAME")]
    suite: Option<String>,
    /// Require that each planted bug is found
    #[arg(long, conflicts_with = "bug")]
    mutations: bool,
    /// Require that this planted bug is found, and print its trace
    #[arg(long, value_name = "NAME")]
    bug: Option<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if (arguments.mutations || arguments.bug.is_some()) && !cfg!(feature = "mutations") {
        eprintln!("the planted bugs are not compiled in: build with --features mutations");
        return ExitCode::FAILURE;
    }
    let bounds = if arguments.small { Bounds::Small } else { Bounds::Full };
    let is_wanted = |suite: &&Suite| arguments.suite.as_ref().is_none_or(|name| name == suite.name);
    let mut results = Vec::new();
    for suite in SUITES.iter().filter(is_wanted) {
        if arguments.mutations {
            results.extend(suite.bugs.iter().map(|bug| find_in_child(suite, bounds, bug)));
        } else if let Some(name) = &arguments.bug {
            let bug = suite.bugs.iter().find(|bug| bug.name == name);
            results.extend(bug.map(|bug| find(suite, bounds, bug)));
        } else {
            for report in (suite.check)(bounds, None) {
                print(suite, &report);
                results.push(report.violations.is_empty());
            }
        }
    }
    if results.is_empty() {
        eprintln!("no suite or bug has that name");
    }
    match !results.is_empty() && results.iter().all(|is_ok| *is_ok) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

/// Returns whether the bug violates its property.
fn find(suite: &Suite, bounds: Bounds, bug: &Bug) -> bool {
    let reports = (suite.check)(bounds, Some(bug.name));
    let failed = Vec::from_iter(reports.iter().filter(|report| !report.violations.is_empty()));
    failed.iter().for_each(|report| print(suite, report));
    let mut violations = failed.iter().flat_map(|report| &report.violations);
    let is_found = violations.any(|violation| violation.property == bug.caught_by);
    let verdict = if is_found { "caught" } else { "NOT CAUGHT" };
    println!("{}: {verdict} by \"{}\"", bug.name, bug.caught_by);
    is_found
}

/// A process can enable only one of the bugs of `sim_mutation`.
fn find_in_child(suite: &Suite, bounds: Bounds, bug: &Bug) -> bool {
    let output = std::env::current_exe().and_then(|program| {
        Command::new(program)
            .args(["--suite", suite.name, "--bug", bug.name])
            .args((bounds == Bounds::Small).then_some("--small"))
            .output()
    });
    match output {
        Ok(output) if output.status.success() => {
            let text = String::from_utf8_lossy(&output.stdout);
            println!("{}", text.lines().last().unwrap_or_default());
            return true;
        }
        Ok(output) => print!("{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat())),
        Err(error) => eprintln!("failed to start the check of {}: {error}", bug.name),
    }
    false
}

fn print(suite: &Suite, report: &Report) {
    let verdict = if report.violations.is_empty() { "ok" } else { "FAILED" };
    println!(
        "{verdict}: {}: {}: {} states, depth {}",
        suite.name, report.case, report.states, report.depth
    );
    for violation in &report.violations {
        println!("  violated: {}", violation.property);
        violation.trace.iter().for_each(|action| println!("    {action}"));
    }
}
