//! Proposals that raise the format level and record the steps of an upgrade.

use revoada_core::chain::UpgradeStep;
use revoada_core::command::MeshCommand;
use revoada_core::{Class, format};

use super::{AdminError, Member};

/// Time for a member that has just joined or restarted to appear in gossip.
const FIRST_HEARTBEAT_WAIT: std::time::Duration = std::time::Duration::from_secs(3);

impl Member {
    /// Raises the format level to the highest that this build supports, and returns it. Older binaries cannot run in the
    /// cluster afterwards.
    ///
    /// Every member has to be alive and support the level, workers too: they store the chain.
    pub async fn raise_level(&self) -> Result<u32, AdminError> {
        let (membership, level) = (self.membership_view(), self.shared.options.levels.max);
        if membership.state().level() >= level {
            return Ok(membership.state().level());
        }
        self.require_control()?;
        let others = || membership.chain().admitted().iter().filter(|(id, _)| **id != self.id());
        let mut peers = self.watch_peer_states();
        let all_alive =
            peers.wait_for(|peers| others().all(|(id, _)| peers.get(id).is_some_and(|peer| peer.liveness.is_alive())));
        let _ = tokio::time::timeout(FIRST_HEARTBEAT_WAIT, all_alive).await;
        let peer_states = peers.borrow().clone();
        for (id, member) in others() {
            #[cfg(feature = "mutations")]
            if sim_mutation::is("raise-level-early") {
                continue;
            }
            let obstacle = match peer_states.get(id).filter(|peer_state| peer_state.liveness.is_alive()) {
                Some(peer_state) if peer_state.heartbeat.levels.contains(level) => continue,
                Some(peer_state) => format!(
                    "runs engenho {}: install this version there first",
                    peer_state.announcement.version
                ),
                None => "does not answer: start it, or remove it with `engenho expel`".to_owned(),
            };
            return Err(AdminError::Refused(format!(
                "the format level cannot be raised to {level}, because {} {obstacle}",
                member.name
            )));
        }
        // From level 3 on, a witness's entries are rejected, including those that it has not replicated yet.
        let leader = self.shared.leader_hint();
        if leader.is_some_and(|leader| membership.chain().class(&leader) == Some(Class::Witness)) {
            return Err(AdminError::Refused(format!(
                "the format level cannot be raised to {level} while a witness leads: try again in a moment"
            )));
        }
        self.shared.admin(MeshCommand::RaiseLevel { level }).await?;
        self.await_view(|membership| membership.state().level() >= level).await;
        Ok(level)
    }

    /// Appends a step of an upgrade to the chain.
    pub async fn record_upgrade(&self, step: UpgradeStep, reason: &str) -> Result<(), AdminError> {
        let membership = self.membership_view();
        // Replicas of an older release would skip the entry.
        if membership.state().level() < format::UPGRADE_BLOCKS {
            return Err(AdminError::Refused("no upgrade is running".to_owned()));
        }
        let (reason, before) = (reason.to_owned(), membership.state().rollout());
        self.shared.admin(MeshCommand::Upgrade { step, reason }).await?;
        self.await_view(|membership| membership.state().rollout() != before)
            .await;
        Ok(())
    }

    /// Waits briefly until this member's membership view shows its own committed change.
    pub(super) async fn await_view(&self, has_seen: impl Fn(&crate::MembershipView) -> bool) {
        let mut membership = self.watch_membership_view();
        let seen = membership.wait_for(|membership| has_seen(membership));
        let _ = tokio::time::timeout(std::time::Duration::from_secs(5), seen).await;
    }
}
