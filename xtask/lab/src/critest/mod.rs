//! `cargo xtask critest`: runs cri-tools' validation suite against the embedded runtime and containerd, and compares them.

mod cgroups;
mod hosts;
mod images;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use engenho_harness::NetnsTestbed;
use engenho_harness::images::{TestImage, TestRegistry, test_server};
use xtask::binary::existing;

use self::hosts::{Plan, Runtime};
use crate::conformance::compare::{Comparison, Names};
use crate::conformance::debian;
use crate::conformance::images::Sources;

/// Tests that may fail only on the embedded runtime: the full name, and the reason.
const EXCEPTIONS: &[(&str, &str)] = &[];

const NAMES: Names<'static> = Names {
    suite: "critest",
    ours: "the embedded runtime",
    reference: "containerd",
};

/// Arguments of `critest`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory with critest and crictl from cri-tools 1.36, and an unpatched busybox
    #[arg(long, value_name = "DIR")]
    programs: PathBuf,
    /// engenho binary to test [default: build with the `dev` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Run only tests whose name matches
    #[arg(long, value_name = "REGEX")]
    focus: Option<regex::Regex>,
    /// Time limit of the suite
    #[arg(long, value_name = "MINUTES", default_value_t = 30)]
    timeout_minutes: u16,
    /// Directory for logs and reports [default: a new one in /var/tmp]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Only download and compile the contents of the images, for a later run without a network or compiler
    #[arg(long)]
    prepare: bool,
}

/// Runs the suite on both runtimes. Fails if a test passes only on containerd, unless it is a listed exception.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let program =
        |name: &str| existing(&args.programs.join(name)).context("see critest in docs/contributing/TESTING.md");
    let (critest, crictl) = (program("critest")?, program("crictl")?);
    program("busybox")?;
    let debian = debian::unpack()?;
    let stand_in = test_server(&debian)?;
    if args.prepare {
        return Ok(());
    }
    if let Some(reason) = NetnsTestbed::missing() {
        bail!("cannot create hosts on this machine: {reason}");
    }
    let plugins = hosts::cni_plugins()?;
    let binary = xtask::binary::given_or_built(args.binary.as_deref(), "dev")?;
    let images = images::build(&Sources {
        programs: &args.programs,
        debian: &debian,
        stand_in: &stand_in,
    })?;
    // Avoid /tmp and /run, because each host mounts its own.
    let root = PathBuf::from(format!("/var/tmp/engenho-critest-{}", std::process::id()));
    let out = args.out.clone().unwrap_or_else(|| root.with_extension("out"));
    for dir in [&root, &out] {
        fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    }
    println!("logs and reports are in {}", out.display());
    let _parents = cgroups::NewParents::below(Path::new(cgroups::ROOT));
    let testbed = NetnsTestbed::new(2, &root)?;
    let plan = Plan {
        args,
        root: &root,
        out: &out,
        plugins: Path::new(plugins),
    };
    let verdict = testbed.outside().run(|| {
        for (name, file) in [("engenho", &binary), ("critest", &critest), ("crictl", &crictl)] {
            fs::copy(file, root.join(name))?;
        }
        fs::write(root.join("resolv.conf"), "nameserver 127.0.0.1\n")?;
        fs::write(root.join("hosts"), "127.0.0.1 localhost n1 n2\n")?;
        tokio::runtime::Runtime::new()?.block_on(async {
            tokio::select! {
                verdict = Box::pin(test(&plan, &testbed, &images)) => verdict,
                _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            }
        })
    });
    let removed = testbed.remove_with_files();
    verdict.and(removed)
}

/// Must be called in the network namespace outside the hosts, which has no route out.
async fn test(plan: &Plan<'_>, testbed: &NetnsTestbed, images: &[(String, TestImage)]) -> anyhow::Result<()> {
    let registry = TestRegistry::start_at(SocketAddr::from((testbed.outside_address(), 0))).await?;
    for (name, image) in images {
        registry.push(name, image);
    }
    let hosts = testbed.hosts();
    let (embedded, containerd) = tokio::join!(
        plan.run(Runtime::Embedded, &hosts[0], registry.address),
        plan.run(Runtime::Containerd, &hosts[1], registry.address),
    );
    let (embedded, containerd) = (embedded?, containerd?);
    let comparison = Comparison::new(NAMES, &embedded.specs, &containerd.specs, EXCEPTIONS);
    print!("{comparison}");
    for (name, outcome) in [("embedded", &embedded), ("containerd", &containerd)] {
        if !outcome.crictl_works {
            bail!("a crictl command failed; see the start of {name}.log");
        }
    }
    comparison.verdict()
}
