//! One run of a Go test program on a folder of envtest assets.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, waitpid};
use tokio::process::Command;
use xtask::binary::existing;

use super::{Assets, START_LIMIT};
use crate::conformance::report::{self, Spec};

/// Time for Ginkgo's cleanup and report after its own time limit.
const GRACE: Duration = Duration::from_secs(120);

/// Stands between envtest and an asset, and records each start. That shows that the suite used the assets, and finds
/// the servers that a crashed suite leaves behind: envtest starts them in process groups of their own.
const RECORDER: &str = r#"#!/bin/sh
[ "$1" = --help ] || echo $$ >>"$0.pids"
exec "${0%/*}/assets/${0##*/}" "$@"
"#;
const RECORDED: [(&str, &str); 2] = [
    ("kube-apiserver", "TEST_ASSET_KUBE_APISERVER"),
    ("etcd", "TEST_ASSET_ETCD"),
];

/// The error of a run that Ctrl-C ended.
#[derive(Debug)]
pub(crate) struct Interrupted;

impl std::fmt::Display for Interrupted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("interrupted")
    }
}

/// A program from `go test -c`.
pub(crate) struct Program {
    path: PathBuf,
    has_ginkgo: bool,
}

/// The results and the cost of a run.
pub(crate) struct Run {
    /// Ginkgo's specs and the top-level Go tests.
    pub results: Vec<Spec>,
    /// Number of Ginkgo's specs that passed.
    pub specs_passed: usize,
    pub elapsed: Duration,
    /// CPU time of the program and of the servers that it started.
    pub cpu: Duration,
}

impl Program {
    /// Reads the program's flags. Fails unless it is a Go test program.
    pub(crate) async fn inspect(path: &Path) -> anyhow::Result<Self> {
        let path = existing(path)?;
        let mut command = Command::new(&path);
        command.arg("-help").env_clear();
        let help = engenho_harness::run(command, START_LIMIT).await;
        let help = help.with_context(|| format!("failed to start {}", path.display()))?;
        let help = help.stdout + &help.stderr;
        let has_ginkgo = help.contains("-ginkgo.json-report");
        ensure!(
            has_ginkgo || help.contains("-test.v"),
            "{} is not a Go test program; build one with `go test -c`",
            path.display()
        );
        Ok(Self { path, has_ginkgo })
    }

    /// Runs all tests. Fails if the program started no API server, or ended without results.
    pub(crate) async fn run(&self, assets: &Assets, log: &Path, limit: Duration) -> anyhow::Result<Run> {
        let scratch = tempfile::tempdir()?;
        let home = scratch.path();
        let report = log.with_extension("json");
        // Truncate an old report, so that it is not read if this run writes none.
        fs::write(&report, "")?;
        let output = File::create(log)?;
        let mut command = Command::new(&self.path);
        // An inherited KUBECONFIG and USE_EXISTING_CLUSTER would point the suite at a real cluster.
        command
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", home)
            .env("TMPDIR", home)
            .env("KUBEBUILDER_ASSETS", &assets.dir)
            .env(
                "KUBEBUILDER_CONTROLPLANE_START_TIMEOUT",
                format!("{}s", START_LIMIT.as_secs()),
            )
            .current_dir(self.path.parent().context("the program has no directory")?)
            .arg("-test.v")
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        if self.has_ginkgo {
            command
                .args(["-ginkgo.no-color", "-ginkgo.seed=1"])
                .arg(format!("-ginkgo.timeout={}s", limit.as_secs()))
                .arg(format!("-ginkgo.json-report={}", report.display()));
        }
        std::os::unix::fs::symlink(&assets.dir, home.join("assets"))?;
        for (name, variable) in RECORDED {
            let recorder = home.join(name);
            fs::write(&recorder, RECORDER)?;
            fs::set_permissions(&recorder, fs::Permissions::from_mode(0o755))?;
            command.env(variable, recorder);
        }

        set_child_subreaper(Some(getpid()))?;
        let (began, cpu_before) = (Instant::now(), children_cpu_time()?);
        let mut child = command.spawn()?;
        let status = tokio::select! {
            status = tokio::time::timeout(limit + GRACE, child.wait()) => status.context("it did not end in time"),
            _ = tokio::signal::ctrl_c() => Err(anyhow::Error::msg(Interrupted)),
        };
        let elapsed = began.elapsed();
        if status.is_err() {
            child.kill().await?;
        }
        let [servers, _] = RECORDED.map(|(name, _)| kill_orphans(&home.join(name).with_extension("pids")));
        let status = status??;
        ensure!(servers > 0, "it started no API server");

        let cpu = children_cpu_time()? - cpu_before;
        let tests = go_tests(&String::from_utf8_lossy(&fs::read(log)?));
        let report = fs::read(&report)?;
        // A package may link Ginkgo and have no specs.
        let mut results = match report.is_empty() {
            true => Vec::new(),
            false => report::parse(&report).context("failed to parse Ginkgo's report")?,
        };
        let specs_passed = results.iter().filter(|it| it.is_test() && it.state == "passed").count();
        if !status.success() && !tests.iter().any(|it| it.state == "failed") {
            bail!("it ended with {status}, and reported no failed test");
        }
        results.extend(tests);
        Ok(Run {
            results,
            specs_passed,
            elapsed,
            cpu,
        })
    }
}

