//! What pods cost on one host: their start, the memory beside them, idleness, and Services.
//!
//! Where containerd is installed, the same is measured with it in the place of the embedded runtime.

mod containerd;
mod encryption;
mod pods;
mod services;

use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use engenho_harness::images::{self, Images};
use engenho_harness::{ApiClient, Cluster, Ground, MemberProcess, Samples, eventually, prepare};

use self::containerd::Containerd;
use super::NodeArgs;
use super::api::say;
use super::report::{Report, Row};

const NAMESPACE: &str = "bench";
const MIB: f64 = 1024.0 * 1024.0;

/// Measures on hosts of its own, from outside of them.
pub fn measure(binary: &Path, args: &NodeArgs) -> anyhow::Result<Report> {
    if let Some(reason) = Ground::missing().or_else(images::missing) {
        return Err(anyhow!("pods cannot be measured here: {reason}"));
    }
    let with_containerd = match (Containerd::is_installed(), args.no_containerd) {
        (true, false) => true,
        (false, false) => {
            say("containerd is not installed: there is nothing to compare with");
            false
        }
        (_, true) => false,
    };
    let mut rows = Vec::new();
    let embedded = Site::with(binary, "embedded", &mut rows, async |site, rows| {
        let figures = pods::measure(site).await?;
        figures.report("", true, rows);
        services::measure(site, args.services, rows).await?;
        Ok(figures)
    })?;
    if with_containerd {
        let other = Site::with(binary, "cri", &mut rows, async |site, rows| {
            let figures = pods::measure(site).await?;
            figures.report("containerd: ", false, rows);
            Ok(figures)
        })?;
        rows.extend(embedded.beside(&other));
    }
    Ok(Report::new(rows))
}

/// Measures the pod network between two hosts, with and without encryption.
pub fn measure_encryption(binary: &Path) -> anyhow::Result<Report> {
    if let Some(reason) = Ground::missing().or_else(images::missing) {
        return Err(anyhow!("pods cannot be measured here: {reason}"));
    }
    let mut rows = Vec::new();
    Site::with(binary, "embedded", &mut rows, encryption::measure)?;
    Ok(Report::new(rows))
}

/// A member that runs pods, with the images of the tests.
struct Site {
    cluster: Cluster,
    ground: Ground,
    images: Images,
    _containerd: Option<Containerd>,
}

impl Site {
    /// Makes one, measures, and removes it. All of it on a thread that is outside of the hosts, as are those it starts.
    fn with<T: Send>(
        binary: &Path,
        runtime: &str,
        rows: &mut Vec<Row>,
        measure: impl AsyncFnOnce(&mut Site, &mut Vec<Row>) -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        let run = || {
            let cluster = Cluster::empty(binary)?;
            let ground = Ground::new(2, cluster.root())?;
            ground.outside().enter()?;
            tokio::runtime::Runtime::new()?.block_on(async {
                let mut site = Site::start(cluster, ground, runtime).await?;
                let measured = measure(&mut site, rows).await.with_context(|| site.cluster.tails(20))?;
                site.finish().await?;
                Ok(measured)
            })
        };
        let done = std::thread::scope(|scope| scope.spawn(run).join());
        done.map_err(|_| anyhow!("the measurement panicked"))?
    }

    async fn start(mut cluster: Cluster, ground: Ground, runtime: &str) -> anyhow::Result<Self> {
        say(&format!("starting a member with the runtime {runtime}"));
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
        let site = Self {
            cluster,
            ground,
            images,
            _containerd: containerd,
        };
        if runtime == "embedded" {
            site.import(site.member()).await?;
        }
        site.ready("n1").await?;
        prepare(&site.api()?, NAMESPACE).await?;
        Ok(site)
    }

    async fn import(&self, member: &MemberProcess) -> anyhow::Result<()> {
        let archive = self.images.archive.to_string_lossy();
        member.cli(&["image", "import", &archive]).await?.ok().map(drop)
    }

    async fn ready(&self, node: &str) -> anyhow::Result<()> {
        let api = self.api()?;
        eventually("the node is ready", std::time::Duration::from_secs(60), async || {
            let node = api.get(&format!("/api/v1/nodes/{node}")).await?.want(200)?.json()?;
            let conditions = node["status"]["conditions"].as_array().context("no conditions")?;
            let ready = conditions.iter().find(|one| one["type"] == "Ready");
            ensure!(ready.is_some_and(|one| one["status"] == "True"), "{ready:?}");
            Ok(())
        })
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
