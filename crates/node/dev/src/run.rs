//! One run of a development cluster, from the setup of the host to its cleanup.

use std::net::TcpListener;

use anyhow::Context;
use engenho_cli::output::{CommandError, plural};
use engenho_cli::process::listen;
use engenho_cli::sudo::SudoUser;
use tokio::signal::unix::SignalKind;

use super::access::{self, UserKubeconfigs};
use super::api_relay::ApiRelay;
use super::cleanup::{self, Watcher};
use super::cluster::DevCluster;
use super::cluster_dir::{self, ClusterDir, Phase};
use super::pods::{self, HostSetup};
use super::ports::Ports;
use super::process::{ChildMember, SpawnOptions};
use super::screen::Screen;
use super::settings::Settings;

/// Everything that a run needs.
pub(super) struct Plan<'a> {
    pub dir: ClusterDir,
    pub settings: &'a Settings,
    pub spawn: SpawnOptions,
    pub ports: Vec<Ports>,
    /// The address of the cluster's kubeconfig.
    pub listener: TcpListener,
    pub signals: Signals,
    pub pods_disabled: Option<&'a str>,
    /// If the host cannot run pods, the run fails instead of going on without them.
    pub requires_pods: bool,
    pub screen: Screen,
    /// The name of the kubeconfig's entries, if not the members'.
    pub context: Option<String>,
    /// The user who gets temporary copies of the kubeconfigs.
    pub sudo_user: Option<SudoUser>,
}

/// Sets up the host, and runs `drive` until it returns or a signal arrives. Then stops the members and cleans up.
pub(super) async fn run(
    plan: Plan<'_>,
    drive: impl AsyncFnOnce(&mut DevCluster, &SpawnOptions) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let (dir, mut spawn, mut signals, mut screen) = (plan.dir.path(), plan.spawn, plan.signals, plan.screen);
    let copies = plan.sudo_user.map(|user| UserKubeconfigs::new(user, dir)).transpose();
    let copies = copies.unwrap_or_else(|error| {
        screen.pin(&format!(
            "failed to create a directory for your kubeconfigs: {error}; run kubectl with sudo"
        ));
        None
    });
    let watcher = Watcher::start(&plan.dir, copies.as_ref().map(UserKubeconfigs::path));
    let watcher = watcher.context("failed to start the cleanup process")?;
    let relay = ApiRelay::start(plan.listener, dir, plan.context).context("failed to start the API relay")?;
    let mut has_pods = plan.pods_disabled.is_none();
    cluster_dir::set_run(dir, has_pods, Phase::Starting)?;
    let members = plan.settings.members().into_iter().zip(&plan.ports);
    let members = members.map(|(number, ports)| ChildMember::new(dir, number, *ports));
    let mut cluster = DevCluster::new(dir, members.collect(), screen, relay, copies);
    let count = plural(plan.ports.len(), "member");
    cluster.screen.print_event(&format!("{count} in {}", dir.display()));

    let host_setup = match plan.pods_disabled {
        None => HostSetup::open(dir, &mut cluster.members, &watcher.alive).await,
        Some(why) => Err(anyhow::anyhow!("{why}")),
    };
    let mut result = Ok(());
    if let Err(error) = &host_setup {
        let hint =
            "pods require root with permission to create Linux namespaces; run `engenho doctor` to check this host";
        match plan.pods_disabled {
            Some(why) => cluster.disable_pods(why.to_owned()),
            None if plan.requires_pods => {
                let message = format!("failed to set up the host for pods: {error:#}");
                result = Err(CommandError::failed(message, hint));
            }
            None => cluster.disable_pods(format!("{error:#}; {}", access::runnable(hint))),
        }
        has_pods = false;
        result = result.and(cluster_dir::set_run(dir, has_pods, Phase::Starting).map_err(CommandError::from));
    }
    cluster.host = host_setup.ok();
    if result.is_ok() {
        if let given @ [_, ..] = plan.settings.values("lb-pool") {
            let (ranges, line) = pods::lb_pool(given, cluster.host.as_ref());
            spawn.lb_pool = ranges;
            cluster.screen.pin(&line);
        }
        result = tokio::select! {
            result = Box::pin(drive(&mut cluster, &spawn)) => result,
            () = signals.recv() => Ok(()),
        };
    }

    // A full disk must not prevent the stop.
    let _ = cluster_dir::set_run(dir, has_pods, Phase::Stopping);
    tokio::select! {
        () = cluster.stop() => {}
        // A second signal skips the 10 s grace period. Dropping the processes kills them.
        () = signals.recv() => {}
    }
    let host_setup = cluster.host.take();
    let mut all_namespaces = cluster.into_namespaces();
    futures_util::future::join_all(all_namespaces.iter_mut().map(|namespaces| namespaces.clean())).await;
    drop((all_namespaces, host_setup));
    let swept = cleanup::sweep(dir).await;
    watcher.dismiss().await;
    swept.map_err(|error| {
        CommandError::failed(
            format!("failed to clean up, so {} was kept: {error:#}", dir.display()),
            "run `engenho dev` with --dir set to that directory, then stop it to retry the cleanup",
        )
    })?;
    result
}

/// The signals that end a development cluster.
pub(super) struct Signals([tokio::signal::unix::Signal; 4]);

impl Signals {
    pub(crate) fn listen() -> Result<Self, CommandError> {
        Ok(Self([
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            listen(SignalKind::hangup())?,
            listen(SignalKind::quit())?,
        ]))
    }

    pub(crate) async fn recv(&mut self) {
        let [interrupt, terminate, hangup, quit] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            _ = quit.recv() => {}
        }
    }
}
