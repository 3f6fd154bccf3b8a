//! `bench envtest`: operators' test programs and the control plane's start, on engenho's assets and on upstream's.

mod start;
mod suite;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use xtask::binary::existing;

use self::suite::{Interrupted, Program};
use super::report::{Report, Row};
use crate::conformance::compare::{Comparison, Names};

/// Time limit of one start of etcd or kube-apiserver. Upstream can miss envtest's default of 20 s on a busy machine.
const START_LIMIT: Duration = Duration::from_secs(180);

/// Arguments of `bench envtest`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory with upstream's etcd, kube-apiserver and kubectl
    #[arg(long, value_name = "DIR")]
    reference: PathBuf,
    /// Programs from `go test -c`; each runs in its own directory, which must be that of its package
    #[arg(value_name = "PROGRAM")]
    programs: Vec<PathBuf>,
    /// Number of timed starts of each side; 0 runs only the programs
    #[arg(long, default_value_t = 5)]
    starts: u8,
    /// Time limit of each run of a program
    #[arg(long, value_name = "MINUTES", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=1_440))]
    timeout_minutes: u64,
    /// Directory for logs and reports [default: a new one in /var/tmp]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// A value of `KUBEBUILDER_ASSETS`.
struct Assets {
    name: &'static str,
    dir: PathBuf,
}

/// Times the starts, then runs each program on both sides. A failed comparison is a missed target.
pub(crate) async fn measure(binary: &Path, args: &Args) -> anyhow::Result<Report> {
    ensure!(
        args.starts > 0 || !args.programs.is_empty(),
        "nothing to run; name a test program, or raise --starts"
    );
    for name in ["etcd", "kube-apiserver", "kubectl"] {
        existing(&args.reference.join(name)).context("check --reference")?;
    }
    let mut programs = Vec::new();
    for path in &args.programs {
        programs.push(Program::inspect(path).await?);
    }
    let default_out = || PathBuf::from(format!("/var/tmp/engenho-envtest-{}.out", std::process::id()));
    let out = args.out.clone().unwrap_or_else(default_out);
    fs::create_dir_all(&out).with_context(|| format!("failed to create {}", out.display()))?;
    let out = existing(&out)?;
    eprintln!("logs and reports are in {}", out.display());

    let upstream = Assets {
        name: "upstream",
        dir: existing(&args.reference)?,
    };
    let cache = tempfile::tempdir()?;
    let engenho = engenho_assets(binary, &upstream, cache.path()).await?;
    let mut rows = Vec::new();
    if args.starts > 0 {
        rows.extend(start::compare(&engenho, &upstream, args.starts, &out).await?);
    }
    let limit = Duration::from_secs(args.timeout_minutes * 60);
    let mut failed = 0;
    for (index, (program, path)) in programs.iter().zip(&args.programs).enumerate() {
        let suite = path.with_extension("").display().to_string();
        let stem = out.join(format!(
            "{}-{}",
            index + 1,
            path.file_stem().unwrap_or_default().display()
        ));
        match compare(program, &suite, [&engenho, &upstream], &stem, limit, &mut rows).await {
            Ok(()) => {}
            Err(error) if error.is::<Interrupted>() => return Err(error),
            Err(error) => {
                eprintln!("{suite}: {error:#}");
                failed += 1;
            }
        }
    }
    if !programs.is_empty() {
        rows.push(Row::single(
            "failed comparisons",
            f64::from(failed),
            "programs",
            Some(0.0),
        ));
    }
    Ok(Report::new(rows))
}

/// Runs a program on engenho and on upstream, adds its rows, and prints the differences. The logs' names begin with `stem`.
async fn compare(
    program: &Program,
    suite: &str,
    sides: [&Assets; 2],
    stem: &Path,
    limit: Duration,
    rows: &mut Vec<Row>,
) -> anyhow::Result<()> {
    let mut results = Vec::new();
    for assets in sides {
        let log = PathBuf::from(format!("{}-{}.log", stem.display(), assets.name));
        let run = program.run(assets, &log, limit).await;
        let run = run.with_context(|| format!("the run on {} failed (log: {})", assets.name, log.display()))?;
        let row = |what, value, unit| Row::single(&format!("{suite}, {}: {what}", assets.name), value, unit, None);
        rows.push(row("passed", run.specs_passed as f64, "specs"));
        rows.push(row("elapsed", run.elapsed.as_secs_f64(), "s"));
        rows.push(row("CPU", run.cpu.as_secs_f64(), "s"));
        results.push(run.results);
    }
    let [ours, reference] = sides.map(|assets| assets.name);
    let comparison = Comparison::new(Names { suite, ours, reference }, &results[0], &results[1], &[]);
    eprint!("{comparison}");
    comparison.verdict()
}

/// Runs `engenho envtest` for the reference's Kubernetes version, with the reference's kubectl.
async fn engenho_assets(binary: &Path, upstream: &Assets, cache: &Path) -> anyhow::Result<Assets> {
    let mut command = tokio::process::Command::new(upstream.dir.join("kube-apiserver"));
    command.arg("--version");
    let text = engenho_harness::run(command, START_LIMIT).await?.ok()?;
    let version = text.trim().strip_prefix("Kubernetes v");
    let version = version.with_context(|| format!("kube-apiserver --version printed {text:?}; check --reference"))?;
    let minor = version.split('.').take(2).collect::<Vec<_>>().join(".");

    let mut command = tokio::process::Command::new(binary);
    command.args(["envtest", minor.as_str(), "--dir"]).arg(cache);
    command.env_clear().env("PATH", &upstream.dir);
    let dir = engenho_harness::run(command, START_LIMIT).await?.ok();
    let dir = dir.context("`engenho envtest` failed")?;
    Ok(Assets {
        name: "engenho",
        dir: PathBuf::from(dir.trim_end_matches('\n')),
    })
}
