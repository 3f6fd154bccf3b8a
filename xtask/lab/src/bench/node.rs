//! Node benchmark: pod startup time, memory overhead, idle CPU and Services on one host.
//!
//! If containerd is installed, the pod measurements are repeated with it in place of the embedded runtime.

mod backups;
mod claims;
mod containerd;
mod dev;
mod encryption;
mod failures;
mod pods;
mod recovery;
mod s3;
mod services;
mod slow_link;
mod small;
mod volumes;
mod wasm;

use std::path::Path;

use anyhow::anyhow;
use engenho_harness::images::{self, Images};
use engenho_harness::{
    ApiClient, Cluster, ClusterBuilder, MemberProcess, NetnsTestbed, Samples, prepare, until_node_is_ready,
};

use self::containerd::Containerd;
use super::api::progress;
use super::report::{Report, Row};
use super::{BackupsArgs, NodeArgs, RecoveryArgs, SmallArgs, VolumesArgs};

const NAMESPACE: &str = "bench";
const MIB: f64 = 1024.0 * 1024.0;

/// Runs the benchmark on hosts in new network namespaces, with the client outside them.
pub(crate) fn measure(binary: &Path, args: &NodeArgs) -> anyhow::Result<Report> {
    require_pods()?;
    let with_containerd = match (Containerd::is_installed(), args.no_containerd) {
        (true, false) => true,
        (false, false) => {
            progress("containerd is not installed; skipping the comparison");
            false
        }
        (_, true) => false,
    };
    let mut rows = dev::measure(binary)?;
    let embedded = Testbed::with(binary, "embedded", &mut rows, async |testbed, rows| {
        let stats = pods::measure(testbed).await?;
        stats.report("", true, rows);
        services::measure(testbed, args.services, rows).await?;
        Ok(stats)
    })?;
    Testbed::with(binary, "embedded", &mut rows, wasm::measure)?;
    if with_containerd {
        let other = Testbed::with(binary, "cri", &mut rows, async |testbed, rows| {
            let stats = pods::measure(testbed).await?;
            stats.report("containerd: ", false, rows);
            Ok(stats)
        })?;
        rows.extend(embedded.ratios_to(&other));
    }
    Ok(Report::new(rows))
}

/// Measures the pod network between two hosts, with and without encryption.
pub(crate) fn measure_encryption(binary: &Path) -> anyhow::Result<Report> {
    require_pods()?;
    let mut rows = Vec::new();
    Testbed::with(binary, "embedded", &mut rows, encryption::measure)?;
    Ok(Report::new(rows))
}

/// Measures the deletion of abusive pods, and the failure of a host behind a Service.
pub(crate) fn measure_failures(binary: &Path) -> anyhow::Result<Vec<Row>> {
    require_pods()?;
    let mut rows = Vec::new();
    Testbed::with(binary, "embedded", &mut rows, failures::measure)?;
    Ok(rows)
}

/// Runs a host with pods under a memory limit, beside two other voters.
pub(crate) fn measure_small(binary: &Path, args: &SmallArgs) -> anyhow::Result<Report> {
    require_pods()?;
    let mut rows = Vec::new();
    Testbed::with(binary, "embedded", &mut rows, async |testbed, rows| {
        small::measure(testbed, args, rows).await
    })?;
    Ok(Report::new(rows))
}

/// Measures volumes on two hosts and a witness.
pub(crate) fn measure_volumes(binary: &Path, args: &VolumesArgs) -> anyhow::Result<Report> {
    require_volumes()?;
    let (programs, mut rows) = (args.programs.find()?, Vec::new());
    Testbed::with(binary, "embedded", &mut rows, async |testbed, rows| {
        volumes::measure(testbed, &programs, args, rows).await
    })?;
    Ok(Report::new(rows))
}

/// Measures backups and restores on one host, beside restic.
pub(crate) fn measure_backups(binary: &Path, args: &BackupsArgs) -> anyhow::Result<Report> {
    require_volumes()?;
    let programs = args.programs.find()?;
    let mut rows = Vec::new();
    Testbed::with(binary, "embedded", &mut rows, async |testbed, rows| {
        let bench = claims::Bench::new(testbed, &programs).await?;
        Box::pin(backups::measure(&bench, args, rows)).await
    })?;
    Ok(Report::new(rows))
}

