//! `cargo xtask conformance`: runs upstream's e2e suite against three members in namespaces and prints the failures.

pub(crate) mod cluster;
pub(crate) mod compare;
pub(crate) mod debian;
pub(crate) mod images;
pub(crate) mod report;
pub(crate) mod rootfs;
mod suite;
mod upgrade;
mod versions;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use engenho_features::{Features, GateOverrides, KubernetesVersion};
use engenho_harness::NetnsTestbed;
use engenho_harness::images::TestImage;
use xtask::binary::existing;

use self::cluster::{Cluster, EntryPoint};
use self::report::Report;
use self::suite::{Ginkgo, Suite};
use self::versions::SuiteVersion;

/// Programs that must be in the folder given with `--programs`.
const PROGRAMS: [&str; 6] = [
    "e2e.test",
    "ginkgo",
    "agnhost",
    "sample-apiserver",
    "regression-issue-74839",
    "busybox",
];

/// Arguments of `conformance`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory with e2e.test, ginkgo, agnhost, sample-apiserver and regression-issue-74839 from Kubernetes, and
    /// an unpatched busybox
    #[arg(long, value_name = "DIR")]
    programs: PathBuf,
    /// Kubernetes version of the cluster, which must be that of the programs
    #[arg(long, value_name = "VERSION", default_value_t = KubernetesVersion::DEFAULT)]
    kubernetes_version: KubernetesVersion,
    /// The members' --feature-gates
    #[arg(
        long,
        value_name = "GATES",
        conflicts_with = "previous",
        required_if_eq("suite", "gates")
    )]
    feature_gates: Option<GateOverrides>,
    /// engenho binary to test [default: build with the `dev` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Create the cluster with this binary of a previous release, and upgrade it under load before the tests
    #[arg(long, value_name = "FILE")]
    previous: Option<PathBuf>,
    /// Test suite to run
    #[arg(long, value_enum, default_value_t = Suite::Conformance)]
    suite: Suite,
    /// Member that receives the suite's API requests
    #[arg(long, value_enum, default_value_t = EntryPoint::Leader)]
    through: EntryPoint,
    /// The members' --pod-encryption
    #[arg(long, value_parser = ["on", "off"])]
    pod_encryption: Option<String>,
    /// Run only tests whose name matches
    #[arg(long, value_name = "REGEX")]
    focus: Option<regex::Regex>,
    /// Skip tests whose name matches
    #[arg(long, value_name = "REGEX")]
    skip: Option<regex::Regex>,
    /// Number of parallel tests; tests marked [Serial] always run alone
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u8).range(1..=64))]
    procs: u8,
    /// Directory for logs and reports [default: a new one in /var/tmp]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// Sets up the cluster, runs the tests and removes the cluster. Fails if a test failed.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    if let Some(reason) = NetnsTestbed::missing() {
        bail!("cannot create hosts on this machine: {reason}");
    }
    let programs = existing(&args.programs)?;
    let missing: Vec<_> = PROGRAMS
        .into_iter()
        .filter(|name| !programs.join(name).is_file())
        .collect();
    ensure!(
        missing.is_empty(),
        "{} lacks {}; see the section on the e2e suite in docs/contributing/TESTING.md",
        programs.display(),
        missing.join(", ")
    );
    let version = SuiteVersion::of(args.kubernetes_version)?;
    let gates = args.feature_gates.clone().unwrap_or_default();
    let features = Features::with_gates(args.kubernetes_version, &gates).context("invalid --feature-gates")?;
    let previous = args.previous.as_deref().map(existing).transpose()?;
    let binary = xtask::binary::given_or_built(args.binary.as_deref(), "dev")?;
    // Avoid /tmp and /run, because each host mounts its own.
    let root = PathBuf::from(format!("/var/tmp/engenho-e2e-{}", std::process::id()));
    let out = std::path::absolute(args.out.clone().unwrap_or_else(|| root.with_extension("out")))?;
    fs::create_dir_all(&out).with_context(|| format!("failed to create {}", out.display()))?;

    let ginkgo = Ginkgo::new(&programs, &out, args.suite)?;
    let all = ginkgo.list()?;
    let found = Suite::Conformance.select(all.clone()).len();
    ensure!(
        version.conformance_tests.contains(&found),
        "e2e.test has {found} conformance tests, but Kubernetes {} has one of {:?}; check --kubernetes-version",
        args.kubernetes_version,
        version.conformance_tests
    );
    let mut tests = args.suite.select(all);
    if args.suite == Suite::Gates {
        tests.retain(|name| suite::is_test_of_gates(name, &gates, features));
    }
    tests.retain(|name| args.focus.as_ref().is_none_or(|focus| focus.is_match(name)));
    tests.retain(|name| !args.skip.as_ref().is_some_and(|skip| skip.is_match(name)));
    ensure!(!tests.is_empty(), "no test of the suite matches --focus and --skip");
    println!("{} tests; logs and reports are in {}", tests.len(), out.display());

    let debian = debian::unpack()?;
    fs::create_dir_all(&root)?;
    let ground = NetnsTestbed::new(cluster::HOSTS, &root)?;
    let plan = Plan {
        args: &args,
        binary: &binary,
        previous: previous.as_deref(),
        version,
        programs: &programs,
        debian: &debian,
        root: &root,
        out: &out,
    };
    let report = plan.execute(&ground, &ginkgo, &tests);
    let removed = ground.remove_with_files();
    let report = report?;
    print!("{report}");
    removed?;
    report.verdict(args.suite.allows_skips())
}

/// The inputs of one run.
struct Plan<'a> {
    args: &'a Args,
    binary: &'a Path,
    previous: Option<&'a Path>,
    version: SuiteVersion,
    programs: &'a Path,
    /// The unpacked Debian packages.
    debian: &'a Path,
    /// Data directories and other scratch files.
    root: &'a Path,
    out: &'a Path,
}

impl Plan<'_> {
    fn execute(&self, ground: &NetnsTestbed, ginkgo: &Ginkgo, tests: &[String]) -> anyhow::Result<Report> {
        let images = images::build(&self.version, self.programs, self.debian, self.root)?;
        ground.outside().block_on(async || {
            tokio::select! {
                report = Box::pin(self.test(ground, images, ginkgo, tests)) => report,
                _ = tokio::signal::ctrl_c() => bail!("interrupted"),
            }
        })
    }

    async fn test(
        &self,
        ground: &NetnsTestbed,
        images: Vec<(String, TestImage)>,
        ginkgo: &Ginkgo,
        tests: &[String],
    ) -> anyhow::Result<Report> {
        let mut cluster = Cluster::start(self, ground, images).await?;
        let kubeconfig = cluster.kubeconfig(self.args.through).await?;
        let (serial, parallel): (Vec<_>, Vec<_>) = tests.iter().partition(|name| name.contains("[Serial]"));
        let mut report = Report::expecting(tests);
        for (phase, tests, procs) in [("parallel", parallel, self.args.procs), ("serial", serial, 1)] {
            if !tests.is_empty() {
                println!("running {} {phase} tests", tests.len());
                report.add(ginkgo.run(phase, &tests, procs, &kubeconfig).await?);
            }
        }
        for name in cluster.stop().await? {
            report.add_fault(format!("member {name} exited during the run"));
        }
        Ok(report)
    }
}
