//! The members of a running development cluster: their start, their status and the way to a ready one.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use engenho_admin::Client;
use engenho_admin::api::{FullStatus, GetStatus, TicketRequest};
use engenho_cli::output::CommandError;
use engenho_host::identity::{KEY_FILE, has_been_member};

use super::access::{self, UserKubeconfigs};
use super::api_relay::ApiRelay;
use super::discovery::{self, Announcer};
use super::namespaces::MemberNamespaces;
use super::pods::HostSetup;
use super::ports::Ports;
use super::process::{ChildMember, SpawnOptions};
use super::screen::Screen;
use super::{PERIOD, STARTING_PERIOD};

/// Maximum wait for the first member to become ready.
const FIRST_DEADLINE: Duration = Duration::from_secs(60);
/// Lifetime of the ticket for the other members.
const TICKET_LIFE_S: u64 = 600;
/// Timeout of one member's status request.
pub(super) const STATUS_DEADLINE: Duration = Duration::from_secs(2);
/// Interval between checks of the cluster's kubeconfig.
const KUBECONFIG_PERIOD: Duration = Duration::from_secs(5);

pub(super) struct DevCluster {
    pub dir: PathBuf,
    announcer: Option<Announcer>,
    /// Keeps other commands, such as `status --watch`, off the member that the demo kills next.
    pub prefers_followers: bool,
    pub members: Vec<ChildMember>,
    /// The members' network, if they run pods.
    pub host: Option<HostSetup>,
    pub screen: Screen,
    /// The result of the latest poll, if a member answered.
    pub last: Option<FullStatus>,
    copies: Option<UserKubeconfigs>,
    pub relay: ApiRelay,
    /// The kubeconfig to show to the user and its text, once it has been written.
    pub kubeconfig: Option<(PathBuf, String)>,
    kubeconfig_due: Instant,
    started: Instant,
    pub pods_disabled: Option<String>,
    /// Lines to print when the cluster stops.
    pub summary: Vec<String>,
}

impl DevCluster {
    pub(crate) fn new(
        dir: &Path,
        members: Vec<ChildMember>,
        screen: Screen,
        relay: ApiRelay,
        copies: Option<UserKubeconfigs>,
    ) -> Self {
        let first = members.first().map(ChildMember::announcement);
        Self {
            dir: dir.to_owned(),
            announcer: first.and_then(Announcer::start),
            prefers_followers: false,
            members,
            host: None,
            screen,
            last: None,
            copies,
            relay,
            kubeconfig: None,
            kubeconfig_due: Instant::now(),
            started: Instant::now(),
            pods_disabled: None,
            summary: Vec::new(),
        }
    }

    /// Tells the user why the cluster runs no pods.
    pub(crate) fn disable_pods(&mut self, reason: String) {
        self.screen.pin(&format!("pods are disabled: {reason}"));
        self.pods_disabled = Some(reason);
    }

    /// Starts all members, and waits until each is ready or has exited. If `is_strict` is set, the exit of any member is
    /// an error, and the caller sets the deadline.
    pub(crate) async fn start(&mut self, spawn: &SpawnOptions, is_strict: bool) -> Result<(), CommandError> {
        let all: Vec<_> = self.members.iter().map(ChildMember::mesh).collect();
        if self.members.iter().any(ChildMember::has_state) {
            // An existing cluster needs a quorum of its members before any of them is ready.
            let newest = self.members.iter().map(ChildMember::recency).max();
            let mut outdated = Vec::new();
            for (index, member) in self
                .members
                .iter_mut()
                .enumerate()
                .filter(|(_, member)| member.has_state())
            {
                match member.recency() {
                    own @ (_, Some(_)) if Some(own) < newest => outdated.push(index),
                    _ => member.start(spawn, &all, None)?,
                }
            }
            self.wait_until_first_ready(is_strict).await?;
            // After a restore, voters that start together regain their old quorum, and stay a second cluster.
            let epoch = self.last.as_ref().map_or(0, |status| status.cluster.epoch);
            for index in outdated {
                self.members[index].start(spawn, &all, None)?;
                self.wait_until_in_epoch(index, epoch, is_strict).await?;
            }
        } else if let Some(first) = self.members.first_mut() {
            first.start(spawn, &all, None)?;
            self.wait_until_first_ready(is_strict).await?;
        }
        self.join_fresh(spawn).await?;
        while self
            .members
            .iter()
            .any(|member| member.is_alive() && !member.is_ready())
        {
            self.show("Starting the members. Ctrl-C stops them.");
            self.pause().await;
            self.poll().await;
            if is_strict {
                self.require_all_members()?;
            }
        }
        Ok(())
    }

