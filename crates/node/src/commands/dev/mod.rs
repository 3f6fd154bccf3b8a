//! `engenho dev`: a disposable cluster whose members are child processes of this executable.

mod access;
mod cluster_dir;
pub(crate) mod demo;
pub(super) mod discovery;
mod follow;
mod keyboard;
mod mount_point;
mod namespaces;
mod os;
mod pods;
mod process;
mod relay;
mod screen;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use engenho_admin::Client;
use engenho_admin::api::{FullStatus, TicketRequest};
use tokio::signal::unix::SignalKind;

use self::access::UserKubeconfigs;
use self::cluster_dir::{ClusterDir, free_ports};
use self::demo::Demo;
use self::discovery::Announcer;
use self::pods::HostSetup;
use self::process::{ChildMember, SpawnOptions};
use self::screen::Screen;
use super::member::listen;
use super::sudo::SudoUser;
use crate::cli::{DevArgs, EffectiveConfig};
use crate::output::{CommandError, changes, plural};

/// Maximum wait for the first member to become ready.
const FIRST_DEADLINE: Duration = Duration::from_secs(60);
/// Interval between status polls.
const PERIOD: Duration = Duration::from_millis(250);
/// Lifetime of the ticket for the other members.
const TICKET_LIFE_S: u64 = 600;
/// Timeout of one member's status request.
const STATUS_DEADLINE: Duration = Duration::from_secs(2);

/// Starts the members, shows their status, and stops them all on Ctrl-C.
pub async fn dev(args: DevArgs, data_dir: &Path, flags: &EffectiveConfig) -> Result<(), CommandError> {
    let dir = cluster_dir::chosen(args.dir.as_deref(), data_dir, flags)?;
    let demo = (flags.values("demo") == ["true"])
        .then(|| Demo::new(&args))
        .transpose()?;
    run(&args, flags, dir, demo).await.map_err(|error| CommandError {
        hint: access::runnable(&error.hint),
        ..error
    })
}

async fn run(
    args: &DevArgs,
    flags: &EffectiveConfig,
    dir: Option<&Path>,
    mut demo: Option<Demo>,
) -> Result<(), CommandError> {
    let mut interrupted = Signals::listen()?;
    let disabled_reason = pods::disabled_reason(args)?;
    let ports = free_ports(usize::from(args.nodes), args.base_port)?;
    let mut spawn = SpawnOptions::new(args, flags)?;
    let cluster_dir = ClusterDir::open(dir, args.keep, disabled_reason.is_none())?;
    let members: Vec<_> = (1..)
        .zip(&ports)
        .map(|(number, own)| ChildMember::new(&cluster_dir, &format!("n{number}"), *own))
        .collect();
    let mut cluster = DevCluster {
        dir: cluster_dir.path().to_owned(),
        announcer: members
            .first()
            .map(ChildMember::announcement)
            .and_then(Announcer::start),
        announces_follower: demo.is_some(),
        members,
        screen: Screen::new(!args.logs),
        last: None,
        copies: None,
    };
    match SudoUser::current()
        .map(|user| UserKubeconfigs::new(user, cluster_dir.path()))
        .transpose()
    {
        Ok(copies) => cluster.copies = copies,
        Err(error) => cluster.screen.pin(&format!(
            "failed to create a directory for your kubeconfigs: {error}; run kubectl with sudo"
        )),
    }
    cluster.screen.print_event(&format!(
        "{} in {}",
        plural(usize::from(args.nodes), "member"),
        cluster_dir.path().display()
    ));
    let host_setup = match disabled_reason {
        None => HostSetup::open(&cluster_dir, &mut cluster.members).await,
        Some(why) => Err(anyhow::anyhow!(why)),
    };
    if let Err(error) = &host_setup {
        let hint =
            "pods require root with permission to create Linux namespaces; run `engenho doctor` to check this host";
        match (disabled_reason, &args.runtime) {
            (Some(why), _) => cluster.screen.pin(&format!("pods are disabled: {why}")),
            (None, None) => cluster
                .screen
                .pin(&format!("pods are disabled: {error:#}; {}", access::runnable(hint))),
            (None, Some(_)) => {
                cluster_dir.close();
                return Err(CommandError::failed(
                    format!("failed to set up the host for pods: {error:#}"),
                    hint,
                ));
            }
        }
    }
    if !args.lb_pool.is_empty() {
        let (ranges, line) = pods::lb_pool(&args.lb_pool, host_setup.as_ref().ok());
        spawn.lb_pool = ranges;
        cluster.screen.pin(&line);
    }
    let result = tokio::select! {
        result = Box::pin(cluster.drive(&spawn, args.logs, demo.as_mut())) => result,
        () = interrupted.recv() => Ok(()),
    };
    cluster.announcer = None;
    cluster.screen.close();
    for line in demo.iter().flat_map(Demo::counts) {
        cluster.screen.print_event(&line);
    }
    cluster.screen.print_event("stopping all members");
    tokio::select! {
        () = cluster.stop() => {}
        // A second signal skips the 10 s grace period. Dropping the processes kills them.
        () = interrupted.recv() => {}
    }
    for member in &cluster.members {
        if let Err(error) = engenho_traffic::stop_helpers(&member.dir) {
            tracing::warn!(member = %member.name, %error, "failed to stop the gateway's processes");
        }
    }
    let mut all_namespaces: Vec<_> = cluster
        .members
        .into_iter()
        .filter_map(|member| member.namespaces)
        .collect();
    let cleaned = futures_util::future::join_all(all_namespaces.iter_mut().map(|namespaces| namespaces.clean())).await;
    if let Ok(host_setup) = host_setup {
        host_setup.close().await?;
    }
    if cleaned.contains(&false) {
        let message = format!(
            "failed to remove all pods, so {} was kept",
            cluster_dir.path().display()
        );
        return Err(CommandError::failed(
            message,
            "run `engenho dev` with --dir set to that directory, then stop it to retry the cleanup",
        ));
    }
    cluster_dir.close();
    result
}

