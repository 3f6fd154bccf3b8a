//! Members on hosts whose mounts and pods outlive the member's process.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::{ClusterBuilder, MemberProcess, NetnsTestbed, StatusReport};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use crate::conformance::cluster::INIT;

const DEADLINE: Duration = Duration::from_secs(180);
/// The containers' logs in a data directory.
pub(crate) const POD_LOGS: &str = "log/pods";
/// Keeps a host's changes to `/etc` and `/opt`, where CNI plugins install themselves, off this machine.
const OVERLAYS: &str = r#"set -e
mount -t tmpfs tmpfs /mnt
for folder in /etc /opt; do
  mkdir -m 755 "/mnt$folder" "/mnt$folder.work"
  mount -t overlay overlay -o "lowerdir=$folder,upperdir=/mnt$folder,workdir=/mnt$folder.work" "$folder"
done
"#;

/// The members, and the processes that keep their hosts' namespaces alive.
pub(crate) struct Hosts {
    pub members: Vec<MemberProcess>,
    /// True if each host has a PID namespace. The process of a member is then a child of `nsenter`.
    has_own_pids: bool,
    _inits: Vec<Child>,
}

impl Hosts {
    /// Forms a cluster that pulls all images from the registry. The members' logs go to `out`.
    pub(crate) async fn start(
        testbed: &NetnsTestbed,
        registry: SocketAddr,
        binary: &Path,
        flags: &[String],
        root: &Path,
        out: &Path,
    ) -> anyhow::Result<Self> {
        let registries = root.join("registries.yaml");
        fs::write(&registries, format!("'*': {{mirrors: ['http://{registry}']}}\n"))?;
        fs::write(
            root.join("resolv.conf"),
            format!("nameserver {}\n", testbed.outside_address()),
        )?;
        fs::write(root.join("hosts"), "127.0.0.1 localhost\n::1 localhost\n")?;
        // The original may be in a directory that is not visible on the hosts.
        let installed = root.join("engenho");
        fs::hard_link(binary, &installed).or_else(|_| fs::copy(binary, &installed).map(drop))?;

        let script = [OVERLAYS, INIT].concat();
        let has_standard_paths = flags.iter().any(|flag| flag == "--standard-paths");
        // Add-ons that expect the standard paths also search the host's processes, and enter the namespaces of PID 1.
        let own_pids = has_standard_paths.then_some(["--pid", "--mount-proc", "--kill-child"]);
        let (mut members, mut inits) = (Vec::new(), Vec::new());
        for host in testbed.hosts() {
            let mut init = Command::from(host.netns.command("unshare"))
                .args(own_pids.iter().flatten())
                .args(["--mount", "--uts", "--ipc", "sh", "-c", &script, "init", &host.name])
                .arg(root)
                .args([
                    "sh",
                    "-c",
                    &fs::read_to_string(super::folder().join("host.sh"))?,
                    "host",
                ])
                .arg(&host.data_dir)
                .args(has_standard_paths.then(|| host.cgroup_name()))
                .stdout(Stdio::piped())
                .kill_on_drop(true)
                .spawn()?;
            let booted = init.stdout.take().context("no output")?.read_u8().await;
            booted.with_context(|| format!("failed to create the mounts of {}", host.name))?;
            let pid = init.id().context("the host is gone")?;
            let enter = match has_standard_paths {
                true => format!("nsenter --mount --uts --ipc --pid --target {}", only_child(pid)?),
                false => format!("nsenter --mount --uts --ipc --target {pid}"),
            };
            let mut member = MemberProcess::new(&installed, root, &host.name);
            member.wrapper = enter.split(' ').map(Into::into).collect();
            member.keep_log_in(out)?;
            members.push(member);
            inits.push(init);
        }
        ClusterBuilder::on(testbed)
            .runtime("embedded")
            .flags([format!("--registries={}", registries.display())])
            .flags(flags)
            .start(&mut members)
            .await?;
        let hosts = Self {
            members,
            has_own_pids: own_pids.is_some(),
            _inits: inits,
        };
        hosts.settled().await?;
        Ok(hosts)
    }

    /// Returns each host's `/var/log/pods`.
    pub(crate) fn pod_logs(&self) -> Vec<PathBuf> {
        self.members
            .iter()
            .map(|member| member.data_dir().join(POD_LOGS))
            .collect()
    }

    /// Waits until every member sees all voters, and returns the index of the leader.
    pub(crate) async fn settled(&self) -> anyhow::Result<usize> {
        let settled = |status: &StatusReport| match status.live_votes() == self.members.len() {
            true => status.unsettled().map_or(Ok(()), Err),
            false => Err(format!("{} members vote", status.live_votes())),
        };
        let mut leader = None;
        for member in &self.members {
            ensure!(member.is_running(), "{} exited:\n{}", member.name, member.log_tail(20));
            let status = member.until("roles are stable", DEADLINE, settled).await?;
            leader = self
                .members
                .iter()
                .position(|member| status.leader_name() == Some(&member.name));
        }
        leader.context("the cluster has no leader")
    }

    /// Kills the leader's process, and starts it again once another member leads, if there is one.
    pub(crate) async fn fail_over(&mut self) -> anyhow::Result<()> {
        let leader = self.settled().await?;
        let member = &mut self.members[leader];
        if self.has_own_pids {
            let pid = only_child(member.pid().context("the leader is not running")?)?;
            kill_process(Pid::from_raw(pid).context("invalid process ID")?, Signal::KILL)?;
            member.exit(DEADLINE).await?;
        } else {
            member.kill().await?;
        }
        let killed = self.members[leader].name.clone();
        println!("killed the leader {killed}");
        let replaced = |status: &StatusReport| match status.leader_name() {
            Some(name) if name != killed => Ok(()),
            name => Err(format!("the leader is {name:?}")),
        };
        if let Some(survivor) = self.members.iter().find(|member| member.name != killed) {
            survivor.until("another member leads", DEADLINE, replaced).await?;
        }
        self.members[leader].up()?;
        self.members[leader].ready(DEADLINE).await?;
        self.settled().await.map(drop)
    }
}

/// Returns the ID of the only child of a process.
fn only_child(parent: u32) -> anyhow::Result<i32> {
    let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"))?;
    let child = children.trim().parse();
    child.with_context(|| format!("want one child of the process {parent}, not {children:?}"))
}
