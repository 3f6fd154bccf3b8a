//! Fork detection: compares the sealed heads in gossip with this member's chain, and keeps the proof of a conflict.

use std::sync::Arc;
use std::time::Duration;

use revoada_core::MemberId;
use revoada_core::chain::SplitBrainProof;
use tokio::sync::watch;
use tokio_stream::StreamExt;

use super::{Member, Shared};
use crate::gossip::HeartbeatPayload;
use crate::membership::MembershipView;
use crate::raft::network::open;
use crate::rpc::pb;

const FETCH_DEADLINE: Duration = Duration::from_secs(5);

/// Delay after a claim that came without a proof. Gossip is only a hint, and raises no alarm by itself.
const PAUSE: Duration = Duration::from_secs(5);

impl Member {
    /// Watches the proof that two members have sealed different blocks at one index.
    pub fn watch_fork(&self) -> watch::Receiver<Option<Arc<SplitBrainProof>>> {
        self.shared.faults.fork.subscribe()
    }
}

pub(super) async fn run(shared: Arc<Shared>) {
    if let Some((peer, proof)) = shared.stop.run_until_cancelled(search(&shared)).await.flatten() {
        tracing::error!(peer = %peer.short(), block = proof.left.block.index, "a peer has a sealed block that conflicts with the local chain");
        shared.faults.fork.send_replace(Some(Arc::new(proof)));
    }
}

async fn search(shared: &Shared) -> Option<(MemberId, SplitBrainProof)> {
    let mut peer_states = shared.gossip.peer_states();
    loop {
        let (own, peers) = (shared.trust.membership_view(), peer_states.borrow_and_update().clone());
        let suspects = peers
            .iter()
            .filter(|(_, peer)| peer.liveness.is_alive() && conflicts(&own, &peer.heartbeat));
        let suspects: Vec<MemberId> = suspects.map(|(id, _)| *id).collect();
        for peer in &suspects {
            if let Ok(Some(other)) = tokio::time::timeout(FETCH_DEADLINE, view_of(shared, *peer)).await
                && let Some(proof) = own.state().conflict_with(other.state())
            {
                return Some((*peer, proof));
            }
        }
        match suspects.is_empty() {
            true => peer_states.changed().await.ok()?,
            false => tokio::time::sleep(PAUSE).await,
        }
    }
}

fn conflicts(own: &MembershipView, peer: &HeartbeatPayload) -> bool {
    let differs = |(index, hash)| own.state().seals().get(&index).is_some_and(|seal| seal.hash != hash);
    peer.epoch == own.version().epoch && peer.sealed_head.is_some_and(differs)
}

async fn view_of(shared: &Shared, peer: MemberId) -> Option<MembershipView> {
    let mut updates = shared
        .rpc
        .peer(peer)
        .known(pb::KnownRequest::default())
        .await
        .ok()?
        .into_inner();
    open("membership view", &updates.next().await?.ok()?.known?).ok()
}
