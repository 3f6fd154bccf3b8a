//! Erases a replica's past after an encryption key was dropped, so that the key opens nothing on its disk.

use std::sync::{Arc, Weak};
use std::time::Duration;

use revoada_core::command::MeshCommand;

use super::Shared;
use crate::known::Known;
use crate::raft::erase::Erasure;
use crate::raft::replica::Replica;

const STEP_INTERVAL: Duration = Duration::from_millis(500);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// Runs until the member stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut known = shared.trust.watch();
    let work = async {
        let (at_start, mut erased) = (dropped_at(&known.borrow()), None);
        loop {
            let dropped = dropped_at(&known.borrow_and_update());
            if let Some(position) = dropped.filter(|_| dropped != erased) {
                match erase(&shared, position, dropped == at_start).await {
                    true => erased = dropped,
                    false => tokio::time::sleep(STEP_INTERVAL).await,
                }
            } else if known.changed().await.is_err() {
                return;
            }
        }
    };
    shared.stop.run_until_cancelled(work).await;
}

/// Returns the epoch and the log index of the latest drop of an encryption key.
fn dropped_at(known: &Known) -> Option<(u64, u64)> {
    let index = known.state().rotations().encryption_since;
    let block = known.state().blocks().iter().rfind(|block| block.index == index)?;
    Some((block.epoch, block.log_index))
}

/// Returns false if it has to be tried again: the replica is behind, or was closed meanwhile.
async fn erase(shared: &Shared, (epoch, index): (u64, u64), was_known: bool) -> bool {
    let Some(replica) = shared.running() else {
        return !shared.trust.known().replicas().contains(&shared.me);
    };
    // A new epoch begins with a new snapshot and log.
    if replica.epoch > epoch {
        return true;
    }
    if replica.metrics().last_applied.is_none_or(|id| id.index < index) {
        return false;
    }
    // An earlier process has done it. A replica that catches up by a snapshot has a purged log too, but still its old files.
    if was_known && Erasure::is_purged(&replica, index) {
        return true;
    }
    let mut erasure = Erasure::begin(&replica);
    // Not held while waiting: that would keep its files open.
    let weak: Weak<Replica> = Arc::downgrade(&replica);
    drop(replica);
    while let Some(replica) = weak.upgrade() {
        if erasure.advance(&replica).await {
            tracing::info!(index, "erased the data of the dropped encryption key");
            return true;
        }
        let needs_entry = erasure.needs_entry(&replica);
        drop(replica);
        if needs_entry {
            // An idle cluster writes nothing. No transition has this id, so the entry changes nothing.
            let (id, reason) = (u64::MAX, String::new());
            let _ = shared
                .propose_mesh(MeshCommand::AbortTransition { id, reason }, PROPOSE_DEADLINE)
                .await;
        }
        tokio::time::sleep(STEP_INTERVAL).await;
    }
    false
}
