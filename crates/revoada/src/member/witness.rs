//! Failover with a witness that never leads. The witness keeps the entries that a control member lacks, and that member
//! fetches them. See [`crate::raft::signed`].

use std::sync::Arc;
use std::time::Duration;

use foundation::task;
use revoada_core::{Class, MemberId};
use tokio::time::Instant;

use super::Shared;
use super::supervisor::restart_replica;
use crate::membership::MembershipView;
use crate::raft::replica::Replica;

const TICK: Duration = Duration::from_millis(100);

/// Entries are handed over once neither side has had leader contact for this long, which is just before elections
/// start.
pub(super) const LEADERLESS: Duration = Duration::from_millis(600);

/// A member may lose this many of the entries that it reported as applied in a power loss.
const UNSYNCED_ENTRIES: u64 = 1_000;

/// Shortest interval between warnings.
const WARN_AGAIN: Duration = Duration::from_secs(30);

/// Runs until the member stops. It is idle while the cluster has no witness.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut warned: Option<Instant> = None;
    let mut views = shared.trust.watch();
    let work = async {
        while views.wait_for(|view| has_witness(view)).await.is_ok() {
            shared.rounds.round_or(shared.tick(TICK)).await;
            let Some(replica) = shared.running() else { continue };
            if shared.is_restricted_witness() {
                replica.retain_after(shared.applied_by_control_voters().saturating_sub(UNSYNCED_ENTRIES));
                continue;
            }
            if !shared.needs_entries(&replica) {
                continue;
            }
            for witness in shared.witnesses_to_ask() {
                match replica.fetch_suffix(witness).await {
                    Ok(Some(suffix)) if shared.needs_entries(&replica) => {
                        tracing::info!(witness = %witness.short(), "adopting log entries from a witness");
                        // Spawned so that shutdown cannot cancel it, which would close the log in the middle of the
                        // restart.
                        let (owner, replica) = (Arc::clone(&shared), Arc::clone(&replica));
                        let restart =
                            async move { restart_replica(&owner, &replica, replica.timing(), Some(suffix)).await };
                        let restart = task::isolated("replica restart", restart);
                        if restart.spawn_tracked(&shared.tasks.tracker).await.is_err() {
                            shared.halt("failed to adopt log entries from a witness".to_owned());
                        }
                        break;
                    }
                    Err(error) if warned.is_none_or(|at| at.elapsed() > WARN_AGAIN) => {
                        warned = Some(Instant::now());
                        tracing::warn!(witness = %witness.short(), %error, "failed to fetch log entries from a witness");
                    }
                    _ => {}
                }
            }
        }
    };
    shared.stop.run_until_cancelled(work).await;
}

fn has_witness(view: &MembershipView) -> bool {
    view.chain().admitted().values().any(|member| member.witness)
}

impl Shared {
    /// Returns whether this member is a witness that may not lead.
    pub(super) fn is_restricted_witness(&self) -> bool {
        let membership = self.trust.membership_view();
        membership.chain().class(&self.me) == Some(Class::Witness) && !membership.state().is_trusted(&self.me)
    }

    /// Returns the lowest applied index of the voters that are control members. A voter without gossip state counts as
    /// zero.
    fn applied_by_control_voters(&self) -> u64 {
        let (membership, peer_states) = (self.trust.membership_view(), self.gossip.peer_states().borrow().clone());
        let voters = membership
            .config()
            .voters
            .iter()
            .filter(|id| membership.state().is_trusted(id));
        let applied = voters.map(|id| peer_states.get(id).map_or(0, |peer_state| peer_state.heartbeat.applied));
        applied.min().unwrap_or(u64::MAX)
    }

    fn needs_entries(&self, replica: &Replica) -> bool {
        self.leaderless_for(LEADERLESS)
            && !replica.status().is_leader
            && !replica.is_disk_full()
            && !self.is_recovering()
    }

    /// Returns the live witnesses that do not lead. One with a longer chain may know of level 3 before this member does.
    fn witnesses_to_ask(&self) -> Vec<MemberId> {
        let (membership, peer_states) = (self.trust.membership_view(), self.gossip.peer_states().borrow().clone());
        let asked = peer_states.iter().filter(|(id, peer_state)| {
            membership.chain().class(id) == Some(Class::Witness)
                && peer_state.liveness.is_alive()
                && peer_state.heartbeat.replica
                && (!membership.state().is_trusted(id) || peer_state.heartbeat.height > membership.chain().height())
        });
        asked.map(|(id, _)| *id).filter(|id| *id != self.me).collect()
    }
}
