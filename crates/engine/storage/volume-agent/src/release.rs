//! Release of all volumes, for a shutdown of the host or a reset. The images stay.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_datapath::{Client, Device, Status, Users};
use engenho_volume_api::Volume;
use foundation::finding::Finding;
use foundation::task::Thread;
use foundation::{Wait, file, input};
use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::shutdown_unit::{self, SHUTDOWN_COMMAND, is_host_shutting_down};
use crate::{Agent, Directories, abandoned, mount, staging};

/// Time without a write after which unmounting has stalled. The devices are then cut off, which loses only unflushed
/// writes.
const STALL_MAX: Duration = Duration::from_secs(30);
/// Time for unmounting while writes go on.
const UNMOUNT_MAX: Duration = Duration::from_secs(300);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Time until the shutdown of a node that was signalled together with this one is known here.
const NOTICE_DELAY: Duration = Duration::from_secs(2);
/// Time to record that a volume is closed, under a deadline. There may be no quorum.
const REPORT_MAX: Duration = Duration::from_secs(2);
/// Limit that replaces [`STALL_MAX`] near a deadline.
const LATE_STALL_MAX: Duration = Duration::from_millis(1500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for the data path to stop at a shutdown.
const STOP_MAX: Duration = Duration::from_secs(25);
/// Time for which the next member warns of volumes that were cut off.
const NOTICE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Source of that warning.
const SOURCE: &str = "volume cut-off";
/// Each signal for the pods at a shutdown without a kubelet, and the time that they get after it.
const SIGNALS: [(Signal, Duration); 2] = [
    (Signal::TERM, Duration::from_secs(20)),
    (Signal::KILL, Duration::from_secs(5)),
];

/// Unmounts the volumes while their peers can still be reached, and stops the data path.
pub(crate) async fn shut_down(agent: &Agent, period: Option<Range<Instant>>, pods_stopped: CancellationToken) {
    agent.shutdown.cancel();
    let deadline = period.as_ref().map(|period| period.end);
    let report_max = deadline.map_or(UNMOUNT_MAX, |_| REPORT_MAX);
    let client = &agent.options.data_path;
    let pods_stopped = &pods_stopped;
    let unmounting = async {
        let volumes = client.watch(0).await.unwrap_or_default().volumes;
        join_all(volumes.keys().map(|volume| async move {
            pods_stopped.run_until_cancelled(flush_while_used(agent, volume)).await;
            if let Err(error) = release(agent, volume, report_max).await {
                tracing::warn!(volume, %error, "failed to release volume before shutdown");
            }
        }))
        .await
    };
    let overdue = async {
        let Some(deadline) = deadline else {
            return stall(client).await;
        };
        tokio::time::sleep_until(deadline - PROGRESS_INTERVAL).await;
        stall_for(client, LATE_STALL_MAX).await;
    };
    tokio::select! {
        _ = unmounting => {}
        () = overdue => {}
    }
    if let Some(period) = period {
        let _ = tokio::time::timeout_at(period.end, serve_stopping_peers(agent, period.start, pods_stopped)).await;
    }
    tracing::debug!("stopping the volume data path");
    for problem in stop(client, &agent.options.directories.state).await {
        tracing::warn!("{problem}");
    }
}

/// Flushes a volume until its pods have stopped, so that little is left to write then.
async fn flush_while_used(agent: &Agent, name: &str) {
    let mut flush_at = Instant::now();
    while let Ok(Some(device)) = agent.device(name).await
        && !agent.options.host.has_stopped_pods(name).await
    {
        if !device.failed && Instant::now() >= flush_at {
            // The flush before the unmount reports a failure.
            let _ = mount::flush(&device.path).await;
            flush_at = Instant::now() + PROGRESS_INTERVAL;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns once no node that is shutting down uses a replica here. Its last writes would otherwise wait for a quorum to
/// drop the replica, and there is none when all members stop together.
///
/// A peer's notice can be late on a busy host. Until this node's pods have stopped, waiting for it costs no time.
async fn serve_stopping_peers(agent: &Agent, began: Instant, pods_stopped: &CancellationToken) {
    let own = &agent.options.node;
    let is_needed = |volume: &Volume| {
        let mut users = volume
            .status
            .nodes
            .iter()
            .filter(|(node, status)| *node != own && status.in_use);
        let expects_notice = began.elapsed() < NOTICE_DELAY || !pods_stopped.is_cancelled();
        users.any(|(node, _)| expects_notice || agent.options.host.is_shutting_down(node))
    };
    while agent.own_volumes().iter().any(|volume| is_needed(volume)) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn release(agent: &Agent, name: &str, report_max: Duration) -> Result<()> {
    let _lock = agent.locks.lock(name.to_owned()).await;
    let Some(device) = agent.device(name).await? else {
        return Ok(());
    };
    unmount(name, &device).await?;
    staging::close(agent, name).await?;
    tracing::info!(volume = name, "flushed and closed volume");
    let reported = timeout(report_max, staging::report_use(agent, name)).await;
    if let Err(error) = reported.context("the API did not answer").flatten() {
        tracing::info!(volume = name, %error, "failed to record that the volume is closed");
    }
    Ok(())
}

async fn unmount(name: &str, device: &Device) -> Result<()> {
    // A pod that has not stopped keeps the file system mounted.
    if !device.failed
        && let Err(error) = mount::flush(&device.path).await
    {
        tracing::warn!(volume = name, %error, "failed to flush volume before shutdown");
    }
    for point in mount::points_of(&device.path)?.iter().rev() {
        mount::unmount(point).await?;
    }
    Ok(())
}

/// Returns the open devices by volume.
async fn devices(client: &Client) -> BTreeMap<String, Device> {
    let volumes = client.watch(0).await.unwrap_or_default().volumes.into_iter();
    volumes
        .filter_map(|(name, volume)| Some((name, volume.device?)))
        .collect()
}

/// Returns once no device has been written for [`STALL_MAX`], or after [`UNMOUNT_MAX`].
async fn stall(client: &Client) {
    stall_for(client, STALL_MAX).await;
}

async fn stall_for(client: &Client, stall_max: Duration) {
    let written = |status: Status| {
        let counters = status.volumes.into_values().map(|volume| volume.statistics);
        counters.map(|count| count.writes + count.flushes).sum::<u64>()
    };
    let began = Instant::now();
    let (mut seen, mut progress_at) = (None, began);
    while progress_at.elapsed() < stall_max && began.elapsed() < UNMOUNT_MAX {
        if let Ok(now) = client.watch(0).await.map(written)
            && seen.replace(now) != Some(now)
        {
            progress_at = Instant::now();
        }
        tokio::time::sleep(PROGRESS_INTERVAL.min(stall_max / 6)).await;
    }
}

/// Returns a warning for each device that a stop of the data path would now cut off.
async fn cut_off_warnings(client: &Client, occasion: &str) -> Vec<String> {
    let working = devices(client).await.into_iter().filter(|(_, device)| !device.failed);
    let describe = |(name, _)| {
        format!(
            "volume {name} was cut off {occasion}, because it was in use or had stalled; writes that its pods had not \
             flushed may be lost"
        )
    };
    working.map(describe).collect()
}

fn notice(state: &Path) -> PathBuf {
    state.join("cut-off")
}

/// Stops the data path at a shutdown. Returns the problems, and leaves a notice of lost writes for the next member.
async fn stop(client: &Client, state: &Path) -> Vec<String> {
    let mut problems = cut_off_warnings(client, "at the last shutdown").await;
    if !problems.is_empty() {
        let (path, text) = (notice(state), problems.join("\n"));
        let writing = foundation::sync::run_blocking(move || file::replace(&path, text, file::PRIVATE));
        // The log has the same text.
        let _ = timeout(5 * PROGRESS_INTERVAL, writing).await;
    }
    match timeout(STOP_MAX, client.stop()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => problems.push(format!("failed to stop the volume data path before shutdown: {error}")),
        Err(_) => problems.push("timed out stopping the volume data path before shutdown".into()),
    }
    problems
}

/// Shows the notice of the last shutdown in this member's findings.
pub(crate) async fn show_notice(agent: &Agent) {
    let path = notice(&agent.options.directories.state);
    let take = move || {
        let text = input::read_to_string(&path, input::MIB).ok()?;
        let _ = std::fs::remove_file(path);
        Some(text)
    };
    if let Some(text) = foundation::sync::run_blocking(take).await.flatten() {
        let findings = &agent.options.findings;
        let finding = |line: &str| Finding::warning("VolumeCutOff", line, "check the data of its application");
        findings.set(SOURCE, text.lines().map(finding));
        tokio::time::sleep(NOTICE_MAX).await;
        findings.clear(SOURCE);
    }
}

/// Runs [`SHUTDOWN_COMMAND`], with the runtime, state and kubelet directories as its arguments. It does nothing unless
/// the host is shutting down.
pub fn shutdown_main(arguments: &[OsString]) -> ExitCode {
    let [run, state, kubelet] = arguments else {
        print(&format!(
            "usage: engenho {SHUTDOWN_COMMAND} RUN_DIR STATE_DIR KUBELET_DIR"
        ));
        return ExitCode::from(2);
    };
    let releasing = async {
        if !is_host_shutting_down().await {
            return Vec::new();
        }
        Box::pin(release_without_member(run.as_ref(), state.as_ref(), kubelet.as_ref())).await
    };
    let problems = block_on(releasing).unwrap_or_else(|error| vec![error.to_string()]);
    problems.iter().for_each(|problem| print(problem));
    ExitCode::from(u8::from(!problems.is_empty()))
}

/// Does the same for a member that has stopped, and whose exit ends the data path. Returns the problems. Blocks.
pub fn release_at_exit(directories: &Directories, kubelet: &Path) -> Vec<String> {
    let releasing = async {
        if devices(&directories.client()).await.is_empty() {
            return Vec::new();
        }
        Box::pin(release_without_member(&directories.run, &directories.state, kubelet)).await
    };
    block_on(releasing).unwrap_or_else(|error| vec![error.to_string()])
}

async fn release_without_member(run: &Path, state: &Path, kubelet: &Path) -> Vec<String> {
    let client = &Client::new(run);
    let (open, mut problems) = (devices(client).await, Vec::new());
    let paths: Vec<&Path> = open.values().map(|device| &*device.path).collect();
    if !paths.is_empty()
        && let Err(error) = terminate_pods(&paths, kubelet).await
    {
        problems.push(format!("failed to stop the pods of volumes: {error:#}"));
    }
    let unmounting = join_all(open.iter().map(|(name, device)| async move {
        let closing = async {
            unmount(name, device).await?;
            anyhow::Ok(client.close_device(name).await?)
        };
        let error = closing.await.err()?;
        Some(format!("failed to release volume {name}: {error:#}"))
    }));
    tokio::select! {
        failures = unmounting => problems.extend(failures.into_iter().flatten()),
        () = stall(client) => {}
    }
    problems.extend(stop(client, state).await);
    problems
}

/// Ends the processes of the kubelet's pods that have one of these devices.
async fn terminate_pods(devices: &[&Path], kubelet: &Path) -> Result<()> {
    let users = Users::of(devices.iter().copied(), &kubelet.canonicalize()?)?;
    for (signal, grace) in SIGNALS {
        users.signal(signal);
        let wait = Wait::new("the exit of pods", grace).every(POLL_INTERVAL);
        if wait.until_true(|| users.have_exited()).await.is_ok() {
            break;
        }
    }
    Ok(())
}

fn block_on<T>(future: impl Future<Output = T>) -> std::io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(future);
    // A blocking call may wait for a hung disk.
    runtime.shutdown_background();
    Ok(result)
}

fn print(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// The volumes' part of a reset, around the removal of the pods and their mounts. It prints warnings to standard error.
///
/// A stalled volume would block that removal for ever, because no member is there to drop a lost replica. A thread
/// therefore stops the data path if it takes too long.
pub struct Reset {
    directories: Directories,
    /// Ends the thread when dropped.
    _running: mpsc::SyncSender<()>,
}

impl Reset {
    /// Releases [hung devices](crate::hung_devices), and starts the time limit. Returns `None` if no data path has run
    /// since the host or the container started.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn begin(directories: &Directories) -> Result<Option<Self>> {
        release_hung(directories);
        if !directories.run.exists() {
            return Ok(None);
        }
        let (own, (sender, ended)) = (directories.clone(), mpsc::sync_channel(0));
        Thread::isolated("volume-reset").spawn(move || -> Result<()> {
            let client = own.client();
            let cut_off = async {
                let end = async {
                    while ended.try_recv() == Err(TryRecvError::Empty) {
                        tokio::time::sleep(PROGRESS_INTERVAL).await;
                    }
                };
                tokio::select! {
                    () = end => return Ok(()),
                    () = stall(&client) => {}
                }
                for warning in cut_off_warnings(&client, "by the reset").await {
                    print(&format!("warning: {warning}"));
                }
                release_hung(&own);
                client.stop().await
            };
            Ok(block_on(cut_off)??)
        })?;
        Ok(Some(Self {
            directories: directories.clone(),
            _running: sender,
        }))
    }

    /// Stops the data path, frees its loop devices, and removes the shutdown unit.
    ///
    /// # Errors
    /// The data path does not stop, or a device cannot be freed.
    pub async fn finish(self) -> Result<()> {
        let stopped = self.directories.client().stop().await;
        stopped.context("failed to stop the volume data path")?;
        let freed = engenho_blockdev::release_orphans(&self.directories.run);
        freed.context("failed to free the loop devices of volumes")?;
        let removed = shutdown_unit::remove(&self.directories).await;
        removed.context("failed to remove the shutdown unit of volumes")
    }
}

fn release_hung(directories: &Directories) {
    match abandoned::release(directories) {
        Ok(volumes) => volumes
            .iter()
            .for_each(|name| print(&format!("released the hung device of volume {name}"))),
        Err(error) => print(&format!("warning: {error:#}")),
    }
}
