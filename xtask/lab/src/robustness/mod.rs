//! `cargo xtask robustness`: runs etcd's robustness checker against three members while their leaders fail.
//!
//! The checker sends the traffic and validates the history. This command provides a new cluster for each kind of
//! traffic, and the faults. docs/contributing/TESTING.md describes the protocol between the two.

mod servers;

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use engenho_harness::{NetnsTestbed, with_hosts};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use self::servers::{Fault, Servers};

const HOSTS: u8 = 3;
/// Time for one run of the checker, which itself gives up on a linearization after 5 minutes.
const DEADLINE: Duration = Duration::from_secs(15 * 60);

/// Arguments of `robustness`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The checker's program
    #[arg(long, value_name = "FILE")]
    checker: PathBuf,
    /// engenho binary to test [default: build with the `release` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// etcd binary to test instead of engenho, as a control
    #[arg(long, value_name = "FILE", conflicts_with = "binary")]
    etcd: Option<PathBuf>,
    /// Kinds of traffic, by the checker's names
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "put,leases,delete,kubernetes,kubernetes-delete,progress"
    )]
    traffic: Vec<String>,
    /// Faults to inject in each run, in order
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill,partition")]
    faults: Vec<Fault>,
    /// Further flag for each server, such as --lease-reads
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    server_flag: Vec<String>,
    /// Further flags for the checker
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<String>,
}

/// Runs the checker once for each kind of traffic. Stops at the first failure, and keeps that run's files.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    if let Some(reason) = NetnsTestbed::missing() {
        bail!("cannot create hosts on this machine: {reason}");
    }
    let checker = xtask::binary::existing(&args.checker)?;
    let binary = xtask::binary::given_or_built(args.etcd.as_deref().or(args.binary.as_deref()), "release")?;
    for traffic in &args.traffic {
        let checked = with_hosts(&binary, HOSTS, async |testbed, cluster| {
            let checking = async {
                let etcd = args.etcd.is_some().then_some(binary.as_path());
                let servers = Servers::start(testbed, cluster, etcd, &args.server_flag).await?;
                check(args, &checker, traffic, servers).await
            };
            tokio::select! {
                checked = checking => checked,
                () = tokio::time::sleep(DEADLINE) => bail!("the checker did not finish in {DEADLINE:?}"),
                _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            }
        });
        checked.with_context(|| format!("traffic {traffic}"))?;
        println!("traffic {traffic}: passed");
    }
    Ok(())
}

/// Runs the checker and serves its requests.
async fn check(args: &Args, checker: &Path, traffic: &str, mut servers: Servers<'_>) -> anyhow::Result<()> {
    let mut child = tokio::process::Command::new(checker)
        .args(servers.checker_flags())
        .arg(format!("--traffic={traffic}"))
        .args(&args.flags)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("failed to start {}", checker.display()))?;
    let (mut input, output) = child
        .stdin
        .take()
        .zip(child.stdout.take())
        .context("the checker has no pipes")?;
    let (mut lines, mut has_injected) = (BufReader::new(output).lines(), false);
    while let Some(line) = lines.next_line().await? {
        match line.as_str() {
            "inject" => {
                for fault in &args.faults {
                    servers.inject(*fault).await?;
                }
                has_injected = true;
            }
            "stop" => servers.kill_all().await?,
            _ => {
                println!("{line}");
                continue;
            }
        }
        // If the checker has exited, its remaining output and its status tell why.
        let _ = input.write_all(b"done\n").await;
    }
    ensure!(child.wait().await?.success(), "the checker failed");
    ensure!(
        has_injected,
        "the checker never asked for the faults; see docs/contributing/TESTING.md"
    );
    Ok(())
}
