//! A replica on a full disk. The member keeps running, so that its kubelet can evict the pod that filled the disk.
//!
//! If the other voters can do without the replica, it is closed and API requests go to them. Otherwise it stays open for reads,
//! and its log waits for space.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use revoada_core::view::is_majority;

use super::Shared;

/// A closed replica opens again when this many log segments fit on the disk.
const REOPEN_SEGMENTS: u64 = 2;

impl Shared {
    /// Returns whether a full disk keeps this member's replica from writing.
    pub(super) fn is_disk_full(&self) -> bool {
        self.lacks_space.load(Ordering::Relaxed) || self.running().is_some_and(|replica| replica.is_disk_full())
    }

    /// Returns whether the other voters that are alive and can write are a majority.
    pub(super) fn others_have_space(&self) -> bool {
        let everyone = self.gossip.everyone().borrow().clone();
        let others = everyone.iter().filter(|(id, _)| **id != self.me);
        let writable = others.filter(|(_, heard)| heard.liveness.is_alive() && heard.pulse.storage_ok);
        is_majority(
            &self.trust.known().config().voters,
            &writable.map(|(id, _)| *id).collect(),
        )
    }
}

/// Closes a replica whose disk is full, and lets it open again. Returns whether it has to stay closed for now.
pub(super) async fn follow(shared: &Arc<Shared>) -> bool {
    let options = &shared.options;
    if shared.lacks_space.load(Ordering::Relaxed) {
        let free = options.disk.free_bytes(&options.dir).unwrap_or(0);
        let lacks_space = free < REOPEN_SEGMENTS * options.log.segment_bytes;
        if !lacks_space {
            tracing::info!("the disk has room again");
        }
        shared.lacks_space.store(lacks_space, Ordering::Relaxed);
        return lacks_space;
    }
    let closes = shared.is_disk_full() && shared.others_have_space();
    if closes {
        tracing::error!("closing the replica until the disk has room; the other voters go on");
        shared.lacks_space.store(true, Ordering::Relaxed);
        super::supervisor::close_replica(shared).await;
    }
    closes
}
