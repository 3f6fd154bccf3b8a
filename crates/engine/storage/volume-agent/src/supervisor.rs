//! Supervision of the data path: it runs exactly while this node has volumes, with or without the API.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use engenho_datapath::{Config, Status};
use foundation::Backoff;
use foundation::finding::Finding;
use tokio::time::Instant;

use crate::{Agent, abandoned, disk, port};

/// Source of the findings.
const SOURCE: &str = "volume data path";
const RESTART: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// Time after which a data path's failure counts as the first.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// Time that a start waits for each check of the host, whose disks may hang.
const CHECK_MAX: Duration = Duration::from_secs(10);

/// Runs until the host shuts down.
pub(crate) async fn run(agent: &Agent) {
    let (mut volumes, mut restart) = (agent.volumes.subscribe(), RESTART);
    let mut has_disk = agent.has_disk.subscribe();
    let _ = tokio::time::timeout(CHECK_MAX, has_disk.wait_for(Option::is_some)).await;
    while !agent.shutdown.is_cancelled() {
        if agent.own_volumes().is_empty() && !agent.options.directories.has_assignments() {
            agent.options.findings.clear(SOURCE);
            port::release(agent);
            let _ = volumes.changed().await;
            continue;
        }
        let began = Instant::now();
        let ended = follow(agent).await;
        agent.status.send_replace(None);
        if ended.is_ok() || began.elapsed() >= STABLE_AFTER {
            restart.reset();
        }
        if let Err(error) = ended
            && !agent.shutdown.is_cancelled()
        {
            let message = format!("the volume data path is not running: {error:#}");
            let finding = Finding::warning("VolumeDataPathDown", message, "run `engenho doctor`");
            agent.options.findings.set(SOURCE, [finding]);
        }
        tokio::time::sleep(restart.next_delay()).await;
    }
}

/// Starts the data path or takes it over, and follows its status until it is unused or needs other settings.
async fn follow(agent: &Agent) -> Result<()> {
    let (client, started_with) = (&agent.options.data_path, config(agent));
    let mut wanted = started_with.clone();
    wanted.listen.set_port(port::acquire(agent, wanted.listen).await?);
    release_hung_devices(agent).await;
    agent.info.send_replace(Some(client.ensure_running(&wanted).await?));
    let mut seen = 0;
    let mut has_warned = false;
    let mut disk = agent.has_disk.subscribe();
    while config(agent) == started_with {
        let status = tokio::select! {
            status = client.watch(seen) => status?,
            _ = disk.changed() => continue,
        };
        let is_unused = status.volumes.is_empty() && agent.own_volumes().is_empty();
        seen = status.revision;
        if let Some(error) = &status.thread_failure
            && !std::mem::replace(&mut has_warned, true)
        {
            tracing::warn!(
                error,
                "failed to start a volume's thread, so I/O can wait; check the host's PID limits"
            );
        }
        // A missing disk fails every replica, and has a finding of its own.
        let has_disk = started_with.store == agent.options.directories.store;
        let problems = if has_disk { problems(&status) } else { Vec::new() };
        agent.options.findings.set(SOURCE, problems);
        agent.status.send_replace(Some(status));
        if is_unused && client.stop_if_unused().await? {
            break;
        }
    }
    Ok(())
}

/// Lets the processes of a killed data path exit. Until then, they hold its socket and its lock.
async fn release_hung_devices(agent: &Agent) {
    let directories = agent.options.directories.clone();
    let releasing = foundation::sync::try_blocking(move || abandoned::release(&directories), Into::into);
    match tokio::time::timeout(CHECK_MAX, releasing).await {
        Ok(Ok(volumes)) => volumes
            .iter()
            .for_each(|volume| tracing::warn!(volume, "released the hung device of a killed data path")),
        Ok(Err(error)) => tracing::warn!("{error:#}"),
        Err(_) => tracing::warn!("timed out looking for hung devices of volumes"),
    }
}

/// Keeps the list of devices current, by which a later member knows its own. Never returns.
pub(crate) async fn remember_devices(agent: &Agent) {
    let (mut status, mut known) = (agent.status.subscribe(), Vec::new());
    loop {
        let open: Vec<PathBuf> = {
            let status = status.borrow_and_update();
            let volumes = status.iter().flat_map(|status| status.volumes.values());
            volumes
                .filter_map(|volume| Some(volume.device.as_ref()?.path.clone()))
                .collect()
        };
        if open.iter().any(|device| !known.contains(device)) {
            let directories = agent.options.directories.clone();
            if let Err(error) =
                foundation::sync::try_blocking(move || abandoned::remember(&directories), Into::into).await
            {
                tracing::debug!(%error, "failed to store the list of devices");
            }
        }
        known = open;
        let _ = status.changed().await;
    }
}

fn config(agent: &Agent) -> Config {
    let options = &agent.options;
    let anywhere = match options.host.address() {
        Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    Config {
        node: options.node.clone(),
        store: match *agent.has_disk.borrow() {
            Some(false) => disk::NO_STORE.into(),
            _ => options.directories.store.clone(),
        },
        state: options.directories.state.clone(),
        listen: SocketAddr::new(anywhere, options.port),
    }
}

fn problems(status: &Status) -> Vec<Finding> {
    let volumes = status.volumes.iter();
    volumes
        .filter_map(|(name, volume)| {
            let message = format!("volume {name}: {}", volume.problem.as_ref()?);
            Some(Finding::warning(
                "VolumeCopyFailed",
                message,
                "see `engenho volume status`",
            ))
        })
        .collect()
}