/// The signals that end a development cluster.
struct Signals([tokio::signal::unix::Signal; 4]);

impl Signals {
    fn listen() -> Result<Self, CommandError> {
        Ok(Self([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            listen(SignalKind::hangup())?,
            listen(SignalKind::quit())?,
        ]))
    }

    async fn recv(&mut self) {
        let [interrupt, terminate, hangup, quit] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            _ = quit.recv() => {}
        }
    }
}

struct DevCluster {
    dir: PathBuf,
    announcer: Option<Announcer>,
    /// Keeps other commands, such as `status --watch`, off the member that the demo kills next.
    announces_follower: bool,
    members: Vec<ChildMember>,
    screen: Screen,
    /// The result of the latest poll, if a member answered.
    last: Option<FullStatus>,
    copies: Option<UserKubeconfigs>,
}

impl DevCluster {
    /// Starts all members and monitors them. Returns only on an error, such as when all members have exited.
    async fn drive(&mut self, spawn: &SpawnOptions, logs: bool, demo: Option<&mut Demo>) -> Result<(), CommandError> {
        let _followers: Vec<_> = match logs {
            true => self
                .members
                .iter()
                .map(|member| follow::follow(member.name.clone(), member.log_path()))
                .collect(),
            false => Vec::new(),
        };
        let all: Vec<_> = self.members.iter().map(ChildMember::mesh).collect();
        if self.members.iter().any(ChildMember::has_state) {
            // An existing cluster needs a quorum of its members before any of them is ready.
            for member in self.members.iter_mut().filter(|member| member.has_state()) {
                member.start(spawn, &all, None)?;
            }
            self.wait_until_first_ready().await?;
        } else if let Some(first) = self.members.first_mut() {
            first.start(spawn, &all, None)?;
            self.wait_until_first_ready().await?;
        }
        let fresh = self.members.iter().filter(|member| !member.is_started()).count();
        if fresh > 0 {
            let ticket = self.ticket(fresh as u32).await?;
            for member in self.members.iter_mut().filter(|member| !member.is_started()) {
                member.start(spawn, &all, Some(&ticket))?;
            }
        }
        while self
            .members
            .iter()
            .any(|member| member.is_alive() && !member.is_ready())
        {
            self.show("Starting the members. Ctrl-C stops them.");
            tokio::time::sleep(PERIOD).await;
            self.poll().await;
        }
        if let Some(demo) = demo {
            return demo.run(self, spawn).await;
        }
        if let Some(first) = self.members.iter().find(|member| member.is_ready()) {
            let has_pods = first.namespaces.is_some();
            let needs_sudo = SudoUser::current().is_some();
            self.screen
                .pin(&access::next_steps(&first.kubeconfig, &first.dir, has_pods, needs_sudo));
        }
        loop {
            self.require_a_member()?;
            self.show("Ctrl-C stops all members.");
            tokio::time::sleep(PERIOD).await;
            self.poll().await;
        }
    }