    /// Starts the members that have never been started, with a ticket.
    async fn join_fresh(&mut self, spawn: &SpawnOptions) -> Result<(), CommandError> {
        let all = Vec::from_iter(self.members.iter().map(ChildMember::mesh));
        let fresh = self.members.iter().filter(|member| !member.is_started()).count();
        if fresh > 0 {
            self.expel_lost_members().await?;
            let ticket = self.ticket(fresh as u32).await?;
            let spawn = spawn.for_join(self.last.as_ref().map_or(0, |status| status.cluster.format_level));
            for member in self.members.iter_mut().filter(|member| !member.is_started()) {
                member.start(&spawn, &all, Some(&ticket))?;
            }
        }
        Ok(())
    }

    /// Joins a new member to the running cluster, and waits until it serves the API. It stays listed after an error.
    pub(crate) async fn add(
        &mut self,
        member: ChildMember,
        spawn: &SpawnOptions,
        timeout: Duration,
    ) -> Result<(), CommandError> {
        let deadline = Instant::now() + timeout;
        let index = self.members.len();
        self.members.push(member);
        if let Some(host) = &self.host {
            host.attach(&mut self.members[index]).await?;
        }
        self.join_fresh(spawn).await?;
        loop {
            self.poll().await;
            let member = &self.members[index];
            if member.is_ready() {
                return Ok(());
            }
            if !member.is_alive() || Instant::now() > deadline {
                let message = format!("member {} did not become ready: {}", member.name, member.last_line());
                return Err(member
                    .failure
                    .clone()
                    .unwrap_or_else(|| CommandError::failed(message, "")));
            }
            tokio::time::sleep(2 * STARTING_PERIOD).await;
        }
    }

    /// Stops a member, removes its pods and its namespaces, and returns its ports.
    pub(crate) async fn remove(&mut self, number: u8) -> Option<Ports> {
        let index = self.members.iter().position(|member| member.number == number)?;
        let mut member = self.members.remove(index);
        // The relay and other commands must go to the others.
        self.kubeconfig_due = Instant::now();
        self.poll().await;
        member.terminate();
        member.reap().await;
        if let Some(namespaces) = &mut member.namespaces {
            namespaces.clean().await;
        }
        Some(member.ports)
    }

    /// Waits between two polls of a start. The longer that takes, the more the members need the processor themselves.
    pub(crate) async fn pause(&self) {
        tokio::time::sleep((self.started.elapsed() / 50).clamp(STARTING_PERIOD, PERIOD)).await;
    }

    /// Starts the members that have exited.
    pub(crate) fn restart_exited(&mut self, spawn: &SpawnOptions) -> Result<(), CommandError> {
        let all = Vec::from_iter(self.members.iter().map(ChildMember::mesh));
        // A member without its state would create a cluster of its own.
        let mut exited = self
            .members
            .iter_mut()
            .filter(|member| !member.is_alive() && has_been_member(&member.dir));
        exited.try_for_each(|member| member.start(spawn, &all, None))
    }

    /// Fails with the error of a member that has exited.
    pub(crate) fn require_all_members(&self) -> Result<(), CommandError> {
        let failure = self.members.iter().find_map(|member| member.failure.clone());
        failure.map_or(Ok(()), Err)
    }

    /// Returns the kubeconfig to show to the user.
    pub(crate) fn require_kubeconfig(&self) -> Result<PathBuf, CommandError> {
        let path = self.kubeconfig.as_ref().map(|(path, _)| path.clone());
        path.ok_or_else(|| CommandError::failed("failed to write the cluster's kubeconfig", "see the messages above"))
    }

    pub(crate) fn require_a_member(&self) -> Result<(), CommandError> {
        match self.members.iter().any(ChildMember::is_alive) {
            true => Ok(()),
            false => Err(CommandError::failed(
                "all members exited",
                "see the end of their logs above, or run again with --keep to keep the full logs",
            )),
        }
    }

    /// Returns the commands to try during the demo.
    pub(crate) fn demo_steps(&self, kubeconfig: &Path) -> String {
        let mut status = format!("{}{} status", access::sudo(), access::program());
        if self.announcer.is_none() || !discovery::is_unambiguous(&engenho_cli::global::default_data_dir()) {
            status += &format!(" --data-dir {}", access::shell_word(&self.dir));
        }
        let kubeconfig = access::shell_word(kubeconfig);
        format!("In another terminal:\n  {status}\n  export KUBECONFIG={kubeconfig}")
    }

