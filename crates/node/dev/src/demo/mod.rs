//! `engenho dev --demo`: an application, the console, and a key that kills the leader while requests are counted.

mod client;
mod load;
pub mod server;
mod workload;

use std::cell::RefCell;
use std::io::IsTerminal;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use engenho_admin::api::FullStatus;
use engenho_cli::component::Component;
use engenho_cli::output::CommandError;
use engenho_cli::process::listen;
use futures_util::FutureExt;
use revoada_core::Role;
use tokio::signal::unix::{Signal, SignalKind};

use self::client::{DemoClient, Node};
use super::process::{ChildMember, SpawnOptions};
use super::{DevCluster, PERIOD, access, keyboard, os};
use crate::flags::DevArgs;

/// Time after which a killed member starts again.
const DOWNTIME: Duration = Duration::from_secs(5);
/// Interval between the counts in plain output.
const REPORT_PERIOD: Duration = Duration::from_secs(10);

/// A demo that may not have started yet.
pub(super) struct Demo {
    kill_signal: Signal,
    client: Option<Rc<DemoClient>>,
    /// A kill waits until the cluster has recovered from the previous one.
    is_kill_requested: bool,
    /// The index of the killed member and the time of the kill, until the cluster has recovered.
    killed: Option<(usize, Instant)>,
}

impl Demo {
    /// Fails if the flags disable a component that the application needs.
    pub(crate) fn new(args: &DevArgs) -> Result<Self, CommandError> {
        use Component::{Controllers, CoreControllers, Proxy, Scheduler};
        if let Some(needed) = args
            .disable
            .iter()
            .find(|part| matches!(part, Controllers | CoreControllers | Proxy | Scheduler))
        {
            return Err(CommandError::usage(
                format!("the application of --demo cannot run with --disable {needed}"),
                "remove one of the two flags",
            ));
        }
        Ok(Self {
            kill_signal: listen(SignalKind::user_defined1())?,
            client: None,
            is_kill_requested: false,
            killed: None,
        })
    }

    /// Runs the demo on a cluster whose members have started. Returns only on an error.
    pub(crate) async fn run(&mut self, cluster: &mut DevCluster, spawn: &SpawnOptions) -> Result<(), CommandError> {
        let failed = |error: anyhow::Error| {
            CommandError::failed(
                format!("failed to start the demo: {error:#}"),
                "check this host with `engenho doctor`, or run again with --logs",
            )
        };
        if let Some(member) = cluster.members.iter().find(|member| !member.is_alive()) {
            return Err(failed(anyhow::anyhow!("{} has exited", member.name)));
        }
        let nodes = Vec::from_iter(cluster.members.iter().filter_map(|member| {
            Some(Node {
                name: member.name.clone(),
                data_dir: member.dir.clone(),
                address: member.namespaces.as_ref()?.address,
            })
        }));
        let kubeconfig = cluster.require_kubeconfig()?;
        let client = Rc::new(DemoClient::new(cluster.relay.kubeconfig.clone()).map_err(failed)?);
        self.client = Some(client.clone());
        cluster.screen.print_event("starting the demo");
        tokio::select! {
            result = Box::pin(client.run(&nodes, &spawn.executable)) => result.map_err(failed),
            result = self.watch(cluster, spawn, &client, &kubeconfig) => result,
        }
    }

    /// Returns a line for each kind of request that has been sent.
    pub(crate) fn counts(&self) -> Vec<String> {
        let all = self.client.iter().flat_map(|client| tallies(client));
        all.filter(|(_, tally)| tally.borrow().sent > 0)
            .map(|(kind, tally)| format!("{kind}s: {}", tally.borrow()))
            .collect()
    }

