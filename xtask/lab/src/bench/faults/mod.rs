//! Fault benchmark: how long clients fail, and how soon the cluster reacts, for each fault, victim and pod encryption.
//!
//! Each row has a new cluster in a [sandbox]. That is quicker than a recovery, and no row inherits another's hysteresis.

mod clients;
mod cluster;
mod plan;
mod results;
mod trial;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use engenho_harness::{NetnsTestbed, images};

use self::cluster::{Cluster, MACHINES};
use self::plan::{Case, Encryption, Fault, Victim, name};
use self::results::{Matrix, Row};
use super::Output;
use super::api::progress;
use crate::machine::sandbox;

const ROW_FILE: &str = "row.json";

/// Arguments of `bench faults`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Faults to inject [default: all]
    #[arg(long, value_name = "FAULT", value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Members that have the fault [default: all]
    #[arg(long, value_name = "ROLE", value_delimiter = ',')]
    victims: Vec<Victim>,
    /// Values of --pod-encryption [default: both; off with --busy-minutes]
    #[arg(long, value_name = "VALUE", value_delimiter = ',')]
    encryption: Vec<Encryption>,
    /// Instead of the matrix, keep all processors busy and all disks slow for this long; nothing may move
    #[arg(long, value_name = "N", conflicts_with_all = ["faults", "victims"])]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_440))]
    busy_minutes: Option<u64>,
    /// Number of clusters to run at once
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    jobs: u8,
    /// Directory for the logs of rows that miss an aim [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Run the first row in this process, which is already in its own namespaces
    #[arg(long, hide = true, requires = "out")]
    inside: bool,
}

impl Args {
    fn cases(&self) -> Vec<Case> {
        fn or<'a, T>(selected: &'a [T], default: &'a [T]) -> &'a [T] {
            if selected.is_empty() { default } else { selected }
        }
        let (faults, victims, encryption) = match self.busy_minutes {
            Some(_) => (&[Fault::Busy][..], &[Victim::Leader][..], &[Encryption::Off][..]),
            None => (
                Fault::value_variants(),
                Victim::value_variants(),
                Encryption::value_variants(),
            ),
        };
        let mut cases = Vec::new();
        for &fault in or(&self.faults, faults) {
            for &victim in or(&self.victims, victims) {
                let case = |&encryption| Case {
                    fault,
                    victim,
                    encryption,
                };
                cases.extend(or(&self.encryption, encryption).iter().map(case));
            }
        }
        cases
    }
}

/// Measures the selected rows and prints them. Fails if one misses an aim, or could not be measured.
pub(super) fn run(binary: &Path, args: &Args, output: Output) -> anyhow::Result<()> {
    let cases = args.cases();
    if let (true, Some(root)) = (args.inside, &args.out) {
        return run_inside(cases[0], args, binary, root);
    }
    sandbox::require()?;
    let out = match &args.out {
        Some(out) => std::path::absolute(out)?,
        None => tempfile::Builder::new().prefix("engenho-faults-").tempdir()?.keep(),
    };
    fs::create_dir_all(&out)?;
    let cache = tempfile::tempdir_in(&out)?;
    let server = images::test_server(cache.path())?;
    let mut rows = vec![Row::default(); cases.len()];
    let waiting = Mutex::new(cases.iter().zip(&mut rows).zip(1..));
    let work = || {
        while let Some(((case, row), number)) = waiting.lock().ok().and_then(|mut waiting| waiting.next()) {
            if let Err(error) = run_child(*case, args, binary, &server, &out, row) {
                row.error = Some(format!("{error:#}"));
            }
            (row.fault, row.victim, row.encryption) = (name(&case.fault), name(&case.victim), name(&case.encryption));
            let notes = row.logs.iter().chain(&row.error).cloned();
            let cells = Vec::from_iter(row.cells().into_iter().skip(3).chain(notes));
            progress(&format!("{number}/{} {case}: {}", cases.len(), cells.join(" | ")));
        }
    };
    std::thread::scope(|scope| (0..args.jobs).for_each(|_| drop(scope.spawn(work))));
    cache.close()?;
    // Logs may be there.
    let _ = fs::remove_dir(&out);
    let (cpus, jobs) = (std::thread::available_parallelism().map_or(1, usize::from), args.jobs);
    let matrix = Matrix { cpus, jobs, rows };
    match output {
        Output::Table => print!("{matrix}"),
        Output::Json => {
            eprint!("{matrix}");
            println!("{}", serde_json::to_string_pretty(&matrix)?);
        }
    }
    let missed = matrix.rows.iter().filter(|row| !row.is_kept()).count();
    ensure!(
        missed == 0,
        "{missed} of {} rows missed an aim or were not measured",
        cases.len()
    );
    Ok(())
}

fn run_child(case: Case, args: &Args, binary: &Path, server: &Path, out: &Path, row: &mut Row) -> anyhow::Result<()> {
    let mut arguments = vec![
        "bench".to_owned(),
        "faults".to_owned(),
        format!("--binary={}", binary.display()),
    ];
    arguments.push(format!("--encryption={}", name(&case.encryption)));
    arguments.extend(match args.busy_minutes {
        Some(minutes) => vec![format!("--busy-minutes={minutes}")],
        None => vec![
            format!("--faults={}", name(&case.fault)),
            format!("--victims={}", name(&case.victim)),
        ],
    });
    // The name is short, because the paths of the members' sockets are limited.
    let root = tempfile::Builder::new().prefix("").tempdir_in(out)?.keep();
    let logs = Some(root.display().to_string());
    row.logs.clone_from(&logs);
    sandbox::run(&arguments, &root, server)?;
    *row = serde_json::from_slice(&fs::read(root.join(ROW_FILE))?)?;
    match row.is_kept() {
        true => fs::remove_dir_all(root)?,
        false => row.logs = logs,
    }
    Ok(())
}

fn run_inside(case: Case, args: &Args, binary: &Path, root: &Path) -> anyhow::Result<()> {
    println!("{case}");
    let testbed = NetnsTestbed::new(MACHINES, root)?;
    let outside = testbed.outside().clone();
    outside.block_on(async move || {
        let mut cluster = Cluster::new(testbed, case, root, binary)?;
        let busy = Duration::from_secs(60 * args.busy_minutes.unwrap_or(0));
        let row = sandbox::until_orphaned(Box::pin(trial::measure(&mut cluster, case, busy, root))).await;
        let removed = cluster.remove().context("failed to remove the machines");
        fs::write(root.join(ROW_FILE), serde_json::to_vec_pretty(&row?)?)?;
        removed
    })
}