    /// Shows `headline` and the members in the panel.
    pub(crate) fn show(&mut self, headline: &str) {
        let mut status = self.last.clone();
        // The other members take a while to notice what this process knows.
        for row in status.iter_mut().flat_map(|status| &mut status.cluster.members) {
            if self
                .members
                .iter()
                .any(|member| member.name == row.name && !member.is_alive())
            {
                (row.state, row.api_ready) = ("dead".to_owned(), false);
            }
        }
        let members = status.as_ref().map_or_else(
            || "No member answers.".to_owned(),
            |status| self.screen.binary.summary(status),
        );
        self.screen.show(&format!("\n{headline}\n\n{members}"));
    }

    /// Directs the relay and other commands to the ready members, and first to those in `healthy`.
    async fn route(&mut self, healthy: &[&str]) {
        let cluster = self.last.as_ref().map(|status| &status.cluster);
        let leader = cluster.and_then(|all| all.members.iter().find(|member| Some(member.id) == all.leader));
        let avoided = leader.filter(|_| self.prefers_followers).map(|leader| &leader.name);
        let mut ready = Vec::from_iter(self.members.iter().filter(|member| member.is_ready()));
        ready.sort_by_key(|member| (!healthy.contains(&member.name.as_str()), avoided == Some(&member.name)));
        self.relay
            .set_backends(ready.iter().map(|member| member.backend()).collect());
        let Some(mut announcement) = ready.first().map(|member| member.announcement()) else {
            return;
        };
        if self.kubeconfig_due <= Instant::now() {
            self.kubeconfig_due = Instant::now() + KUBECONFIG_PERIOD;
            if let Err(error) = self.refresh_kubeconfig(&announcement.data_dir).await {
                self.screen
                    .print_event(&format!("failed to write the cluster's kubeconfig: {error:#}"));
            }
        }
        if let Some((path, _)) = &self.kubeconfig {
            announcement.kubeconfig.clone_from(path);
        }
        if let Some(announcer) = &self.announcer {
            announcer.set(announcement);
        }
    }

    async fn refresh_kubeconfig(&mut self, data_dir: &Path) -> anyhow::Result<()> {
        let text = self.relay.refresh_kubeconfig(data_dir).await?;
        let (path, text) = self.kubeconfig.insert((self.relay.kubeconfig.clone(), text));
        if let Some(copies) = &mut self.copies {
            *path = copies.write("dev", text.clone())?;
        }
        Ok(())
    }

    /// Waits until one member is ready. Fails if all have exited or the deadline passes.
    async fn wait_until_first_ready(&mut self, is_strict: bool) -> Result<(), CommandError> {
        let deadline = Instant::now() + FIRST_DEADLINE;
        loop {
            self.poll().await;
            if is_strict {
                self.require_all_members()?;
            }
            if self.members.iter().any(ChildMember::is_ready) {
                return Ok(());
            }
            let started = || self.members.iter().filter(|member| member.is_started());
            if started().all(|member| !member.is_alive()) {
                return Err(CommandError::failed(
                    "the first member exited before it became ready",
                    "see the end of its log above; `engenho doctor` checks this host's prerequisites",
                ));
            }
            if !is_strict && Instant::now() > deadline {
                return Err(CommandError::failed(
                    format!("no member became ready within {} s", FIRST_DEADLINE.as_secs()),
                    "run again with --logs to see the members' logs",
                ));
            }
            self.pause().await;
        }
    }

    /// Waits until a member has reached `epoch`, or has exited.
    async fn wait_until_in_epoch(&mut self, index: usize, epoch: u64, is_strict: bool) -> Result<(), CommandError> {
        let (client, deadline) = (Client::new(&self.members[index].dir), Instant::now() + FIRST_DEADLINE);
        while self.members[index].is_alive() {
            let status = tokio::time::timeout(STATUS_DEADLINE, client.call(&GetStatus)).await;
            if matches!(status, Ok(Ok(status)) if status.cluster.epoch >= epoch) {
                break;
            }
            if !is_strict && Instant::now() > deadline {
                return Err(CommandError::failed(
                    format!("member {} does not follow the restored one", self.members[index].name),
                    "run again with --logs to see the members' logs",
                ));
            }
            self.pause().await;
            self.poll().await;
            if is_strict {
                self.require_all_members()?;
            }
        }
        Ok(())
    }

