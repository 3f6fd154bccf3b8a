//! Tests of the `sim` command line. All simulation results depend on the determinism that the first test checks.

use std::process::{Command, Output};

fn sim(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_sim")).args(args).output().unwrap()
}

fn text(output: &Output) -> String {
    format!(
        "{}\n{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

#[test]
fn same_seed_produces_identical_trace() {
    let trace = |args: &[&str]| {
        let output = sim(args);
        let all = String::from_utf8_lossy(&output.stdout);
        // Skip the summary line, which contains the real duration.
        let lines = Vec::from_iter(all.lines().filter(|line| !line.starts_with("seed ")));
        assert!(lines.len() > 300, "{}", text(&output));
        lines.join("\n")
    };
    let cases = [
        ["--seed", "4", "--trace"].as_slice(),
        &["--scenario", "power-cut-everywhere", "--seed", "1", "--trace"],
    ];
    let [random, scenario] = cases.map(|args| {
        let first = trace(args);
        assert!(first == trace(args), "{args:?} gives two different traces");
        first
    });
    assert!(random != scenario, "two plans give the same trace");
}

#[test]
fn scenario_without_faults_passes() {
    let output = sim(&["--scenario", "fair-weather", "--seed", "3"]);
    assert!(output.status.success(), "{}", text(&output));
    assert!(text(&output).contains("healed after"), "{}", text(&output));
}

#[test]
fn core_simulation_passes_and_is_deterministic() {
    let output = sim(&["--core", "--seeds", "0..20", "--check-replay"]);
    assert!(output.status.success(), "{}", text(&output));
}

#[test]
fn unknown_scenario_is_reported() {
    let output = sim(&["--scenario", "no-such-thing"]);
    assert!(!output.status.success());
    assert!(
        text(&output).contains("unknown scenario \"no-such-thing\"; see `sim --list`"),
        "{}",
        text(&output)
    );
    let output = sim(&["--scenarios", "--only", "fair-weather,no-such-thing"]);
    assert!(!output.status.success() && text(&output).contains("unknown scenario"));
    assert!(text(&sim(&["--list"])).contains("two-partitions"));
}
