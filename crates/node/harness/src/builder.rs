//! The builder of clusters on a [`NetnsTestbed`].

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

use crate::cluster::Cluster;
use crate::process::MemberProcess;
use crate::status::StatusReport;
use crate::testbed::NetnsTestbed;

/// Starts members, each on the host with its name. The first one founds the cluster, and the others join concurrently.
#[derive(Clone)]
#[must_use]
pub struct ClusterBuilder<'a> {
    testbed: &'a NetnsTestbed,
    runtime: Option<String>,
    flags: Vec<String>,
    commands: Vec<Vec<String>>,
    nodes: usize,
    are_witnesses: bool,
    images: Vec<PathBuf>,
    deadline: Duration,
}

impl<'a> ClusterBuilder<'a> {
    /// Returns a builder of control members without pods.
    pub fn on(testbed: &'a NetnsTestbed) -> Self {
        Self {
            testbed,
            runtime: None,
            flags: Vec::new(),
            commands: Vec::new(),
            nodes: 0,
            are_witnesses: false,
            images: Vec::new(),
            deadline: Duration::from_secs(60),
        }
    }

    /// Sets `--runtime` for all new members.
    pub fn runtime(mut self, runtime: &str) -> Self {
        self.runtime = Some(runtime.to_owned());
        self
    }

    /// Adds flags to all new members.
    pub fn flags(mut self, flags: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        self.flags
            .extend(flags.into_iter().map(|flag| flag.as_ref().to_owned()));
        self
    }

    /// Runs an engenho command on the first member, before the others join.
    pub fn command(mut self, args: &[&str]) -> Self {
        self.commands.push(args.iter().map(|arg| (*arg).to_owned()).collect());
        self
    }

    /// Sets the formation before the others join.
    pub fn formation(self, voters: u8, standbys: u8) -> Self {
        let voters = format!("--voters={voters}");
        let standbys = format!("--standbys={standbys}");
        self.command(&["formation", "set", &voters, &standbys])
    }

    /// Gives the last `count` members the class `node`.
    pub fn nodes(mut self, count: usize) -> Self {
        self.nodes = count;
        self
    }

    /// Makes the members that join witnesses.
    pub fn witnesses(mut self) -> Self {
        self.are_witnesses = true;
        self
    }

    /// Imports an image on each new member with the embedded runtime, once the cluster has its formation.
    pub fn image(mut self, path: &Path) -> Self {
        self.images.push(path.to_owned());
        self
    }

    /// Replaces the timeout of each wait, which is 60 s.
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Adds `count` members to `cluster`, which may be empty, and starts them.
    pub async fn grow(self, cluster: &mut Cluster, count: usize) -> anyhow::Result<()> {
        for _ in 0..count {
            cluster.members.push(cluster.next_member());
        }
        self.start(&mut cluster.members).await
    }

    /// Starts those of `members` that have never run, and waits for their `ready:` lines. Unless the first member is
    /// one of them, it must be running.
    pub async fn start(self, members: impl IntoIterator<Item = &mut MemberProcess>) -> anyhow::Result<()> {
        let mut members = members.into_iter();
        let first = members.next().context("a cluster needs a member")?;
        let mut joiners = Vec::from_iter(members.filter(|member| !member.has_started()));
        let is_founder = !first.has_started();
        if is_founder {
            self.configure(first)?;
            first.up()?;
            first.ready(self.deadline).await?;
        }
        for command in &self.commands {
            let args = Vec::from_iter(command.iter().map(String::as_str));
            first.cli(&args).await?.ok()?;
        }
        let controls = joiners.len().checked_sub(self.nodes).context("too many nodes")?;
        let (controls, nodes) = joiners.split_at_mut(controls);
        self.join(first, controls, &[]).await?;
        self.join(first, nodes, &["--node"]).await?;
        let first = &*first;
        let joiners = joiners.iter().map(|member| &**member);
        let started = Vec::from_iter(is_founder.then_some(first).into_iter().chain(joiners));
        self.import(first, &started).await
    }

    fn configure(&self, member: &mut MemberProcess) -> anyhow::Result<()> {
        self.testbed.host(&member.name)?.take(member);
        if let Some(runtime) = &self.runtime {
            member.runtime.clone_from(runtime);
        }
        member.flags.extend_from_slice(&self.flags);
        Ok(())
    }

    async fn join(
        &self,
        first: &MemberProcess,
        members: &mut [&mut MemberProcess],
        ticket_flags: &[&str],
    ) -> anyhow::Result<()> {
        if members.is_empty() {
            return Ok(());
        }
        let uses = format!("--uses={}", members.len());
        let ticket = first.ticket_with(&[&[uses.as_str()], ticket_flags].concat()).await?;
        for member in members.iter_mut() {
            self.configure(member)?;
            member.join(&ticket, self.are_witnesses)?;
        }
        for member in members {
            member.ready(self.deadline).await?;
        }
        Ok(())
    }

    async fn import(&self, first: &MemberProcess, members: &[&MemberProcess]) -> anyhow::Result<()> {
        if self.images.is_empty() {
            return Ok(());
        }
        let is_settled = |status: &StatusReport| match members.iter().find(|new| status.member(&new.name).is_none()) {
            Some(missing) => Err(format!("{} is not listed", missing.name)),
            None => status.unsettled().map_or(Ok(()), Err),
        };
        first
            .until("the cluster reaches its formation", self.deadline, is_settled)
            .await?;
        for member in members.iter().filter(|member| member.runtime == "embedded") {
            for image in &self.images {
                member.import_path(image).await?;
            }
        }
        Ok(())
    }
}

/// Runs `job` with `hosts` new hosts and an empty cluster, in the network namespace outside the hosts. Then removes the
/// members and hosts. The files are kept if the job fails.
pub fn with_hosts<T: Send>(
    binary: &Path,
    hosts: u8,
    job: impl AsyncFnOnce(&NetnsTestbed, &mut Cluster) -> anyhow::Result<T> + Send,
) -> anyhow::Result<T> {
    let mut cluster = Cluster::empty(binary)?;
    let testbed = NetnsTestbed::new(hosts, cluster.root())?;
    let outside = testbed.outside().clone();
    outside.block_on(async move || {
        let result = job(&testbed, &mut cluster).await;
        let killed = cluster.kill_all().await;
        let removed = testbed.remove();
        let value = result?;
        killed.and(removed)?;
        cluster.finish().await?;
        Ok(value)
    })
}