    /// Frees the names of the members whose directory was deleted, so that new members can take them.
    async fn expel_lost_members(&mut self) -> Result<(), CommandError> {
        let (Some(status), Some(ready)) = (&self.last, self.members.iter().find(|member| member.is_ready())) else {
            return Ok(());
        };
        for member in self.members.iter().filter(|member| !member.is_started()) {
            let name = &member.name;
            if member.dir.join(KEY_FILE).exists() || !status.cluster.members.iter().any(|old| old.name == *name) {
                continue;
            }
            let lost = format!("{name} has lost its directory {}", member.dir.display());
            let request = engenho_admin::access::ExpelRequest {
                member: name.clone(),
                reason: "its directory is lost".to_owned(),
                force: false,
                disk_is_safe: true,
            };
            let expelled = Client::new(&ready.dir).expel(&request).await;
            expelled.map_err(|error| {
                CommandError::failed(
                    format!("{lost}, and cannot be replaced: {error}"),
                    "put the directory back, or delete the cluster and create it again",
                )
            })?;
            self.screen
                .pin(&format!("warning: {lost}; an empty member replaces it"));
        }
        Ok(())
    }

    async fn ticket(&self, uses: u32) -> Result<String, CommandError> {
        let ready = self.members.iter().find(|member| member.is_ready());
        let Some(member) = ready else {
            return Err(CommandError::failed(
                "failed to create a ticket: no member is ready",
                "run again with --logs to see the members' logs",
            ));
        };
        let request = TicketRequest {
            expires_s: TICKET_LIFE_S,
            uses,
            witness: false,
            node: false,
        };
        Ok(Client::new(&member.dir).call(&request).await?.ticket)
    }

    /// Reports members that became ready or exited, and changes in the cluster's status.
    pub(crate) async fn poll(&mut self) {
        for member in &mut self.members {
            if let Some(message) = member.check_exit() {
                self.screen.print_event(&message);
            }
        }
        let statuses = self.members.iter().filter(|member| member.is_alive()).map(|member| {
            let (name, client) = (member.name.clone(), Client::new(&member.dir));
            async move {
                let status = tokio::time::timeout(STATUS_DEADLINE, client.call(&GetStatus)).await;
                (name, status.ok().and_then(Result::ok))
            }
        });
        let statuses = futures_util::future::join_all(statuses).await;
        for (name, status) in &statuses {
            let Some(member) = self.members.iter_mut().find(|member| member.name == *name) else {
                continue;
            };
            let answers = status.as_ref().is_some_and(|status| {
                status
                    .cluster
                    .members
                    .iter()
                    .any(|other| other.is_self && other.api_ready)
            });
            if answers && let Some(copies) = &mut self.copies {
                match copies.refresh(name) {
                    Ok(path) => member.kubeconfig = path,
                    Err(error) if member.is_ready() || error.kind() == std::io::ErrorKind::UnexpectedEof => continue,
                    Err(error) => self.screen.print_event(&format!(
                        "failed to copy the kubeconfig of {name}: {error}; run kubectl with sudo"
                    )),
                }
            }
            if answers && let Some(line) = member.became_ready() {
                self.screen.print(&line);
            }
        }
        // Prefer the status of a member that has a quorum and a known leader.
        let mut seen = Vec::from_iter(
            statuses
                .iter()
                .filter_map(|(name, status)| Some((name, status.as_ref()?))),
        );
        seen.sort_by_key(|(_, status)| (!status.cluster.quorum, status.cluster.leader.is_none()));
        let status = seen.first().map(|(_, status)| *status);
        if let Some((last, status)) = self.last.as_ref().zip(status) {
            for line in self.screen.binary.changes(last, status) {
                self.screen.print_event(&line);
            }
        }
        self.last = status.cloned();
        // Without a quorum, a member that answers may still serve reads.
        let has_quorum = status.is_some_and(|status| status.cluster.quorum);
        let healthy = seen.iter().filter(|(_, status)| status.cluster.quorum == has_quorum);
        self.route(&Vec::from_iter(healthy.map(|(name, _)| name.as_str())))
            .await;
    }

    /// Stops all members gracefully.
    pub(crate) async fn stop(&mut self) {
        self.announcer = None;
        self.screen.close();
        for line in self.summary.iter().map(String::as_str).chain(["stopping all members"]) {
            self.screen.print_event(line);
        }
        for member in &self.members {
            member.terminate();
        }
        futures_util::future::join_all(self.members.iter_mut().map(ChildMember::reap)).await;
    }

    /// Kills the members that still run, and returns their namespaces.
    pub(crate) fn into_namespaces(self) -> Vec<MemberNamespaces> {
        self.members
            .into_iter()
            .filter_map(|member| member.namespaces)
            .collect()
    }
}
