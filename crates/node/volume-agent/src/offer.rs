//! The node's offer of storage in its Node, and the warning of a full disk.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use engenho_client::Patch;
use engenho_replica_store::Store;
use engenho_volume_api::NodeStorage;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;

use crate::{Agent, Directories, missing_disk, missing_programs, objects};

/// Interval between checks of the host.
const INTERVAL: Duration = Duration::from_secs(10);
/// Free space below which the disk counts as full, unless that is more than a twentieth of it.
const LOW_BYTES: u64 = 1 << 30;

/// The file system that holds the images.
#[derive(Debug, Clone, Copy, Default)]
pub struct Space {
    /// Its size, without the host's reserve.
    pub capacity_bytes: u64,
    /// The space that images may still take.
    pub free_bytes: u64,
}

impl Space {
    /// Returns whether writes to volumes fail, or are about to.
    pub fn is_full(&self) -> bool {
        self.free_bytes < LOW_BYTES.min(self.capacity_bytes / 20)
    }

    fn of(store: &Path) -> Result<Self> {
        let found = Store::new(store).space()?;
        Ok(Self {
            capacity_bytes: found.capacity_bytes,
            free_bytes: found.free_bytes,
        })
    }
}

/// Keeps the annotation and the warning current. Never returns.
pub(crate) async fn run(agent: &Agent) {
    let (mut info, mut retry, mut problem) = (agent.info.subscribe(), objects::RETRY, host_problem().await);
    let mut has_disk = agent.has_disk.subscribe();
    loop {
        let delay = match publish(agent, problem.clone()).await {
            Ok(()) => INTERVAL,
            Err(error) => {
                tracing::debug!(%error, "failed to publish the node's storage");
                retry.next_delay()
            }
        };
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            _ = info.changed() => {}
            _ = has_disk.changed() => {}
        }
        if problem.is_some() {
            problem = host_problem().await;
        }
    }
}

/// Returns the reason why this host cannot run volumes.
async fn host_problem() -> Option<String> {
    let find = || match engenho_blockdev::probe().into_iter().find(|lack| lack.is_fatal) {
        Some(lack) => Some(format!("{}; {}", lack.problem, lack.advice)),
        None => {
            let missing = missing_programs("ext4")
                .into_iter()
                .find(|program| *program != "resize2fs");
            missing.map(crate::program::not_found)
        }
    };
    engenho_sync::run_blocking(find).await.flatten()
}

/// Returns the space for images, and the part of it that snapshots take. An error closes the node to volumes. Blocks.
fn measure(directories: &Directories) -> Result<(Space, u64)> {
    if let Ok(Some(missing)) = missing_disk(directories) {
        bail!("{}", missing.problem);
    }
    // One unreadable volume must not keep the pods of the others from starting. The free space still limits new ones.
    let snapshot_bytes = Store::new(&directories.store).snapshot_bytes().unwrap_or_else(|error| {
        tracing::debug!(%error, "failed to measure the snapshots");
        0
    });
    Ok((Space::of(&directories.store)?, snapshot_bytes))
}

async fn publish(agent: &Agent, problem: Option<String>) -> Result<()> {
    let (options, directories) = (&agent.options, agent.options.directories.clone());
    let measured = engenho_sync::try_blocking(move || measure(&directories), Into::into).await;
    let (space, snapshot_bytes) = measured.as_ref().ok().copied().unzip();
    *agent.space.lock() = space;
    let is_full = space.is_some_and(|space| space.is_full()) && options.directories.has_assignments();
    let store = options.directories.store.display();
    let warning =
        is_full.then(|| format!("the disk of {store} is almost full, so writes to volumes can fail: free some space"));
    options.warnings.set("volume disk", Vec::from_iter(warning));

    let published = NodeStorage::of(&*options.host.node().context("the Node is not known yet")?);
    // A data path that is not running has the same key at its next start, unless a reset has removed it.
    let kept = published.clone().filter(|_| options.directories.state.exists());
    let running = agent.info.borrow().as_ref().map(|info| (info.key.clone(), info.port));
    let (key, port) = running
        .or(kept.and_then(|kept| Some((kept.key?, kept.address?.port()))))
        .unzip();
    let Space {
        capacity_bytes,
        free_bytes,
    } = space.unwrap_or_default();
    let before = published.as_ref().and_then(|published| Some(published.address?.ip()));
    let address = port.and_then(|_| options.host.overlay_address(before).or(options.host.address()));
    let offer = NodeStorage {
        capacity_bytes: capacity_bytes.saturating_sub(snapshot_bytes.unwrap_or(0)),
        free_bytes,
        key,
        address: address.zip(port).map(SocketAddr::from),
        problem: problem.or(measured.err().map(|error| format!("{error:#}"))),
    };
    if published.is_none_or(|published| offer.supersedes(&published)) {
        let patch = json!({"metadata": {"annotations": {NodeStorage::ANNOTATION: serde_json::to_string(&offer)?}}});
        let nodes = options.client.all::<Node>();
        objects::request(nodes.patch(&options.node, Patch::Merge(&patch))).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn missing_disk_closes_the_node_and_unreadable_snapshots_do_not() {
        let root = tempfile::tempdir().unwrap();
        let directories = Directories::new(root.path());
        fs::write(&directories.store, "").unwrap();
        assert!(Store::new(&directories.store).snapshot_bytes().is_err());
        assert!(measure(&directories).unwrap().0.capacity_bytes > 0);

        fs::remove_file(&directories.store).unwrap();
        fs::write(root.path().join("volume-disk.json"), r#"{"version":1,"id":"a"}"#).unwrap();
        let problem = measure(&directories).unwrap_err().to_string();
        assert!(problem.contains("is not mounted"), "{problem}");
    }
}
