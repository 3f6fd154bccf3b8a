//! A cluster of local member processes.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tempfile::TempDir;

use crate::api::ApiClient;
use crate::process::MemberProcess;
use crate::samples::Samples;
use crate::status::StatusReport;
use crate::wait::{POLL_INTERVAL, eventually, eventually_every};

/// Timeout from a member's start to its `ready:` line. It allows for unoptimised builds on a busy machine.
const READY: Duration = Duration::from_secs(60);

/// A cluster of local processes. If it is dropped without [`finish`](Cluster::finish), the test has failed, so its
/// files are kept and their location is printed.
pub struct Cluster {
    /// Members in start order.
    pub members: Vec<MemberProcess>,
    binary: PathBuf,
    dir: Option<TempDir>,
    root: PathBuf,
}

impl Cluster {
    /// Founds a cluster of one member, `n1`.
    pub async fn found(binary: &Path) -> anyhow::Result<Self> {
        let mut cluster = Self::empty(binary)?;
        cluster.add(&[]).await?;
        Ok(cluster)
    }

    /// Starts another member with these flags. The first member founds the cluster.
    pub async fn add(&mut self, flags: &[&str]) -> anyhow::Result<()> {
        let mut member = self.next_member();
        member.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        match self.members.first() {
            Some(first) => member.join(&first.ticket(1).await?, false)?,
            None => member.up()?,
        }
        member.ready(READY).await?;
        self.members.push(member);
        Ok(())
    }