/// Returns the top-level tests in the output of `-test.v`.
fn go_tests(output: &str) -> Vec<Spec> {
    let test = |line: &str| {
        let (word, rest) = line.strip_prefix("--- ")?.split_once(": ")?;
        let state = match word {
            "PASS" => "passed",
            "FAIL" => "failed",
            "SKIP" => "skipped",
            _ => return None,
        };
        Some(Spec::test(rest.split_once(" (")?.0, state))
    };
    output.lines().filter_map(test).collect()
}

/// Kills the recorded processes that still run, and returns the number of recorded starts.
fn kill_orphans(record: &Path) -> usize {
    let pids = fs::read_to_string(record).unwrap_or_default();
    for pid in pids.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)) {
        // An orphan is now our child. Any other process with this id is not, and waitpid fails for it.
        if matches!(waitpid(Some(pid), WaitOptions::NOHANG), Ok(None)) && kill_process(pid, Signal::KILL).is_ok() {
            let _ = waitpid(Some(pid), WaitOptions::empty());
        }
    }
    pids.lines().count()
}

/// Returns the CPU time of all descendants that have ended: cutime and cstime, fields 16 and 17 of `stat`.
fn children_cpu_time() -> anyhow::Result<Duration> {
    let stat = fs::read_to_string("/proc/self/stat")?;
    let (_, from_field_3) = stat.rsplit_once(") ").context("/proc/self/stat has no command name")?;
    let fields = from_field_3.split(' ').skip(13).take(2);
    let ticks = fields.map(str::parse::<u64>).sum::<Result<u64, _>>()?;
    Ok(Duration::from_millis(
        ticks * 1000 / rustix::param::clock_ticks_per_second().max(1),
    ))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn top_level_go_tests_are_found_among_other_output(name in "Test[A-Za-z_]{0,12}", noise in "[^-\n][^\n]{0,40}") {
            let output = format!(
                "=== RUN   {name}\n{noise}\n--- FAIL: {name} (0.01s)\n    --- PASS: {name}/a (0.00s)\n\
                 --- PASS: TestB (1.00s)\n--- SKIP: TestC (0.00s)\n--- BENCH: D (1)\nFAIL\n"
            );
            let found: Vec<String> = go_tests(&output).iter().map(|it| format!("{} {}", it.name(), it.state)).collect();
            prop_assert_eq!(found, [format!("{name} failed"), "TestB passed".to_owned(), "TestC skipped".to_owned()]);
        }
    }
}
