//! The node's offer of storage in its Node, and the warning of a full disk.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use engenho_client::Patch;
use engenho_replica_store::Store;
use engenho_volume_api::{NodeStorage, Volume};
use foundation::finding::Finding;
use k8s_openapi::api::core::v1::Node;
use serde_json::json;
use tokio::sync::watch;

use crate::room::Room;
use crate::{Agent, Directories, KubeletShare, missing_disk, missing_programs, objects};

/// Interval between checks of the host.
const INTERVAL: Duration = Duration::from_secs(10);
/// Longest wait for the kubelet, whose container runtime may hang.
const KUBELET_MAX: Duration = Duration::from_secs(2);
/// Longest wait for the removal of images. The next check continues it.
const REMOVAL_MAX: Duration = Duration::from_secs(60);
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

    fn of(room: &Room) -> Self {
        Self {
            capacity_bytes: room.space.capacity_bytes,
            free_bytes: room.space.free_bytes,
        }
    }
}

/// Keeps the annotation and the warning current, and has unused images make room. Never returns.
pub(crate) async fn run(agent: &Agent) {
    let rooms = watch::Sender::new(None);
    tokio::join!(keep_published(agent, &rooms), remove_images(agent, rooms.subscribe()));
}

/// Removes images after each reading of the disk that asks for it. A new address must not wait for that.
async fn remove_images(agent: &Agent, mut rooms: watch::Receiver<Option<Room>>) {
    while rooms.changed().await.is_ok() {
        let (room, volumes) = (*rooms.borrow(), agent.own_volumes());
        let is_seeding = |volume: &&Arc<Volume>| volume.spec.source.is_some() && !volume.is_populated();
        let seeding_bytes = volumes.iter().filter(is_seeding).map(|it| it.spec.size_bytes).sum();
        let bytes = room.map_or(0, |room| room.images_to_remove_bytes(seeding_bytes));
        if bytes > 0 && !volumes.is_empty() {
            let _ = tokio::time::timeout(REMOVAL_MAX, agent.options.host.remove_images(bytes)).await;
        }
    }
}

async fn keep_published(agent: &Agent, rooms: &watch::Sender<Option<Room>>) {
    let mut kubelet = KubeletShare::default();
    let (mut info, mut retry, mut problem) = (agent.info.subscribe(), objects::RETRY, host_problem().await);
    let mut has_disk = agent.has_disk.subscribe();
    loop {
        if let Ok(Some(share)) = tokio::time::timeout(KUBELET_MAX, agent.options.host.kubelet_share()).await {
            kubelet = share;
        }
        let directories = agent.options.directories.clone();
        let measured = foundation::sync::try_blocking(move || measure(&directories, kubelet), Into::into).await;
        rooms.send_replace(measured.as_ref().ok().copied());
        let pause = match publish(agent, measured, problem.clone()).await {
            Ok(()) => foundation::tick::next(INTERVAL),
            Err(error) => {
                tracing::debug!(%error, "failed to publish the node's storage");
                tokio::time::sleep(retry.next_delay())
            }
        };
        tokio::select! {
            () = pause => {}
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
    foundation::sync::run_blocking(find).await.flatten()
}

/// Reads the disk. An error closes the node to volumes. Blocks.
fn measure(directories: &Directories, kubelet: KubeletShare) -> Result<Room> {
    if let Ok(Some(missing)) = missing_disk(directories) {
        bail!("{}", missing.problem);
    }
    // One unreadable volume must not keep the pods of the others from starting. The free space still limits new ones.
    let store = Store::new(&directories.store);
    let account = store.account();
    let account = account.inspect_err(|error| tracing::debug!(%error, "failed to measure the snapshots"));
    Ok(Room {
        space: store.space()?,
        snapshot_bytes: account.map_or(0, |account| account.snapshot_bytes()),
        kubelet,
    })
}

async fn publish(agent: &Agent, measured: Result<Room>, problem: Option<String>) -> Result<()> {
    let options = &agent.options;
    let room = measured.as_ref().ok().copied();
    let space = room.as_ref().map(Space::of);
    *agent.space.lock() = space;
    let is_full = space.is_some_and(|space| space.is_full()) && options.directories.has_assignments();
    let store = options.directories.store.display();
    let finding = is_full.then(|| {
        Finding::warning(
            "VolumeDiskLow",
            format!("the disk of {store} is almost full, so writes to volumes can fail"),
            "free some space, and see `engenho volume usage`",
        )
    });
    options.findings.set("volume disk", finding);

    let published = NodeStorage::of(&*options.host.node().context("the Node is not known yet")?);
    // A data path that is not running has the same key at its next start, unless a reset has removed it.
    let kept = published.clone().filter(|_| options.directories.state.exists());
    let running = agent.info.borrow().as_ref().map(|info| (info.key.clone(), info.port));
    let (key, port) = running
        .or(kept.and_then(|kept| Some((kept.key?, kept.address?.port()))))
        .unzip();
    let before = published.as_ref().and_then(|published| Some(published.address?.ip()));
    let address = port.and_then(|_| options.host.overlay_address(before).or(options.host.address()));
    let offer = NodeStorage {
        capacity_bytes: room.map_or(0, |room| room.offered_capacity_bytes()),
        free_bytes: room.map_or(0, |room| room.offered_free_bytes()),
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
        assert!(Store::new(&directories.store).account().is_err());
        assert!(
            measure(&directories, KubeletShare::default())
                .unwrap()
                .space
                .capacity_bytes
                > 0
        );

        fs::remove_file(&directories.store).unwrap();
        fs::write(root.path().join("volume-disk.json"), r#"{"version":1,"id":"a"}"#).unwrap();
        let problem = measure(&directories, KubeletShare::default()).unwrap_err().to_string();
        assert!(problem.contains("is not mounted"), "{problem}");
    }
}