    /// Creates a cluster directory without members.
    pub fn empty(binary: &Path) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("engenho-").tempdir()?;
        let root = dir.path().to_owned();
        Ok(Self {
            members: Vec::new(),
            binary: binary.to_owned(),
            dir: Some(dir),
            root,
        })
    }

    /// Starts a cluster of `count` members and waits until it has reached its formation.
    pub async fn start(binary: &Path, count: usize) -> anyhow::Result<Self> {
        let mut cluster = Self::found(binary).await?;
        cluster.grow(count.saturating_sub(1)).await?;
        cluster.settled(Duration::from_secs(90)).await?;
        Ok(cluster)
    }

    /// Returns the parent of all data directories.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns an unstarted member with the next name.
    pub fn next_member(&self) -> MemberProcess {
        MemberProcess::new(&self.binary, &self.root, &format!("n{}", self.members.len() + 1))
    }

    /// Starts `count` more members concurrently. Returns each one's time from start to `apiReady`, as seen by the first
    /// running member.
    pub async fn grow(&mut self, count: usize) -> anyhow::Result<Samples> {
        if count == 0 {
            return Ok(Samples::default());
        }
        let ticket = self.running()?.ticket(u32::try_from(count)?).await?;
        let started = Instant::now();
        let mut waiting = Vec::new();
        for _ in 0..count {
            let mut member = self.next_member();
            member.join(&ticket, false)?;
            waiting.push(member.name.clone());
            self.members.push(member);
        }
        let mut samples = Samples::default();
        eventually_every(
            "the API of every new member is ready",
            READY,
            POLL_INTERVAL,
            async || {
                let status = self.status().await?;
                waiting.retain(|name| {
                    let ready = status.member(name).is_some_and(|member| member.api_ready);
                    if ready {
                        samples.add(started.elapsed());
                    }
                    !ready
                });
                match waiting.as_slice() {
                    [] => Ok(()),
                    names => bail!("{} not ready", names.join(", ")),
                }
            },
        )
        .await
        .with_context(|| self.tails(15))?;
        Ok(samples)
    }

    /// Returns the first running member.
    pub fn running(&self) -> anyhow::Result<&MemberProcess> {
        self.members
            .iter()
            .find(|member| member.is_running())
            .context("no member is running")
    }

    /// Returns the status as seen by the first running member.
    pub async fn status(&self) -> anyhow::Result<StatusReport> {
        self.running()?.status().await
    }

    /// Returns the member with this name.
    pub fn member(&self, name: &str) -> anyhow::Result<&MemberProcess> {
        self.members
            .iter()
            .find(|member| member.name == name)
            .with_context(|| format!("no member {name}"))
    }

    /// Returns the member with this name.
    pub fn member_mut(&mut self, name: &str) -> anyhow::Result<&mut MemberProcess> {
        self.members
            .iter_mut()
            .find(|member| member.name == name)
            .with_context(|| format!("no member {name}"))
    }

    /// Waits until the first running member reports a leader that is running, and returns its name.
    pub async fn leader(&self) -> anyhow::Result<String> {
        eventually("a leader is elected", Duration::from_secs(20), async || {
            let status = self.status().await?;
            let name = status.leader_name().context("no leader is known")?.to_owned();
            if !self.member(&name)?.is_running() {
                bail!("{name} is dead but still reported as the leader");
            }
            Ok(name)
        })
        .await
    }

    /// Returns API clients of all running members except `name`.
    pub fn clients_without(&self, name: &str) -> anyhow::Result<Vec<ApiClient>> {
        self.members
            .iter()
            .filter(|member| member.is_running() && member.name != name)
            .map(MemberProcess::api)
            .collect()
    }

    /// Waits until the cluster has its formation, all members are alive and serve the API, and no transition is in
    /// flight. Every running member must report this, because one that has just started may have a stale view.
    pub async fn settled(&self, deadline: Duration) -> anyhow::Result<StatusReport> {
        let settled = eventually("the cluster reaches its formation", deadline, async || {
            let mut last: Option<StatusReport> = None;
            for member in self.members.iter().filter(|member| member.is_running()) {
                let status = member.status().await?;
                if let Some(reason) = status.unsettled() {
                    bail!("{} reports: {reason}", member.name);
                }
                if let Some(other) = last.filter(|other| (other.term, &other.leader) != (status.term, &status.leader)) {
                    bail!(
                        "{} reports the leader {:?}, but another member reports {:?}",
                        member.name,
                        status.leader_name(),
                        other.leader_name()
                    );
                }
                last = Some(status);
            }
            last.context("no member is running")
        });
        settled.await.with_context(|| self.tails(25))
    }

    /// Sends SIGKILL to every running member.
    pub async fn kill_all(&mut self) -> anyhow::Result<()> {
        for member in self.members.iter_mut().filter(|member| member.is_running()) {
            member.kill().await?;
        }
        Ok(())
    }

    /// Sends SIGTERM to all running members at once, and waits for them to exit.
    pub async fn stop_all(&mut self, deadline: Duration) -> anyhow::Result<()> {
        for member in self.members.iter().filter(|member| member.is_running()) {
            member.signal(rustix::process::Signal::TERM)?;
        }
        for member in self.members.iter_mut().filter(|member| member.is_running()) {
            member.exit(deadline).await?;
        }
        Ok(())
    }

    /// Runs `engenho up` for every stopped member, and waits until all members are ready.
    pub async fn restart_all(&mut self) -> anyhow::Result<()> {
        for member in self.members.iter_mut().filter(|member| !member.is_running()) {
            member.up()?;
        }
        for member in &mut self.members {
            member.ready(READY).await?;
        }
        Ok(())
    }

    /// Ends a successful test: kills every process and removes the files.
    pub async fn finish(mut self) -> anyhow::Result<()> {
        self.kill_all().await?;
        if let Some(dir) = self.dir.take() {
            dir.close()?;
        }
        Ok(())
    }

    /// Returns the last lines of every member's log.
    pub fn tails(&self, lines: usize) -> String {
        let mut text = String::new();
        for member in &self.members {
            text.push_str(&format!("--- {} ---\n{}\n", member.name, member.log_tail(lines)));
        }
        text
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(dir) = self.dir.take() {
            eprintln!(
                "{}\nkept the files of this cluster in {}",
                self.tails(20),
                dir.keep().display()
            );
        }
    }
}
