//! `cargo xtask gateway-conformance`: runs Gateway API's conformance suite against three members in namespaces.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{bail, ensure};
use engenho_harness::images::{ImageBuilder, TestRegistry};
use engenho_harness::{Cluster, ClusterBuilder, NetnsTestbed, eventually, with_hosts};

const HOSTS: u8 = 3;
const SETTLED: Duration = Duration::from_secs(90);
const POOL: &str = "192.168.77.100-192.168.77.199";
/// The flags of the suite. The usable address is the last of the pool, and the other one is outside it.
const FLAGS: [&str; 12] = [
    "-test.v",
    // The program also has unit tests of its options, which need the files of its source directory.
    "-test.run=^TestConformance$",
    "-test.timeout=1h",
    "--gateway-class=engenho",
    "--conformance-profiles=GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS,GATEWAY-TCP,GATEWAY-UDP",
    "--usable-address=192.168.77.199",
    "--unusable-address=192.168.77.250",
    "--organization=engenho",
    "--project=engenho",
    "--contact=none",
    "--url=https://engenho.invalid",
    concat!("--version=", env!("CARGO_PKG_VERSION")),
];
/// The suite's images below `registry.k8s.io`, each with its only program.
const IMAGES: [(&str, &str); 4] = [
    ("gateway-api/echo-basic:v1.5.1", "echo-basic"),
    ("gateway-api/echo-basic:v1.6.0-dev.2", "echo-basic"),
    ("gateway-api/echo-basic:v1.6.0-dev.3", "echo-basic"),
    ("coredns/coredns:v1.12.2", "coredns"),
];

/// Arguments of `gateway-conformance`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory with conformance.test and echo-basic from Gateway API v1.6, and coredns, all linked statically
    #[arg(long, value_name = "DIR")]
    programs: PathBuf,
    /// engenho binary to test [default: build with the `dev` profile]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// File for the suite's report
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Further flags for the suite, such as --run-test NAME
    #[arg(last = true, value_name = "FLAG")]
    flags: Vec<String>,
}

/// Sets up the cluster, runs the suite and removes the cluster. Fails if a test failed.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    if let Some(reason) = NetnsTestbed::missing() {
        bail!("cannot create hosts on this machine: {reason}");
    }
    for name in ["conformance.test", "echo-basic", "coredns"] {
        ensure!(
            args.programs.join(name).is_file(),
            "{} lacks {name}; see docs/contributing/TESTING.md",
            args.programs.display()
        );
    }
    let binary = xtask::binary::given_or_built(args.binary.as_deref(), "dev")?;
    with_hosts(&binary, HOSTS, async |ground, cluster| {
        test(args, ground, cluster).await
    })
}

async fn registry(programs: &Path, ground: &NetnsTestbed) -> anyhow::Result<TestRegistry> {
    let registry = TestRegistry::start_at((ground.outside_address(), 0).into()).await?;
    for (name, program) in IMAGES {
        let image = ImageBuilder::new().file(program, 0o755, std::fs::read(programs.join(program))?);
        registry.push(name, &image.entrypoint(&[&format!("/{program}")]).build());
    }
    Ok(registry)
}

async fn test(args: &Args, ground: &NetnsTestbed, cluster: &mut Cluster) -> anyhow::Result<()> {
    let (registry, registries) = (
        registry(&args.programs, ground).await?,
        cluster.root().join("registries.yaml"),
    );
    std::fs::write(
        &registries,
        format!("registry.k8s.io: {{mirrors: ['http://{}']}}\n", registry.address),
    )?;
    ClusterBuilder::on(ground)
        .runtime("embedded")
        .flags([
            format!("--registries={}", registries.display()),
            format!("--lb-pool={POOL}"),
        ])
        .grow(cluster, HOSTS.into())
        .await?;
    cluster.settled(SETTLED).await?;
    let (api, kubeconfig) = (cluster.members[0].api()?, cluster.members[0].kubeconfig());
    // The suite takes the features to test from this status.
    let accepted = async || {
        let class = api
            .get("/apis/gateway.networking.k8s.io/v1/gatewayclasses/engenho")
            .await?
            .json()?;
        ensure!(class["status"]["supportedFeatures"].is_array(), "{class}");
        Ok(())
    };
    eventually("the GatewayClass is accepted", SETTLED, accepted).await?;
    println!("running the suite with {}", kubeconfig.display());
    let mut suite = tokio::process::Command::new(args.programs.join("conformance.test"));
    suite
        .env("KUBECONFIG", kubeconfig)
        .args(FLAGS)
        .args(&args.flags)
        .kill_on_drop(true);
    suite.args(
        args.report
            .iter()
            .map(|path| format!("--report-output={}", path.display())),
    );
    tokio::select! {
        status = suite.status() => ensure!(status?.success(), "the suite failed"),
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
    }
    Ok(())
}
