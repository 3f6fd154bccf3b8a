//! Node Lease heartbeats from gossip.

use engenho_apiserver::{Heartbeat, Heartbeats};
use revoada::Member;
use revoada_core::view::Liveness;

/// Source of node Lease heartbeats, derived from gossip.
pub struct GossipHeartbeats(pub Member);

impl Heartbeats for GossipHeartbeats {
    fn heartbeats(&self) -> Vec<Heartbeat> {
        let member = &self.0;
        let (now_ms, unix_ms) = (member.now_ms(), member.clock().unix_ms());
        let peer_states = member.watch_peer_states().borrow().clone();
        let view = member.membership_view();
        let unix = |at_ms: u64| unix_ms.saturating_sub(now_ms.saturating_sub(at_ms));
        view.chain()
            .admitted()
            .iter()
            .filter(|(_, admitted)| !admitted.witness)
            .filter_map(|(id, admitted)| {
                let peer_state = peer_states.get(id)?;
                let since_ms = match peer_state.liveness {
                    Liveness::Alive { since_ms } | Liveness::Suspect { since_ms } => since_ms,
                    Liveness::Dead { .. } | Liveness::Unknown => peer_state.heartbeat_ms,
                };
                Some(Heartbeat {
                    node: admitted.name.clone(),
                    holder: admitted.name.clone(),
                    acquire_unix_ms: unix(since_ms),
                    renew_unix_ms: unix(peer_state.heartbeat_ms),
                    duration_s: 40,
                    serves: view.role(id).is_some_and(|role| role.is_replica()),
                })
            })
            .collect()
    }
}
