//! `engenho dev`: a disposable cluster whose members are child processes of this executable.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod access;
mod api_relay;
mod cleanup;
mod cluster;
mod cluster_dir;
pub mod demo;
pub mod discovery;
pub mod flags;
mod follow;
pub mod helper;
mod keyboard;
mod mount_point;
mod named;
mod namespaces;
mod os;
mod pods;
mod ports;
mod process;
mod readiness;
mod relay;
mod run;
pub mod sandbox;
mod screen;
mod settings;

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use engenho_admin::api::FullStatus;
use engenho_cli::effective::{ConfigKey, EffectiveConfig};
use engenho_cli::global::Common;
use engenho_cli::output::{CommandError, Output};
use engenho_cli::sudo::SudoUser;

use self::cluster::DevCluster;
use self::cluster_dir::ClusterDir;
use self::demo::Demo;
use self::ports::PortClaims;
use self::process::SpawnOptions;
use self::run::{Plan, Signals};
use self::screen::Screen;
use crate::flags::{DevArgs, DevCommand};

pub use self::settings::Settings;

/// Interval between status polls.
const PERIOD: Duration = Duration::from_millis(250);
/// The same at the beginning of a start.
const STARTING_PERIOD: Duration = Duration::from_millis(25);

/// The binary's knowledge of a member's settings and status.
#[async_trait(?Send)]
pub trait Binary: Sync {
    /// Returns the keys of a member's settings.
    fn keys(&self) -> &[ConfigKey];

    /// Refuses the flags that differ from the settings of the cluster of the member in `data_dir`.
    async fn check_flags(&self, data_dir: &Path, flags: &EffectiveConfig) -> Result<(), CommandError>;

    /// Does what `engenho leave` does on the member in `data_dir`, and prints only the drain's progress and warnings.
    async fn leave(&self, data_dir: &Path, force: bool, output: Output) -> Result<(), CommandError>;

    /// Returns the lines of the panel.
    fn summary(&self, status: &FullStatus) -> String;

    /// Returns a line for each change.
    fn changes(&self, before: &FullStatus, after: &FullStatus) -> Vec<String>;
}

/// Runs a subcommand. Without one, starts the members, shows their status, and stops them all on Ctrl-C.
pub async fn dev(
    args: &DevArgs,
    demo: bool,
    command: Option<&DevCommand>,
    common: &Common,
    flags: &EffectiveConfig,
    binary: &'static dyn Binary,
) -> Result<(), CommandError> {
    let result = match command {
        Some(command) => Box::pin(named::run(command, common, flags, binary))
            .await
            .map_err(|error| error.or_hint("see `engenho dev list` and `engenho dev logs NAME`")),
        None => Box::pin(foreground(args, demo, &common.data_dir, flags, binary)).await,
    };
    result.map_err(|error| CommandError {
        hint: access::runnable(&error.hint),
        ..error
    })
}

async fn foreground(
    args: &DevArgs,
    demo: bool,
    data_dir: &Path,
    flags: &EffectiveConfig,
    binary: &'static dyn Binary,
) -> Result<(), CommandError> {
    let dir = cluster_dir::chosen(args.dir.as_deref(), data_dir, flags)?;
    let mut demo = demo.then(|| Demo::new(args)).transpose()?;
    let settings = Settings::new(args, flags, binary.keys(), false)?;
    if let Some(dir) = dir {
        // A member with an unreadable copy of the settings warns by itself.
        binary.check_flags(&dir.join("n1"), flags).await?;
    }
    let signals = Signals::listen()?;
    let pods_disabled = pods::disabled_reason(&settings)?;
    let mut claims = PortClaims::default();
    let plan = Plan {
        spawn: SpawnOptions::new(&settings)?,
        ports: claims.members(settings.members().len(), settings.base_port)?,
        listener: claims.listen(settings.base_port, &[])?,
        dir: ClusterDir::open(dir, args.keep, pods_disabled.is_none()).await?,
        settings: &settings,
        signals,
        pods_disabled,
        requires_pods: args.runtime.is_some(),
        screen: Screen::new(!args.logs, binary),
        context: None,
        sudo_user: SudoUser::current(),
    };
    run::run(plan, async |cluster, spawn| {
        drive(cluster, spawn, args.logs, demo.as_mut()).await
    })
    .await
}

/// Starts all members and monitors them. Returns only on an error, such as when all members have exited.
async fn drive(
    cluster: &mut DevCluster,
    spawn: &SpawnOptions,
    logs: bool,
    demo: Option<&mut Demo>,
) -> Result<(), CommandError> {
    let followed = cluster.members.iter().filter(|_| logs);
    let _followers = Vec::from_iter(followed.map(|member| follow::follow(member.name.clone(), member.log_path())));
    cluster.prefers_followers = demo.is_some();
    cluster.start(spawn, false).await?;
    if let Some(demo) = demo {
        return demo.run(cluster, spawn).await;
    }
    if let Some(first) = cluster.members.iter().find(|member| member.is_ready()) {
        let (has_pods, needs_sudo) = (first.namespaces.is_some(), SudoUser::current().is_some());
        let steps = access::next_steps(&cluster.require_kubeconfig()?, &first.dir, has_pods, needs_sudo);
        cluster.screen.pin(&steps);
    }
    loop {
        cluster.require_a_member()?;
        cluster.show("Ctrl-C stops all members.");
        tokio::time::sleep(PERIOD).await;
        cluster.poll().await;
    }
}

/// Returns a number that differs between calls and processes. It is not secret.
fn random() -> u64 {
    RandomState::new().hash_one(std::process::id())
}
