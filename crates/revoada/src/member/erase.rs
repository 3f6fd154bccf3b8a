//! Erases a replica's history after an encryption key is dropped, so that the key decrypts nothing on its disk.

use std::sync::{Arc, Weak};
use std::time::Duration;

use revoada_core::command::MeshCommand;

use super::Shared;
use crate::membership::MembershipView;
use crate::raft::erase::Erasure;
use crate::raft::replica::Replica;

const STEP_INTERVAL: Duration = Duration::from_millis(500);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// Runs until the member stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut membership = shared.trust.watch();
    let work = async {
        let (at_start, mut erased) = (dropped_at(&membership.borrow()), None);
        loop {
            let dropped = dropped_at(&membership.borrow_and_update());
            if let Some(position) = dropped.filter(|_| dropped != erased) {
                match erase(&shared, position, dropped == at_start).await {
                    true => erased = dropped,
                    false => tokio::time::sleep(STEP_INTERVAL).await,
                }
            } else if membership.changed().await.is_err() {
                return;
            }
        }
    };
    shared.stop.run_until_cancelled(work).await;
}

/// Returns the epoch and the log index of the latest drop of an encryption key.
fn dropped_at(membership: &MembershipView) -> Option<(u64, u64)> {
    let index = membership.state().rotations().encryption_since;
    let block = membership.state().blocks().iter().rfind(|block| block.index == index)?;
    Some((block.epoch, block.log_index))
}

/// Erases the history. Returns false if a retry is needed, because the replica is behind or was closed meanwhile.
async fn erase(shared: &Shared, (epoch, index): (u64, u64), was_known: bool) -> bool {
    let Some(replica) = shared.running() else {
        return !shared.trust.membership_view().replicas().contains(&shared.me);
    };
    // A new epoch starts with a new snapshot and log.
    if replica.epoch > epoch {
        return true;
    }
    if replica.status().last_applied.is_none_or(|applied| applied < index) {
        return false;
    }
    // An earlier process has already erased it. A purged log alone is not proof: a replica that caught up from a
    // snapshot still has its old files.
    if was_known && Erasure::is_purged(&replica, index) {
        return true;
    }
    let mut erasure = Erasure::begin(&replica);
    // Hold no strong reference while waiting, because that would keep the replica's files open.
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
