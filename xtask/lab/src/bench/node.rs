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
mod services;
mod slow_link;
mod small;
mod volumes;
mod wasm;

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use engenho_harness::images::{self, Images};
use engenho_harness::{
    ApiClient, Cluster, MemberProcess, NetnsTestbed, POLL_INTERVAL, Samples, eventually_every, prepare,
};

use self::containerd::Containerd;
use super::api::progress;
use super::report::{Report, Row};
use super::{BackupsArgs, NodeArgs, SmallArgs, VolumesArgs};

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
    /// Creates a testbed, runs `measure` and removes the testbed. Runs on a thread in the network namespace outside the
    /// hosts, which the threads it spawns inherit.
    fn with<T: Send>(
        binary: &Path,
        runtime: &str,
        rows: &mut Vec<Row>,
        measure: impl AsyncFnOnce(&mut Testbed, &mut Vec<Row>) -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        let run = || {
            let cluster = Cluster::empty(binary)?;
            let ground = NetnsTestbed::new(3, cluster.root())?;
            ground.outside().enter()?;
            tokio::runtime::Runtime::new()?.block_on(async {
                let mut testbed = Testbed::start(cluster, ground, runtime).await?;
                let measured = measure(&mut testbed, rows)
                    .await
                    .with_context(|| testbed.cluster.tails(20))?;
                testbed.finish().await?;
                Ok(measured)
            })
        };
        let done = std::thread::scope(|scope| scope.spawn(run).join());
        done.map_err(|_| anyhow!("the benchmark thread panicked"))?
    }

    async fn start(mut cluster: Cluster, ground: NetnsTestbed, runtime: &str) -> anyhow::Result<Self> {
        progress(&format!("starting a member with the runtime {runtime}"));
        let images = images::make(&cluster.root().join("images"))?;
        let mut member = cluster.next_member();
        let containerd = match runtime {
            "cri" => Some(Containerd::start(&ground.hosts()[0], &images)?),
            _ => None,
        };
        member.runtime = match &containerd {
            Some(containerd) => format!("cri:{}", containerd.socket().display()),
            None => runtime.to_owned(),
        };
        ground.found(&mut member).await?;
        cluster.members.push(member);
        let testbed = Self {
            cluster,
            ground,
            images,
            _containerd: containerd,
        };
        if runtime == "embedded" {
            testbed.import(testbed.member()).await?;
        }
        testbed.ready("n1").await?;
        prepare(&testbed.api()?, NAMESPACE).await?;
        Ok(testbed)
    }

    async fn import(&self, member: &MemberProcess) -> anyhow::Result<()> {
        let archive = self.images.archive.to_string_lossy();
        member.cli(&["image", "import", &archive]).await?.ok().map(drop)
    }

    async fn ready(&self, node: &str) -> anyhow::Result<()> {
        let api = self.api()?;
        eventually_every(
            "the node is ready",
            std::time::Duration::from_secs(60),
            POLL_INTERVAL,
            async || {
                let node = api.get(&format!("/api/v1/nodes/{node}")).await?.want(200)?.json()?;
                let conditions = node["status"]["conditions"].as_array().context("no conditions")?;
                let ready = conditions.iter().find(|one| one["type"] == "Ready");
                ensure!(ready.is_some_and(|one| one["status"] == "True"), "{ready:?}");
                Ok(())
            },
        )
        .await
        .with_context(|| self.cluster.tails(20))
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
