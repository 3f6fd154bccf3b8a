//! The life of a volume's device on this node: open, format, mount, publish, grow and close.
//!
//! Every function is idempotent, and its caller holds the volume's lock.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_datapath::{Device, Refusal, Statistics};
use engenho_volume_api::{SnapshotHandle, Volume};
use tokio::time::Instant;

use crate::superblock::Kind;
use crate::{Agent, closing, filesystem, mount, objects, tether};

/// Time that one request waits for the attachment, the peers or a new size. The kubelet's retries are slower.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// The longest and the shortest pause between two attempts.
const POLL: Duration = Duration::from_millis(250);
const PAUSE_MIN: Duration = Duration::from_millis(25);

/// The way in which pods use a volume.
pub(crate) enum Access {
    Block,
    Mount { kind: Kind, options: Vec<String> },
}

/// Repeats `attempt` until it succeeds, for at most [`WAIT_MAX`]. A change of any volume ends the pause early.
async fn patiently<T, F: Future<Output = Result<T>>>(agent: &Agent, attempt: impl Fn() -> F) -> Result<T> {
    let deadline = Instant::now() + WAIT_MAX;
    let mut volumes = agent.volumes.subscribe();
    loop {
        ensure!(!agent.shutdown.is_cancelled(), "the host is shutting down");
        match Box::pin(attempt()).await {
            // A restore may have replaced the Volume, and only the kubelet's next request names the new one.
            Err(error) if Instant::now() < deadline && !error.is::<objects::Missing>() => {}
            done => return done,
        }
        tokio::time::sleep(PAUSE_MIN).await;
        let _ = tokio::time::timeout(POLL - PAUSE_MIN, volumes.changed()).await;
    }
}

/// Opens the device, and mounts its file system at `path`.
pub(crate) async fn stage(agent: &Agent, name: &str, path: &Path, access: &Access) -> Result<()> {
    closing::remove(agent, name)?;
    match patiently(agent, || agent.device(name)).await? {
        Some(device) if device.failed => discard(agent, name, &device).await?,
        Some(device) if is_mounted_at(&device, path)? => return Ok(()),
        Some(_) => {}
        None => evict(agent, name).await?,
    }
    mount::unmount(path).await?;
    let (volume, device) = patiently(agent, || open(agent, name)).await?;
    // The kernel must never parse a file system that a pod could write as a raw device.
    let is_block = matches!(access, Access::Block);
    ensure!(
        volume.spec.fs_type.is_none() == is_block,
        "the volume was created with another volumeMode"
    );
    let Access::Mount { kind, options } = access else {
        return Ok(());
    };
    filesystem::ensure(&device.path, *kind, volume.may_format()).await?;
    if volume.may_format() {
        objects::update(agent, name, &|_, own| {
            own.formatted = true;
            Ok(())
        })
        .await?;
    }
    let before = statistics(agent, name).await;
    let mounted = filesystem::mount(&device.path, device.size_bytes, *kind, options, path).await;
    // e2fsck would discard a journal that it cannot replay on a full disk, so it gets no device, except for bad blocks.
    if mounted.is_err()
        && let after = statistics(agent, name).await
        && after.io_errors > before.io_errors
        && after.checksum_errors == before.checksum_errors
    {
        unstage(agent, name, path).await?;
        bail!(
            "failed to replay the journal or to mount, because the volume's I/O fails; free space on its nodes, and \
             see `engenho volume status {name}`"
        );
    }
    mounted
}

async fn statistics(agent: &Agent, name: &str) -> Statistics {
    let status = agent.options.data_path.watch(0).await.unwrap_or_default();
    status
        .volumes
        .get(name)
        .map(|volume| volume.statistics)
        .unwrap_or_default()
}

/// Holds the attachment, and opens the device.
async fn open(agent: &Agent, name: &str) -> Result<(Volume, Device)> {
    let volume = objects::update(agent, name, &|volume, own| {
        match &volume.spec.attached_node {
            Some(node) if *node == agent.options.node => own.in_use = true,
            Some(node) => bail!("the volume is attached to node {node}; stop the pods that use it there"),
            None => bail!("the volume is not attached yet ({})", state_of(volume)),
        }
        Ok(())
    })
    .await?;
    let opened = agent.options.data_path.open_device(name).await;
    let device = opened.with_context(|| format!("failed to open the volume ({})", state_of(&volume)))?;
    if agent.options.is_container {
        tether::start(name, device.path.clone()).await;
    }
    Ok((volume, device))
}

