//! Return of a mounted file system's free blocks to the hosts of its replicas, with fstrim.

mod plan;

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use engenho_client::Key;
use engenho_datapath::Device;
use tokio::time::Instant;

use self::plan::{Conditions, Ledger, Usage};
use crate::program::Program;
use crate::{Agent, mount};

const INTERVAL: Duration = Duration::from_secs(10);
/// The range of one run of fstrim, during which the volume cannot be published or unstaged.
const STEP_BYTES: u64 = 4 << 30;
/// Smaller free extents are not worth a request to every replica.
const EXTENT_BYTES_MIN: u64 = 64 << 10;

/// A working device and its file system.
struct Mounted {
    device: PathBuf,
    point: PathBuf,
    size_bytes: u64,
    usage: Usage,
}

/// Trims a volume whenever that is due. Never returns.
pub(crate) async fn run(agent: &Agent, name: &str) {
    let began = Instant::now();
    let mut known: Option<(PathBuf, Ledger)> = None;
    let mut previous: Option<Usage> = None;
    // Set after two equal measurements.
    let mut last: Option<Usage> = None;
    loop {
        foundation::tick::next(INTERVAL).await;
        // The last measurement of an idle volume still holds.
        let unchanged =
            last.filter(|usage| device_of(agent, name).is_some_and(|(_, bytes)| bytes == usage.written_bytes));
        if let (Some(usage), Some((_, ledger))) = (unchanged, &known)
            && !conditions(agent, name).is_some_and(|now| ledger.is_due(usage, now, began.elapsed()))
        {
            continue;
        }
        let Ok(Some(mounted)) = measure(agent, name).await else {
            continue;
        };
        // A file system frees blocks some time after the writes that it needs for that.
        last = previous.replace(mounted.usage).filter(|usage| *usage == mounted.usage);
        known.take_if(|(device, _)| *device != mounted.device);
        let (_, ledger) = known.get_or_insert_with(|| (mounted.device.clone(), Ledger::default()));
        ledger.observe(mounted.usage);
        if !conditions(agent, name).is_some_and(|now| ledger.is_due(mounted.usage, now, began.elapsed())) {
            continue;
        }
        last = None;
        match trim(agent, name, &mounted).await {
            Ok(true) => {
                let after = measure(agent, name).await.ok().flatten();
                ledger.trimmed(after.map_or(mounted.usage, |after| after.usage), began.elapsed());
            }
            Ok(false) => ledger.postpone(began.elapsed()),
            Err(error) => {
                tracing::warn!(volume = name, %error, "failed to trim volume; its free blocks stay allocated");
                ledger.postpone(began.elapsed());
            }
        }
    }
}

/// Returns `None` while a discard would lengthen a resync, or delay a shutdown.
fn conditions(agent: &Agent, name: &str) -> Option<Conditions> {
    let volume = agent.volumes.borrow().as_ref()?.get(&Key::new("", name))?.clone();
    let record = volume.spec.record.as_ref()?;
    let is_healthy = record.in_sync().count() >= record.replicas.len().min(volume.spec.replicas.into());
    let space = *agent.space.lock();
    (is_healthy && !agent.shutdown.is_cancelled()).then(|| Conditions {
        is_short_of_space: space.is_some_and(|space| space.free_bytes < space.capacity_bytes / 10),
        has_snapshots: !record.snapshots.is_empty(),
    })
}

/// Returns the volume's working device, and the bytes that were written to it.
fn device_of(agent: &Agent, name: &str) -> Option<(Device, u64)> {
    let status = agent.status.borrow();
    let status = status.as_ref()?.volumes.get(name)?;
    let device = status.device.clone().filter(|device| !device.failed)?;
    Some((device, status.statistics.written_bytes))
}

/// Reads only counters in memory, so it neither waits for the volume nor writes to it.
async fn measure(agent: &Agent, name: &str) -> Result<Option<Mounted>> {
    let Some((device, written_bytes)) = device_of(agent, name) else {
        return Ok(None);
    };
    let image = agent.options.directories.store.join(name).join("replica/image");
    let lock = agent.locks.lock(name.to_owned()).await;
    let measure = move || {
        let Some(point) = mount::points_of(&device.path)?.into_iter().next() else {
            return Ok(None);
        };
        let found = rustix::fs::statvfs(&point)?;
        // The host's disk may hang.
        drop(lock);
        if found.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) {
            return Ok(None);
        }
        let used_blocks = found.f_blocks.saturating_sub(found.f_bfree);
        Ok(Some(Mounted {
            device: device.path,
            point,
            size_bytes: found.f_blocks.saturating_mul(found.f_frsize),
            usage: Usage {
                written_bytes,
                used_bytes: used_blocks.saturating_mul(found.f_frsize),
                image_bytes: image.metadata().ok().map(|image| image.blocks().saturating_mul(512)),
            },
        }))
    };
    foundation::sync::try_blocking(measure, anyhow::Error::from).await
}

/// Trims the file system in steps, for at most half of the time. Returns false if it had to stop early.
async fn trim(agent: &Agent, name: &str, mounted: &Mounted) -> Result<bool> {
    let _only = agent.trimming.lock().await;
    let steps = mounted.size_bytes.div_ceil(STEP_BYTES);
    for step in 0..steps {
        let lock = agent.locks.lock(name.to_owned()).await;
        // After an unmount, the path would name the host's file system.
        let is_mounted = mount::points_of(&mounted.device).is_ok_and(|points| points.contains(&mounted.point));
        if !is_mounted || conditions(agent, name).is_none() {
            return Ok(false);
        }
        let began = Instant::now();
        if step == 0 {
            // Blocks are free only once the journal has committed their release.
            mount::flush(&mounted.device).await?;
        }
        let (offset, extent) = ((step * STEP_BYTES).to_string(), EXTENT_BYTES_MIN.to_string());
        let mut fstrim = Program::new("fstrim", &["-m", &extent, "-o", &offset])?;
        // The size lacks the file system's own blocks, so the last step has no end.
        if step + 1 < steps {
            fstrim = fstrim.arg("-l").arg(STEP_BYTES.to_string());
        }
        let done = fstrim.arg(&mounted.point).run().await;
        drop(lock);
        done?;
        tokio::time::sleep(began.elapsed().min(INTERVAL)).await;
    }
    Ok(true)
}
