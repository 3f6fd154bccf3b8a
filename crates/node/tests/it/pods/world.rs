//! The environment of a pod test (members on hosts, images and kubectl), and the runner of a test's parts.

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use engenho_admin::api::GetStatus;
use engenho_harness::images::{self, Images};
use engenho_harness::{Cluster, ClusterBuilder, Host, Kubectl, NetnsTestbed, Uplink, eventually};

use super::containerd::Containerd;
use super::session::{ProbeResult, Session};
use super::{SOON, containerd};
use crate::support::{SETTLED, binary, little_disk, slot, until_node_is_ready};

/// Timeout of one part, long enough for a five-minute outage.
const PART: Duration = Duration::from_secs(420);
const DUAL_STACK: [&str; 5] = [
    "--pod-cidr=10.244.0.0/16,fd00:244::/56",
    "--service-cidr=10.96.0.0/16,fd00:96::/112",
    "--pod-encryption=off",
    "--direct-routes",
    "--pod-mtu=1400",
];
/// Kubelet configuration with absolute disk thresholds, so that the usage of this machine's disk does not matter.
const KUBELET_CONFIG: &str = r#"
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
podPidsLimit: 300
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 100Mi, nodefs.available: 35Mi, imagefs.available: 35Mi}
"#;

/// The role of a test host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostKind {
    RunsPods,
    /// Runs pods with `--pod-encryption`.
    Encrypts,
    /// Runs dual-stack pods, with direct routes instead of the overlay.
    HasDualStack,
    /// Runs pods with containerd and external CNI plugins.
    RunsContainerd,
    /// Serves the API and runs no pods.
    Serves,
    /// Has a small disk, and runs only pods that tolerate its taint.
    HasLittleDisk,
    /// Runs pods as a member of the class `node`. Such hosts must be listed last.
    IsNode,
}

/// A cluster that runs pods.
pub(crate) struct World {
    pub cluster: Cluster,
    pub ground: NetnsTestbed,
    pub images: Images,
    pub containerd: Option<Containerd>,
    pub kubectl: Kubectl,
}

/// Returns the reason that pod tests cannot run here, if any.
pub(crate) fn missing() -> Option<String> {
    let systems = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
    let overlay = !systems.split_whitespace().any(|system| system == "overlay");
    NetnsTestbed::missing()
        .or_else(images::missing)
        .or_else(|| overlay.then(|| "the kernel has no overlayfs".to_owned()))
        .or_else(|| {
            let none = Kubectl::all(Path::new("")).is_empty();
            none.then(|| {
                "there is no kubectl in PATH or ENGENHO_KUBECTL; scripts/install-test-tools.sh gets one".to_owned()
            })
        })
}

/// Runs a test on the hosts `n1`, `n2` and so on. The test's threads and commands run outside the hosts and can reach
/// all of them. `voters` overrides the default formation.
pub(crate) fn on_hosts(
    machines: &[HostKind],
    voters: Option<u8>,
    test: impl AsyncFnOnce(&mut World) -> anyhow::Result<()> + Send,
) {
    on_sites(machines, &[], voters, test);
}

/// Like [`on_hosts`], with each host on a site of its own, unless `uplinks` is empty.
pub(crate) fn on_sites(
    machines: &[HostKind],
    uplinks: &[Uplink],
    voters: Option<u8>,
    test: impl AsyncFnOnce(&mut World) -> anyhow::Result<()> + Send,
) {
    let others = || match machines.contains(&HostKind::RunsContainerd) {
        true => containerd::missing(),
        false => None,
    };
    if let Some(reason) = missing().or_else(others) {
        eprintln!("skipped: {reason}");
        return;
    }
    let _slot = slot();
    let mut world = World::with_uplinks(machines.len(), uplinks).expect("hosts");
    let outside = world.ground.outside().clone();
    let result = outside.block_on(async move || {
        world.start(machines, voters).await?;
        test(&mut world).await?;
        world.finish().await
    });
    if let Err(error) = result {
        panic!("{error:#}");
    }
}

impl World {
    pub(crate) fn new(hosts: usize) -> anyhow::Result<Self> {
        Self::with_uplinks(hosts, &[])
    }

