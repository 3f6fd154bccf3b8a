//! The members or etcd servers under test, and their faults.

use std::fs::OpenOptions;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_etcd_wire::etcdserverpb::kv_client::KvClient;
use engenho_etcd_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use engenho_etcd_wire::etcdserverpb::{RangeRequest, StatusRequest};
use engenho_harness::{Cluster, ClusterBuilder, Direction, Host, NetnsTestbed, etcd, eventually};
use tokio::process::{Child, Command};

const SETTLED: Duration = Duration::from_secs(120);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Duration of the traffic under each new leader, and after each recovery.
const HOLD: Duration = Duration::from_secs(1);

/// A fault. Each one ends with all servers serving again.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum Fault {
    /// Kill the leader, and start it again once another server leads
    Kill,
    /// Cut the leader off from its peers, but not from its clients, until another server leads
    Partition,
    /// Kill all servers, and start them again
    KillAll,
}

/// One server on each host of a testbed.
pub(crate) struct Servers<'a> {
    testbed: &'a NetnsTestbed,
    cluster: &'a mut Cluster,
    /// The etcd processes, each with the command that starts it. Empty if the servers are the cluster's members.
    etcd: Vec<(Child, Command)>,
    urls: Vec<String>,
}

impl<'a> Servers<'a> {
    /// Starts members, or else the program `etcd`, and waits until all of them serve.
    pub(crate) async fn start(
        testbed: &'a NetnsTestbed,
        cluster: &'a mut Cluster,
        etcd: Option<&Path>,
        flags: &[String],
    ) -> anyhow::Result<Self> {
        let (hosts, mut processes) = (testbed.hosts(), Vec::new());
        let url = |host: &Host| match etcd {
            Some(_) => format!("http://{}:2379", host.address),
            None => format!("unix://{}/etcd.sock", host.data_dir.display()),
        };
        if let Some(program) = etcd {
            for host in hosts {
                let mut command = etcd_command(program, host, hosts, &url(host))?;
                processes.push((command.args(flags).spawn()?, command));
            }
        } else {
            ClusterBuilder::on(testbed)
                .flags(flags)
                .grow(cluster, hosts.len())
                .await?;
            cluster.settled(SETTLED).await?;
        }
        let servers = Self {
            testbed,
            cluster,
            etcd: processes,
            urls: hosts.iter().map(url).collect(),
        };
        servers.leader(None).await?;
        Ok(servers)
    }

    /// Returns the flags that describe these servers to the checker.
    pub(crate) fn checker_flags(&self) -> [String; 4] {
        let dirs = self.testbed.hosts().iter().map(|host| host.data_dir.to_string_lossy());
        [
            format!("--server={}", if self.etcd.is_empty() { "engenho" } else { "etcd" }),
            format!("--endpoints={}", self.urls.join(",")),
            format!("--data-dirs={}", Vec::from_iter(dirs).join(",")),
            format!("--results={}", self.cluster.root().display()),
        ]
    }

    /// Injects a fault, and waits for the recovery.
    pub(crate) async fn inject(&mut self, fault: Fault) -> anyhow::Result<()> {
        let (testbed, leader) = (self.testbed, self.leader(None).await?);
        let name = &testbed.hosts()[leader].name;
        let peers = || testbed.hosts().iter().filter(|host| host.name != *name);
        match fault {
            Fault::Kill => {
                self.kill(leader).await?;
                self.serve_without(Some(leader)).await?;
                self.restart(leader)?;
            }
            Fault::Partition => {
                peers().try_for_each(|peer| testbed.cut(name, &peer.name, Direction::Both))?;
                self.serve_without(Some(leader)).await?;
                peers().try_for_each(|peer| testbed.heal(name, &peer.name, Direction::Both))?;
            }
            Fault::KillAll => {
                self.kill_all().await?;
                (0..self.urls.len()).try_for_each(|index| self.restart(index))?;
            }
        }
        let next = &testbed.hosts()[self.serve_without(None).await?].name;
        println!("{fault:?}: the leader was {name}, and is {next}");
        Ok(())
    }

    /// Kills all servers. Fails if one has exited by itself.
    pub(crate) async fn kill_all(&mut self) -> anyhow::Result<()> {
        for index in 0..self.urls.len() {
            self.kill(index).await?;
        }
        Ok(())
    }

    async fn kill(&mut self, index: usize) -> anyhow::Result<()> {
        if let Some((child, _)) = self.etcd.get_mut(index) {
            ensure!(child.try_wait()?.is_none(), "etcd has exited");
            return Ok(child.kill().await?);
        }
        let member = &mut self.cluster.members[index];
        ensure!(member.is_running(), "{} has exited", member.name);
        member.kill().await
    }

    fn restart(&mut self, index: usize) -> anyhow::Result<()> {
        match self.etcd.get_mut(index) {
            Some((child, command)) => *child = command.spawn()?,
            None => self.cluster.members[index].up()?,
        }
        Ok(())
    }

    /// Lets the traffic run under a leader other than `absent`, and returns that leader.
    async fn serve_without(&self, absent: Option<usize>) -> anyhow::Result<usize> {
        let leader = self.leader(absent).await?;
        tokio::time::sleep(HOLD).await;
        Ok(leader)
    }

    /// Waits until all servers except `absent` serve and one of them leads, and returns its index.
    async fn leader(&self, absent: Option<usize>) -> anyhow::Result<usize> {
        eventually("the servers have a leader", SETTLED, async || {
            let mut leader = None;
            for (index, url) in self.urls.iter().enumerate() {
                if Some(index) != absent && tokio::time::timeout(PROBE_TIMEOUT, is_leader(url)).await?? {
                    leader = Some(index);
                }
            }
            leader.context("none of them leads")
        })
        .await
    }
}

/// Returns whether a server leads. Fails unless it serves a linearizable read.
async fn is_leader(url: &str) -> anyhow::Result<bool> {
    let channel = etcd::connect(url)?;
    let read = RangeRequest {
        key: "probe".into(),
        ..Default::default()
    };
    KvClient::new(channel.clone()).range(read).await?;
    let status = MaintenanceClient::new(channel)
        .status(StatusRequest {})
        .await?
        .into_inner();
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}

fn etcd_command(program: &Path, host: &Host, hosts: &[Host], url: &str) -> anyhow::Result<Command> {
    let peer = |host: &Host| format!("http://{}:2380", host.address);
    let all = Vec::from_iter(hosts.iter().map(|host| format!("{}={}", host.name, peer(host))));
    let log = host.data_dir.with_extension("log");
    let mut command = Command::from(host.netns.command(program));
    command
        .args(["--name", &host.name, "--initial-cluster", &all.join(",")])
        .args([
            "--listen-peer-urls",
            &peer(host),
            "--initial-advertise-peer-urls",
            &peer(host),
        ])
        .args(["--listen-client-urls", url, "--advertise-client-urls", url])
        .arg("--data-dir")
        .arg(&host.data_dir)
        .stdin(Stdio::null())
        .stderr(OpenOptions::new().create(true).append(true).open(log)?)
        .kill_on_drop(true);
    Ok(command)
}