    fn require_a_member(&self) -> Result<(), CommandError> {
        match self.members.iter().any(ChildMember::is_alive) {
            true => Ok(()),
            false => Err(CommandError::failed(
                "all members exited",
                "see the end of their logs above, or run again with --keep to keep the full logs",
            )),
        }
    }

    /// Returns the commands to try during the demo.
    fn demo_steps(&self, kubeconfig: &Path) -> String {
        let mut status = format!("{}{} status", access::sudo(), access::program());
        if self.announcer.is_none() || !discovery::is_unambiguous(&crate::cli::default_data_dir()) {
            status += &format!(" --data-dir {}", access::shell_word(&self.dir));
        }
        let kubeconfig = access::shell_word(kubeconfig);
        format!("In another terminal:\n  {status}\n  export KUBECONFIG={kubeconfig}")
    }

    /// Shows `headline` and the members in the panel.
    fn show(&mut self, headline: &str) {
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
        let members = status
            .as_ref()
            .map_or_else(|| "No member answers.".to_owned(), screen::summary);
        self.screen.show(&format!("\n{headline}\n\n{members}"));
    }

    /// Directs other commands to a member that is ready.
    fn announce(&self, status: &FullStatus) {
        let cluster = &status.cluster;
        let avoided = cluster
            .members
            .iter()
            .find(|member| self.announces_follower && Some(member.id) == cluster.leader);
        let ready = self.members.iter().filter(|member| member.is_ready());
        let chosen = ready.min_by_key(|member| avoided.is_some_and(|leader| leader.name == member.name));
        if let Some((announcer, member)) = self.announcer.as_ref().zip(chosen) {
            announcer.set(member.announcement());
        }
    }

    /// Waits until one member is ready. Fails if all have exited or the deadline passes.
    async fn wait_until_first_ready(&mut self) -> Result<(), CommandError> {
        let deadline = Instant::now() + FIRST_DEADLINE;
        loop {
            self.poll().await;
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
            if Instant::now() > deadline {
                return Err(CommandError::failed(
                    format!("no member became ready within {} s", FIRST_DEADLINE.as_secs()),
                    "run again with --logs to see the members' logs",
                ));
            }
            tokio::time::sleep(PERIOD).await;
        }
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
        Ok(Client::new(&member.dir).ticket(&request).await?.ticket)
    }

    /// Reports members that became ready or exited, and changes in the cluster's status.
    async fn poll(&mut self) {
        for member in &mut self.members {
            if let Some(message) = member.check_exit() {
                self.screen.print_event(&message);
            }
        }
        let statuses = self.members.iter().filter(|member| member.is_alive()).map(|member| {
            let (name, client) = (member.name.clone(), Client::new(&member.dir));
            async move {
                let status = tokio::time::timeout(STATUS_DEADLINE, client.status()).await;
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
        let mut seen: Vec<FullStatus> = statuses.into_iter().filter_map(|(_, status)| status).collect();
        seen.sort_by_key(|status| (!status.cluster.quorum, status.cluster.leader.is_none()));
        let Some(status) = seen.into_iter().next() else {
            self.last = None;
            return;
        };
        if let Some(last) = &self.last {
            for line in changes(last, &status) {
                self.screen.print_event(&line);
            }
        }
        self.announce(&status);
        self.last = Some(status);
    }

    async fn stop(&mut self) {
        for member in &self.members {
            member.terminate();
        }
        futures_util::future::join_all(self.members.iter_mut().map(ChildMember::reap)).await;
    }
}