    fn with_uplinks(hosts: usize, uplinks: &[Uplink]) -> anyhow::Result<Self> {
        let images = images::make(Path::new(env!("CARGO_TARGET_TMPDIR")))?;
        let cluster = Cluster::empty(binary())?;
        let cache = cluster.root().join("kubectl-cache");
        Ok(Self {
            kubectl: Kubectl::all(&cache).into_iter().next().context("no kubectl")?,
            ground: match uplinks {
                [] => NetnsTestbed::new(u8::try_from(hosts)?, cluster.root())?,
                _ => NetnsTestbed::with_uplinks(uplinks, cluster.root())?,
            },
            images,
            containerd: None,
            cluster,
        })
    }

    pub(crate) async fn start(&mut self, machines: &[HostKind], voters: Option<u8>) -> anyhow::Result<()> {
        let started = Instant::now();
        let config = self.cluster.root().join("kubelet.yaml");
        std::fs::write(&config, KUBELET_CONFIG)?;
        for machine in machines {
            let mut member = self.cluster.next_member();
            match machine {
                HostKind::Serves => {}
                HostKind::RunsPods => {
                    member.runtime = "embedded".to_owned();
                    // The store is always over this quota, so only used, pinned and new images are kept.
                    let quota = [
                        "--image-quota",
                        "1Mi",
                        "--pin-image",
                        images::SERVER,
                        "--pin-image",
                        images::SERVER_NEXT,
                    ];
                    member.flags.extend(quota.map(str::to_owned));
                }
                HostKind::IsNode => member.runtime = "embedded".to_owned(),
                HostKind::Encrypts => {
                    member.runtime = "embedded".to_owned();
                    member.flags.push("--pod-encryption=on".to_owned());
                }
                HostKind::HasDualStack => {
                    member.runtime = "embedded".to_owned();
                    member.flags.extend(DUAL_STACK.map(str::to_owned));
                }
                HostKind::RunsContainerd => {
                    let containerd = Containerd::start(self.ground.host(&member.name)?, &self.images).await?;
                    member.runtime = containerd.runtime();
                    let plugins = containerd.plugins().to_string_lossy().into_owned();
                    member.flags.extend(["--cni".to_owned(), plugins]);
                    self.containerd = Some(containerd);
                }
                HostKind::HasLittleDisk => {
                    member.runtime = "embedded".to_owned();
                    member
                        .flags
                        .extend(["--taint", "disk=little:NoSchedule"].map(str::to_owned));
                    little_disk(member.data_dir())?;
                }
            }
            if member.runtime != "none" {
                let config = config.to_string_lossy().into_owned();
                member.flags.extend(["--kubelet-config".to_owned(), config]);
            }
            self.cluster.members.push(member);
        }
        let nodes = machines.iter().filter(|machine| **machine == HostKind::IsNode).count();
        let mut builder = ClusterBuilder::on(&self.ground)
            .nodes(nodes)
            .image(&self.images.archive)
            .image(&self.images.layout)
            .deadline(SETTLED);
        if let Some(voters) = voters {
            builder = builder.formation(voters, 0);
        }
        let started_all = builder.start(&mut self.cluster.members).await;
        started_all.with_context(|| self.cluster.tails(20))?;
        self.cluster.settled(SETTLED).await?;
        // A node has no kubeconfig of its own, so issue one for sessions through it.
        for node in self.cluster.members.iter().rev().take(nodes) {
            let server = eventually("the node logs its URL", SETTLED, async || {
                let log = node.log_tail(10_000);
                let server = log.split("ready: ").nth(1).and_then(|rest| rest.split_once(' '));
                Ok(server.context("no URL")?.0.to_owned())
            });
            let server = server.await?;
            let out = node.kubeconfig().to_string_lossy().into_owned();
            let issue = ["kubeconfig", "--server", &server, "--out", &out];
            self.cluster.members[0].cli(&issue).await?.ok()?;
        }
        for member in self.cluster.members.iter().filter(|member| member.runtime != "none") {
            let ready = until_node_is_ready(&self.cluster.members[0].api()?, &member.name).await;
            ready.with_context(|| format!("{}\n{}", member.name, member.log_tail(30)))?;
        }
        eprintln!(
            "{} hosts after {:.1} s",
            machines.len(),
            started.elapsed().as_secs_f64()
        );
        Ok(())
    }

