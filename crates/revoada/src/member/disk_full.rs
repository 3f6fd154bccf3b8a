//! Handling of a full disk. The member keeps running, so that its kubelet can evict the pod that filled the disk.
//!
//! If the other voters have a quorum without this replica, it is closed and API requests go to them. Otherwise it stays
//! open for reads, and its WAL waits for space.

use std::sync::Arc;

use revoada_core::view::is_majority;

use super::Shared;

/// A closed replica reopens when this many WAL segments fit on the disk.
const REOPEN_SEGMENTS: u64 = 2;

impl Shared {
    /// Returns whether a full disk keeps this member's replica from writing.
    pub(super) fn is_disk_full(&self) -> bool {
        self.lifecycle.lacks_space() || self.running().is_some_and(|replica| replica.is_disk_full())
    }

    /// Returns whether the other voters that are alive and can write are a majority.
    pub(super) fn others_have_space(&self) -> bool {
        let peer_states = self.gossip.peer_states().borrow().clone();
        let others = peer_states.iter().filter(|(id, _)| **id != self.me);
        let writable =
            others.filter(|(_, peer_state)| peer_state.liveness.is_alive() && peer_state.heartbeat.storage_ok);
        is_majority(
            &self.trust.membership_view().config().voters,
            &writable.map(|(id, _)| *id).collect(),
        )
    }
}

/// Closes the replica when its disk is full, and allows it to reopen when there is space. Returns whether it must stay
/// closed.
pub(super) async fn follow(shared: &Arc<Shared>) -> bool {
    let options = &shared.options;
    if shared.lifecycle.lacks_space() {
        let free = options.disk.free_bytes(&options.dir).unwrap_or(0);
        let lacks_space = free < REOPEN_SEGMENTS * options.log.segment_bytes;
        if !lacks_space {
            tracing::info!("disk space is available again; the replica can reopen");
        }
        shared.lifecycle.set_lacks_space(lacks_space);
        return lacks_space;
    }
    let closes = shared.is_disk_full() && shared.others_have_space();
    if closes {
        tracing::error!(
            "the disk is full; closing the replica until space is available, while the other voters keep the quorum"
        );
        shared.lifecycle.set_lacks_space(true);
        super::supervisor::close_replica(shared).await;
    }
    closes
}
