//! The background process of a named cluster, and the commands' ways to start and stop it.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, lchown};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use engenho_cli::output::CommandError;
use engenho_cli::process::listen;
use foundation::failure::FailureKind;
use foundation::{Wait, file};
use futures_util::FutureExt;
use rustix::process::{Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::signal::unix::SignalKind;

use super::super::cluster::DevCluster;
use super::super::cluster_dir::{self, CleanupLock, ClusterDir, Phase};
use super::super::helper::{self, Role};
use super::super::ports::PortClaims;
use super::super::process::SpawnOptions;
use super::super::readiness::Readiness;
use super::super::run::{Plan, Signals};
use super::super::screen::Screen;
use super::super::{Binary, PERIOD, cleanup, pods, random};
use super::scaling::Scaler;
use super::store::{Named, Record};

/// The ports of kubeconfigs: above the members', and below NodePorts and ephemeral ports. They are chosen at random,
/// so that a stopped cluster's is unlikely to be taken.
const API_PORTS: std::ops::Range<u16> = 20_000..29_000;
/// Time for a graceful stop, after which the supervisor is killed and its watcher cleans up.
const STOP_DEADLINE: Duration = Duration::from_secs(30);
/// Time that a supervisor gets beyond its own timeout, for the cleanups before and after a start.
pub(super) const REPORT_MARGIN: Duration = Duration::from_secs(240);

/// The argument of a supervisor.
#[derive(Serialize, Deserialize)]
pub(in super::super) struct Request {
    /// The command that waits. If it ends first, the start is undone.
    parent: u32,
    timeout_s: u64,
    /// The ports of other clusters' kubeconfigs.
    avoided_ports: Vec<u16>,
}

/// The one line that a supervisor writes to its standard output, or to a command on its socket.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    Ready {
        notes: Vec<String>,
    },
    Failed {
        is_usage: bool,
        message: String,
        hint: String,
    },
}

impl Report {
    pub(super) fn of(error: &CommandError) -> Self {
        Self::Failed {
            is_usage: error.kind == FailureKind::Usage,
            message: error.message.clone(),
            hint: error.hint.clone(),
        }
    }

    /// Returns the notes, or the error.
    pub(super) fn into_result(self) -> Result<Vec<String>, CommandError> {
        match self {
            Self::Ready { notes } => Ok(notes),
            Self::Failed {
                is_usage: true,
                message,
                hint,
            } => Err(CommandError::usage(message, hint)),
            Self::Failed { message, hint, .. } => Err(CommandError::failed(message, hint)),
        }
    }

    fn send(&self) {
        let _ = writeln!(io::stdout(), "{}", serde_json::to_string(self).unwrap_or_default());
    }
}