fn state_of(volume: &Volume) -> String {
    match volume.status.message.as_str() {
        "" => volume.status.state.clone(),
        message => format!("{}: {message}", volume.status.state),
    }
}

fn is_mounted_at(device: &Device, path: &Path) -> Result<bool> {
    Ok(mount::points_of(&device.path)?.iter().any(|point| point == path))
}

async fn working_device(agent: &Agent, name: &str) -> Result<Device> {
    let device = agent.device(name).await?.context("the volume is not staged")?;
    ensure!(!device.failed, "the volume's device has failed");
    Ok(device)
}

/// Makes the staged file system or the device available at `target`.
pub(crate) async fn publish(
    agent: &Agent,
    name: &str,
    staged: &Path,
    target: &Path,
    access: &Access,
    is_read_only: bool,
) -> Result<()> {
    let device = working_device(agent, name).await?;
    let is_current = match access {
        // The runtime's device rules enforce read-only access.
        Access::Block => {
            if !target.exists() {
                std::fs::File::create_new(target)?;
            }
            mount::bind(&device.path, target).await?;
            target.metadata()?.rdev() == device.path.metadata()?.rdev()
        }
        Access::Mount { .. } => {
            // Otherwise the pod would write to an empty directory of the host.
            ensure!(is_mounted_at(&device, staged)?, "the volume is not staged");
            std::fs::create_dir_all(target)?;
            mount::bind(staged, target).await?;
            if is_read_only {
                mount::make_read_only(target).await?;
            }
            is_mounted_at(&device, target)?
        }
    };
    ensure!(
        is_current,
        "another device is mounted at {}; delete the pod",
        target.display()
    );
    Ok(())
}

/// Waits until the device has `bytes`, and grows its file system. Returns the device's size.
pub(crate) async fn expand(agent: &Agent, name: &str, staged: &Path, access: &Access, bytes: u64) -> Result<u64> {
    let device = patiently(agent, || async {
        let device = working_device(agent, name).await?;
        ensure!(device.size_bytes >= bytes, "the volume's device has not grown yet");
        Ok(device)
    })
    .await?;
    if let Access::Mount { kind, .. } = access {
        ensure!(is_mounted_at(&device, staged)?, "the volume is not staged");
        filesystem::grow(&device.path, device.size_bytes, *kind, staged).await?;
    }
    Ok(device.size_bytes)
}

/// Unmounts the file system and closes the device. The volume's worker retries the closing, and reports it.
pub(crate) async fn unstage(agent: &Agent, name: &str, path: &Path) -> Result<()> {
    mount::remove(path).await?;
    // The kubelet also unstages a handle that was refused as a name.
    if SnapshotHandle::is_name(name)
        && let Err(error) = close(agent, name).await
    {
        tracing::debug!(volume = name, %error, "failed to close volume; retrying");
        closing::insert(agent, name)?;
    }
    Ok(())
}

/// Flushes and closes the device, if there is one.
pub(crate) async fn close(agent: &Agent, name: &str) -> Result<()> {
    if agent.device(name).await?.is_some() {
        match agent.options.data_path.close_device(name).await {
            Err(error) if error.refusal() == Some(Refusal::UnknownVolume) => {}
            closed => closed?,
        }
    }
    closing::remove(agent, name)
}

/// Restarts the pods that have the volume mounted. Fails until they have released it.
async fn evict(agent: &Agent, name: &str) -> Result<()> {
    let pods = agent.options.host.restart_pods(name).await?;
    ensure!(
        pods == 0,
        "the volume's device has failed, and its pods are still stopping"
    );
    Ok(())
}

/// Removes a failed device. Its pods go first, because its number may then be given to another volume.
pub(crate) async fn discard(agent: &Agent, name: &str, device: &Device) -> Result<()> {
    evict(agent, name).await?;
    let own = agent.options.kubelet_dir.canonicalize()?;
    for point in mount::points_of(&device.path)?
        .iter()
        .rev()
        .filter(|point| point.starts_with(&own))
    {
        mount::remove(point).await?;
    }
    close(agent, name).await
}

/// Publishes whether the device is open. The volume can move to another node once it is not.
pub(crate) async fn report_use(agent: &Agent, name: &str) -> Result<()> {
    let is_open = agent.device(name).await?.is_some();
    objects::update(agent, name, &|volume, own| {
        own.in_use = is_open && (own.in_use || volume.spec.attached_node.as_ref() == Some(&agent.options.node));
        Ok(())
    })
    .await
    .map(drop)
}
