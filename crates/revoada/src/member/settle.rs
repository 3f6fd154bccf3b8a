//! Bounded waits for what a member does not know just after a start or a failure: which peers are alive, and whether the
//! cluster still admits it.

use std::time::Duration;

use revoada_core::view::Liveness;
use tokio::time::{Instant, timeout, timeout_at};

use super::Member;
use super::view_sync::leads;
use crate::gossip::PeerStates;

/// Time after its start by which a member has heard from all live peers.
const STARTUP: Duration = Duration::from_secs(5);

/// Maximum wait for the failure detector to decide on a suspect member.
const VERDICT_DEADLINE: Duration = Duration::from_secs(15);

/// Maximum wait for a leader. A member without one still becomes ready, so that it serves stale reads.
const LEADER_DEADLINE: Duration = Duration::from_secs(5);

const POLL: Duration = Duration::from_millis(10);

impl Member {
    /// Waits until gossip has found each other member alive or dead. Returns at once unless this member has just started.
    pub async fn wait_for_first_gossip(&self) {
        let known = self.until_peers(|liveness| liveness != Liveness::Unknown);
        let _ = timeout_at(self.shared.tasks.started + STARTUP, known).await;
    }

    /// Waits for a bounded time until no member is suspect or unknown.
    pub async fn wait_for_failure_detector(&self) {
        let decided = self.until_peers(|liveness| matches!(liveness, Liveness::Alive { .. } | Liveness::Dead { .. }));
        let _ = timeout(VERDICT_DEADLINE, decided).await;
    }

    async fn until_peers(&self, is_settled: impl Fn(Liveness) -> bool) {
        let all_settled = |peers: &PeerStates| {
            let mut others = self
                .membership_view()
                .members()
                .into_iter()
                .filter(|id| *id != self.id());
            others.all(|id| peers.get(&id).is_some_and(|peer| is_settled(peer.liveness)))
        };
        // The sender lives as long as the member.
        let _ = self.watch_peer_states().wait_for(all_settled).await;
    }

    /// Waits until this member is in contact with a leader, which shows that it is still admitted, or until its peers
    /// have had time to say otherwise. Never returns if the member has halted by then.
    pub async fn wait_for_admission(&self) {
        let shared = &self.shared;
        let deadline = shared.tasks.started + LEADER_DEADLINE;
        let has_leader = || {
            let peers = shared.gossip.peer_states().borrow().clone();
            shared.contact.has_met_leader()
                || shared.lifecycle.leadership.borrow().is_some()
                || peers.keys().any(|id| *id != shared.me && leads(&peers, id))
        };
        // Refusals are resolved in bounded time: they halt the member, or a replica accepts it.
        while !has_leader() && (Instant::now() < deadline || shared.contact.is_refused()) {
            tokio::time::sleep(POLL).await;
        }
        if shared.faults.is_halted() {
            std::future::pending().await
        }
    }
}