    async fn watch(
        &mut self,
        cluster: &mut DevCluster,
        spawn: &SpawnOptions,
        client: &DemoClient,
        kubeconfig: &Path,
    ) -> Result<(), CommandError> {
        let mut has_started = false;
        let mut reported = Instant::now();
        loop {
            cluster.poll().await;
            if let Some(urls) = client.urls.take() {
                has_started = true;
                let commands = cluster.demo_steps(kubeconfig);
                let has_keys = cluster.screen.has_panel();
                cluster
                    .screen
                    .pin(&format!("\n{urls}\n{commands}\n\n{}", key_help(has_keys)));
            }
            let mut is_report_due = !cluster.screen.has_panel() && reported.elapsed() >= REPORT_PERIOD;
            if has_started {
                is_report_due |= self.fail_over(cluster, spawn)?;
            }
            if cluster.members.iter().all(ChildMember::is_started) {
                cluster.require_a_member()?;
            }
            let mut ready = Vec::from_iter(cluster.members.iter().filter(|member| member.is_ready()));
            // Followers come first, so that a request survives the next kill.
            let leader = cluster.last.as_ref().and_then(settled_leader);
            ready.sort_by_key(|member| leader == Some(member.name.as_str()));
            let servers = Vec::from_iter(ready.iter().map(|member| member.ports.api));
            client.servers.replace(servers);
            for (kind, tally) in tallies(client) {
                if let Some(error) = tally.borrow_mut().error.take() {
                    cluster.screen.print_event(&format!("{kind} failed: {error}"));
                }
            }
            cluster.summary = self.counts();
            if is_report_due {
                reported = Instant::now();
                self.counts().iter().for_each(|line| cluster.screen.print_event(line));
            }
            cluster.show(&match has_started {
                true => self.counts().join("\n"),
                false => "Starting the demo. Ctrl-C stops all members.".to_owned(),
            });
            tokio::time::sleep(PERIOD).await;
        }
    }

    /// Takes the next step of a failover. Returns true if one has just ended.
    fn fail_over(&mut self, cluster: &mut DevCluster, spawn: &SpawnOptions) -> Result<bool, CommandError> {
        let status = cluster
            .last
            .as_ref()
            .filter(|_| cluster.members.iter().all(ChildMember::is_ready));
        let leader = status
            .and_then(settled_leader)
            .and_then(|name| cluster.members.iter().position(|member| member.name == name));
        if keyboard::typed().to_ascii_lowercase().contains(&b'k') || self.kill_signal.recv().now_or_never().is_some() {
            if leader.is_none() && !self.is_kill_requested {
                cluster
                    .screen
                    .print_event("the leader will be killed once all members are ready");
            }
            self.is_kill_requested = true;
        }
        match (self.killed, leader) {
            (None, Some(index)) if self.is_kill_requested => {
                (self.is_kill_requested, self.killed) = (false, Some((index, Instant::now())));
                let member = &mut cluster.members[index];
                member.kill();
                let line = format!(
                    "killed the leader {}; it starts again in {} s",
                    member.name,
                    DOWNTIME.as_secs()
                );
                cluster.screen.print_event(&line);
            }
            (Some((index, since)), None) if since.elapsed() >= DOWNTIME && !cluster.members[index].is_started() => {
                let all = Vec::from_iter(cluster.members.iter().map(ChildMember::mesh));
                cluster.members[index].start(spawn, &all, None)?;
            }
            (Some(_), Some(index)) => {
                self.killed = None;
                let line = format!("all members are ready again, and {} leads", cluster.members[index].name);
                cluster.screen.print_event(&line);
                return Ok(true);
            }
            _ => {}
        }
        Ok(false)
    }
}

fn tallies(client: &DemoClient) -> [(&'static str, &RefCell<load::Tally>); 2] {
    [("Application request", &client.requests), ("API write", &client.writes)]
}

fn key_help(has_keys: bool) -> String {
    let how = match has_keys {
        true => "Press k".to_owned(),
        false if std::io::stdin().is_terminal() && !os::is_background_job() => "Press k and Enter".to_owned(),
        false => format!("Run `{}kill -USR1 {}`", access::sudo(), std::process::id()),
    };
    format!("{how} to kill the leader's process (not its pods). Ctrl-C stops all members.")
}

/// Returns the leader's name, if every member is ready and the cluster has all its voters.
fn settled_leader(status: &FullStatus) -> Option<&str> {
    let cluster = &status.cluster;
    let voters = cluster
        .members
        .iter()
        .filter(|member| member.role == Role::Voter)
        .count();
    let is_settled = cluster.quorum
        && cluster.transitions.is_empty()
        && voters >= cluster.formation.voters
        && cluster
            .members
            .iter()
            .all(|member| member.api_ready && member.state == "alive");
    let leader = cluster
        .members
        .iter()
        .find(|member| Some(member.id) == cluster.leader)?;
    is_settled.then_some(leader.name.as_str())
}