/// Starts the supervisor and waits until the cluster is ready. Returns the notes for the user. After an error, nothing
/// of the cluster runs.
pub(super) async fn start(
    cluster: &Named,
    timeout_s: u64,
    avoided_ports: Vec<u16>,
) -> Result<Vec<String>, CommandError> {
    let request = Request {
        parent: std::process::id(),
        timeout_s,
        avoided_ports,
    };
    let spawn = || {
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(cluster.log())?;
        let mut command = helper::command(Role::Supervisor, &cluster.dir);
        command.arg(serde_json::to_string(&request)?);
        anyhow::Ok(command.stdout(Stdio::piped()).stderr(log).spawn()?)
    };
    let dir = fs::File::open(&cluster.dir).context("failed to open the cluster's directory")?;
    let mut child = spawn().context("failed to start the supervisor")?;
    let mut lines = BufReader::new(child.stdout.take().context("the supervisor has no output")?).lines();
    let line = tokio::time::timeout(Duration::from_secs(timeout_s) + REPORT_MARGIN, lines.next_line()).await;
    let report = line
        .ok()
        .and_then(|line| serde_json::from_str::<Report>(&line.ok()??).ok());
    let error = match report.map(Report::into_result) {
        Some(Ok(notes)) => return Ok(notes),
        Some(Err(error)) => error,
        None => CommandError::failed("the supervisor was stopped before the cluster was ready", ""),
    };
    if tokio::time::timeout(PERIOD, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
    // Once the supervisor has removed the directory, the name may be another job's.
    if cluster.is_in(&dir) {
        stop(cluster, Signal::KILL).await?;
    }
    Err(error)
}

/// Sends a signal to the supervisor. Returns false if none runs.
pub(super) fn signal(cluster: &Named, signal: Signal) -> Result<bool, CommandError> {
    let Some(lock) = cluster_dir::supervisor(&cluster.dir) else {
        return Ok(false);
    };
    let pid = lock.pid.ok_or_else(|| {
        CommandError::failed(
            format!("the cluster {} runs in another PID namespace", cluster.name),
            "run the command in the container that started it",
        )
    })?;
    match kill_process(pid, signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(true),
        Err(error) => Err(anyhow::Error::from(io::Error::from(error))
            .context("failed to signal the supervisor")
            .into()),
    }
}

/// Ends the supervisor, and waits until the cluster has nothing on the host. Returns whether it had anything.
pub(super) async fn stop(cluster: &Named, first: Signal) -> Result<bool, CommandError> {
    let was_active = cluster_dir::last_run(&cluster.dir).is_some();
    let was_running = signal(cluster, first)?;
    let has_ended = || cluster_dir::supervisor(&cluster.dir).is_none();
    if Wait::new("the supervisor", STOP_DEADLINE)
        .until_true(has_ended)
        .await
        .is_err()
    {
        signal(cluster, Signal::KILL)?;
    }
    if let Some(_lock) = CleanupLock::take(&cluster.dir).await? {
        cleanup::sweep(&cluster.dir).await?;
    }
    Ok(was_active || was_running)
}

/// Runs the supervisor of the cluster in `dir`.
pub(in super::super) async fn run(
    dir: &Path,
    request: Request,
    binary: &'static dyn Binary,
) -> Result<(), CommandError> {
    let mut is_reported = false;
    let result = supervise(&Named::at(dir), &request, &mut is_reported, binary).await;
    if let Err(error) = &result
        && !is_reported
    {
        Report::of(error).send();
    }
    result
}

async fn supervise(
    named: &Named,
    request: &Request,
    is_reported: &mut bool,
    binary: &'static dyn Binary,
) -> Result<(), CommandError> {
    let (signals, mut restarts) = (Signals::listen()?, listen(SignalKind::user_defined2())?);
    let dir = ClusterDir::lock(named.dir.clone()).await?;
    let old = named.record()?;
    let (settings, mut claims) = (&old.settings, PortClaims::default());
    let any_port = API_PORTS.start + (random() % u64::from(API_PORTS.end - API_PORTS.start)) as u16;
    let avoided = Vec::from_iter(
        request
            .avoided_ports
            .iter()
            .copied()
            .filter(|port| !old.is_created || Some(*port) != old.api_port),
    );
    let plan = Plan {
        spawn: SpawnOptions::new(settings)?,
        listener: claims.listen(old.api_port.unwrap_or(any_port), &avoided)?,
        ports: claims.members(settings.members().len(), settings.base_port)?,
        pods_disabled: match old.is_created {
            true => old.pods_disabled.as_deref(),
            false => pods::disabled_reason(settings)?,
        },
        requires_pods: old.is_created || !settings.values("runtime").is_empty(),
        dir,
        settings,
        signals,
        screen: Screen::log(binary),
        context: Some(named.context()),
        sudo_user: None,
    };
    let drive = async |cluster: &mut DevCluster, spawn: &SpawnOptions| -> Result<(), CommandError> {
        let before = foundation::input::read_to_string(&cluster.relay.kubeconfig, foundation::input::MIB);
        let mut published = before.ok().filter(|_| old.is_created && named.kubeconfig().exists());
        start_members(cluster, spawn, &old, request).await?;
        publish(named, &old, cluster, &mut published)?;
        let mut scaler = Scaler::listen(&named.dir, std::mem::take(&mut claims)).await?;
        let notes = commit(named, &old, cluster)?;
        Report::Ready { notes }.send();
        *is_reported = true;
        loop {
            Box::pin(scaler.serve(PERIOD, named, cluster, spawn)).await;
            cluster.poll().await;
            let mut result = publish(named, &old, cluster, &mut published).map_err(CommandError::from);
            if restarts.recv().now_or_never().is_some() {
                result = result.and(cluster.restart_exited(spawn));
            }
            if let Err(error) = result {
                cluster.screen.print_event(&error.message);
            }
            cluster.require_a_member()?;
        }
    };
    super::super::run::run(plan, drive).await
}

/// Starts the members and waits until the cluster is ready, the time is up, or the command has ended.
async fn start_members(
    cluster: &mut DevCluster,
    spawn: &SpawnOptions,
    record: &Record,
    request: &Request,
) -> Result<(), CommandError> {
    let mut missing = None;
    let ready = async {
        cluster.start(spawn, true).await?;
        loop {
            let readiness = Readiness {
                dir: &cluster.dir,
                settings: &record.settings,
                has_pods: cluster.pods_disabled.is_none(),
                is_new: !record.is_created,
            };
            match readiness.check().await {
                Ok(()) => return Ok::<(), CommandError>(()),
                Err(error) => missing = Some(format!("{error:#}")),
            }
            cluster.pause().await;
            cluster.poll().await;
            cluster.require_all_members()?;
        }
    };
    let is_orphan = || std::os::unix::process::parent_id() != request.parent;
    let abandoned = Wait::new("the command", Duration::from_secs(request.timeout_s)).until_true(is_orphan);
    tokio::select! {
        result = Box::pin(ready) => return result,
        waited = abandoned => if waited.is_ok() {
            return Err(CommandError::failed("the command was interrupted", "run it again"));
        }
    }
    let late = cluster.members.iter().find(|member| !member.is_ready());
    let late = late.map(|member| format!("member {} is still starting: {}", member.name, member.last_line()));
    Err(CommandError::failed(
        format!(
            "the cluster was not ready within {} s: {}",
            request.timeout_s,
            missing.or(late).unwrap_or_else(|| "the API does not answer".to_owned())
        ),
        "",
    ))
}

/// Records that the cluster is ready, and returns the notes for the user.
fn commit(named: &Named, old: &Record, cluster: &DevCluster) -> anyhow::Result<Vec<String>> {
    let (port, has_pods) = (cluster.relay.address.port(), cluster.pods_disabled.is_none());
    let mut notes = cluster.screen.pinned.clone();
    if let Some(taken) = old.api_port.filter(|own| old.is_created && *own != port) {
        notes.push(format!(
            "warning: port {taken} is in use, so the API moved to port {port}; replace your copies of the kubeconfig"
        ));
    }
    if has_pods && old.settings.awaits_cni() {
        notes.push("the Nodes become Ready once the plugin of --cni is installed".to_owned());
    }
    named.save(&Record {
        api_port: Some(port),
        is_created: true,
        pods_disabled: cluster.pods_disabled.clone(),
        ..old.clone()
    })?;
    cluster_dir::set_temporary(&named.dir, false)?;
    cluster_dir::set_run(&named.dir, has_pods, Phase::Running)?;
    Ok(notes)
}

/// Writes the user's kubeconfig if it differs from `published`. The user's edits stay until then.
fn publish(named: &Named, record: &Record, cluster: &DevCluster, published: &mut Option<String>) -> anyhow::Result<()> {
    let Some((_, text)) = cluster
        .kubeconfig
        .as_ref()
        .filter(|(_, text)| published.as_ref() != Some(text))
    else {
        return Ok(());
    };
    // One attempt for each text keeps a lasting failure from filling the log.
    *published = Some(text.clone());
    // The file is prepared outside the user's directory, in which root must not follow a link.
    let (staged, target) = (named.dir.join("kubeconfig.new"), named.kubeconfig());
    let write = || -> io::Result<()> {
        let dir = target.parent().unwrap_or(&named.dir);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        file::replace(&staged, text, file::PRIVATE)?;
        if let Some((uid, gid)) = record.reader {
            lchown(dir, Some(uid), Some(gid))?;
            lchown(&staged, Some(uid), Some(gid))?;
        }
        fs::rename(&staged, &target)
    };
    write().with_context(|| format!("failed to write {}", target.display()))
}