/// Measures the recovery of a wiki on an empty host, once for each class of its claim.
pub(crate) fn measure_recovery(binary: &Path, args: &RecoveryArgs) -> anyhow::Result<Report> {
    require_volumes()?;
    let programs = args.programs.find()?;
    let mut rows = Vec::new();
    for class in [claims::PLAIN, "sized"] {
        Testbed::with(binary, "embedded", &mut rows, async |testbed, rows| {
            let mut bench = claims::Bench::new(testbed, &programs).await?;
            rows.push(Box::pin(recovery::measure(&mut bench, &args.rclone, class)).await?);
            Ok(())
        })?;
    }
    Ok(Report::new(rows))
}

fn require_volumes() -> anyhow::Result<()> {
    require_pods()?;
    if let Some(reason) = engenho_harness::volumes::missing() {
        return Err(anyhow!("cannot attach volumes on this machine: {reason}"));
    }
    Ok(())
}

fn require_pods() -> anyhow::Result<()> {
    if let Some(reason) = NetnsTestbed::missing().or_else(images::missing) {
        return Err(anyhow!("cannot run the pod benchmark on this machine: {reason}"));
    }
    Ok(())
}

/// A member that runs pods, with the test images imported.
struct Testbed {
    cluster: Cluster,
    ground: NetnsTestbed,
    images: Images,
    _containerd: Option<Containerd>,
}

impl Testbed {
    /// Creates a testbed, runs `measure` and removes the testbed, in the network namespace outside the hosts.
    fn with<T: Send>(
        binary: &Path,
        runtime: &str,
        rows: &mut Vec<Row>,
        measure: impl AsyncFnOnce(&mut Testbed, &mut Vec<Row>) -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        let cluster = Cluster::empty(binary)?;
        let ground = NetnsTestbed::new(3, cluster.root())?;
        let outside = ground.outside().clone();
        outside.block_on(async move || {
            let mut testbed = Testbed::start(cluster, ground, runtime).await?;
            let measured = measure(&mut testbed, rows).await?;
            testbed.finish().await?;
            Ok(measured)
        })
    }

    async fn start(mut cluster: Cluster, ground: NetnsTestbed, runtime: &str) -> anyhow::Result<Self> {
        progress(&format!("starting a member with the runtime {runtime}"));
        let images = images::make(&cluster.root().join("images"))?;
        let containerd = match runtime {
            "cri" => Some(Containerd::start(&ground.hosts()[0], &images)?),
            _ => None,
        };
        let runtime = match &containerd {
            Some(containerd) => format!("cri:{}", containerd.socket().display()),
            None => runtime.to_owned(),
        };
        let builder = ClusterBuilder::on(&ground).runtime(&runtime).image(&images.archive);
        builder.grow(&mut cluster, 1).await?;
        let testbed = Self {
            cluster,
            ground,
            images,
            _containerd: containerd,
        };
        testbed.ready("n1").await?;
        prepare(&testbed.api()?, NAMESPACE).await?;
        Ok(testbed)
    }

    /// Starts a member with the embedded runtime on the next host, and waits for its `ready:` line.
    async fn add_host(&mut self) -> anyhow::Result<()> {
        let builder = ClusterBuilder::on(&self.ground).runtime("embedded");
        builder.grow(&mut self.cluster, 1).await
    }

    async fn ready(&self, node: &str) -> anyhow::Result<()> {
        until_node_is_ready(&self.api()?, node).await
    }

    fn member(&self) -> &MemberProcess {
        &self.cluster.members[0]
    }

    fn api(&self) -> anyhow::Result<ApiClient> {
        self.member().api()
    }

    async fn finish(self) -> anyhow::Result<()> {
        let Self {
            mut cluster, ground, ..
        } = self;
        cluster.kill_all().await?;
        ground.remove()?;
        cluster.finish().await
    }
}

fn median_ms(samples: &Samples) -> f64 {
    samples
        .percentile(50)
        .map_or(f64::NAN, |time| time.as_secs_f64() * 1000.0)
}