    /// Starts the stopped members and waits for all kubelets. Nodes cannot show that, because they stay Ready meanwhile.
    pub(crate) async fn restart_all(&mut self) -> anyhow::Result<()> {
        self.cluster.restart_all().await?;
        eventually("the kubelets are ready", SOON, async || {
            for member in &self.cluster.members {
                let status = engenho_admin::Client::new(member.data_dir()).call(&GetStatus).await?;
                ensure!(
                    status.pods_not_ready.is_none(),
                    "{}: {:?}",
                    member.name,
                    status.pods_not_ready
                );
            }
            Ok(())
        })
        .await
    }

    pub(crate) async fn finish(self) -> anyhow::Result<()> {
        let Self {
            mut cluster,
            ground,
            images,
            containerd,
            ..
        } = self;
        cluster.kill_all().await?;
        drop(containerd);
        let hosts = ground.hosts().to_vec();
        ground.remove()?;
        let groups: Vec<PathBuf> = hosts.iter().flat_map(Host::cgroups).collect();
        ensure!(groups.is_empty(), "leftover cgroups: {groups:?}");
        cluster.finish().await?;
        images.remove()
    }

    /// Returns kubectl through the first member.
    pub(crate) fn session(&self) -> Session<'_> {
        Session::new(&self.kubectl, &self.cluster.members[0])
    }

    /// Probes test servers from a host, or from outside if `host` is `None`.
    pub(crate) fn ask_from(&self, host: Option<&str>, questions: &[String]) -> anyhow::Result<Vec<ProbeResult>> {
        let mut command = match host {
            Some(host) => self.ground.host(host)?.netns.command(&self.images.server),
            None => Command::new(&self.images.server),
        };
        let output = command.arg("ask").args(questions).output()?;
        ProbeResult::all(&String::from_utf8_lossy(&output.stdout))
    }

    /// Resolves names at the cluster DNS address from a host.
    pub(crate) fn names_from(&self, host: &str, names: &[&str]) -> anyhow::Result<Vec<ProbeResult>> {
        let mut command = self.ground.host(host)?.netns.command(&self.images.server);
        let output = command.args(["names", "--at", "10.96.0.10"]).args(names).output()?;
        ProbeResult::all(&String::from_utf8_lossy(&output.stdout))
    }

    /// Probes until every URL responds.
    pub(crate) async fn until_answered(
        &self,
        host: Option<&str>,
        questions: &[String],
    ) -> anyhow::Result<Vec<ProbeResult>> {
        eventually("all probes succeed", SOON, async || {
            let answers = self.ask_from(host, questions)?;
            match answers.iter().find(|answer| answer.result.is_err()) {
                None => Ok(answers),
                Some(answer) => bail!("{answer:?}"),
            }
        })
        .await
    }
}

/// Fails a scenario, or a part of a test, that hangs.
pub(crate) async fn with_deadline(scenario: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let deadline = engenho_harness::scaled(PART);
    let done = tokio::time::timeout(deadline, Box::pin(scenario)).await;
    done.unwrap_or_else(|_| Err(anyhow::anyhow!("not done after {} s", deadline.as_secs())))
}

/// Runs the parts of a test and collects their failures.
#[derive(Default)]
pub(crate) struct Parts {
    failed: Vec<String>,
}

impl Parts {
    /// Runs one part, unless `ENGENHO_TEST_PARTS` excludes it.
    pub(crate) fn run<'a>(
        &'a mut self,
        name: &'a str,
        part: impl Future<Output = anyhow::Result<()>> + 'a,
    ) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        let wanted = std::env::var("ENGENHO_TEST_PARTS").unwrap_or_default();
        if !wanted.is_empty() && !wanted.split(',').any(|word| name.contains(word)) {
            return Box::pin(async {});
        }
        Box::pin(async move {
            let started = Instant::now();
            let done = with_deadline(part).await;
            let took = started.elapsed().as_secs_f64();
            match done {
                Ok(()) => eprintln!("{name}: ok after {took:.1} s"),
                Err(error) => {
                    eprintln!("{name}: FAILED after {took:.1} s: {error:#}");
                    self.failed.push(format!("{name}: {error:#}"));
                }
            }
        })
    }

    /// Fails if any part failed.
    pub(crate) fn end(self) -> anyhow::Result<()> {
        match self.failed.as_slice() {
            [] => Ok(()),
            failed => bail!("{} parts failed:\n{}", failed.len(), failed.join("\n")),
        }
    }
}
